"""Cluster bootstrap: the member with the lowest id creates the first configuration if no other member knows one."""

from mpreg_consensus_quorum.config_reports import ConfigReports
from mpreg_consensus_quorum.desired_voters import DesiredVoters
from mpreg_consensus_quorum.messages import NO_CONFIG_ID, VoterStatus
from mpreg_consensus_quorum.state import PaxosState
from mpreg_core import NS_PER_MS, NS_PER_S

QUERY_INTERVAL_NS = 500 * NS_PER_MS
"""Time between two queries of a node without a configuration, and before the first."""

ALONE_NS = 5 * NS_PER_MS
"""The delay with `starts_alone`, while no other member is known."""

QUERY_ALL_NS = 4 * NS_PER_S
"""Timeout for responses from all members. After that a majority is enough."""


class Bootstrap:
    """Queries the members while this node has no configuration. Only a pool's first engine bootstraps."""

    def __init__(self, state: PaxosState, desired: DesiredVoters, reports: ConfigReports, *, is_first: bool) -> None:
        self._state = state
        self._desired = desired
        self._reports = reports
        self._is_first = is_first
        self._begun_ns: int | None = None

    def begin(self, now_ns: int) -> None:
        """Arm the bootstrap timer."""
        self._begun_ns = now_ns if self._begun_ns is None else self._begun_ns
        if ("bootstrap", "") not in self._state.timers:
            is_alone = self._state.starts_alone and len(self._desired.ids) == 1
            self._state.timers.set(("bootstrap", ""), now_ns + (ALONE_NS if is_alone else QUERY_INTERVAL_NS))

    def is_due(self, now_ns: int) -> bool:
        """True if this node should bootstrap now. Otherwise query the present members again if needed."""
        state, reports = self._state, self._reports
        if not reports.is_new or self._begun_ns is None:
            return False
        present = self._desired.present()
        missing = [node for node in present if node != state.me and not reports.knows_nothing(node)]
        reports.is_late = now_ns - self._begun_ns >= QUERY_ALL_NS
        is_enough = not missing or (reports.is_late and 2 * (len(present) - len(missing)) > len(self._desired.ids))
        if self._is_first and present[:1] == [state.me] and is_enough and state.voter_set.config_id == NO_CONFIG_ID:
            return True
        state.timers.set(("bootstrap", ""), now_ns + QUERY_INTERVAL_NS)
        state.out.send(present, VoterStatus(state.voter_set.config_id, state.boot, asks=True))
        return False
