"""Cluster bootstrap: the founder (`FounderChoice`) creates the first configuration if no other member knows one.

A member adopts a configuration if two members report it, or if one does and all others know nothing (`config_reports`).
So only the first `WITNESSES` members query everybody. They confirm the founder's report to the others, who query only
them. A pool of n then forms with O(n) connections. If the witnesses do not help, each member queries all others.
"""

from collections.abc import Sequence

from mpreg_consensus_quorum.config_reports import ConfigReports
from mpreg_consensus_quorum.desired_voters import DesiredVoters
from mpreg_consensus_quorum.messages import NO_CONFIG_ID, VoterStatus
from mpreg_consensus_quorum.state import PaxosState
from mpreg_core import NS_PER_MS, NS_PER_S, NodeId
from mpreg_core.toolbox import FounderChoice

QUERY_INTERVAL_NS = 500 * NS_PER_MS
"""Time between two queries of a node without a configuration, and before the first."""

ALONE_NS = 5 * NS_PER_MS
"""The delay with `starts_alone`, while no other member is known."""

QUERY_ALL_NS = 4 * NS_PER_S
"""Timeout for responses from all members. After that a majority is enough."""

WITNESSES = 3
"""Members with the lowest ids, which query all others from the start: the founder, a second reporter and a spare."""


class Bootstrap:
    """Queries the members while this node has no configuration. Only a pool's first engine bootstraps."""

    def __init__(self, state: PaxosState, desired: DesiredVoters, reports: ConfigReports, *, is_first: bool) -> None:
        self._state = state
        self._desired = desired
        self._reports = reports
        self._is_first = is_first
        self._begun_ns: int | None = None
        self._has_hurried = False
        self._choice = FounderChoice()

    def on_status(self, now_ns: int, sender: NodeId, status: VoterStatus) -> None:
        """Note a status while this node has no configuration.

        Only a member that has responded to the founder is among the first voters. So the founder returns a query.
        """
        me, choice = self._state.me, self._choice
        if not status.asks:
            choice.reached.add(sender)
            return
        if status.config_id == NO_CONFIG_ID and sender in self._desired.ids:
            choice.on_query(now_ns, sender)
        if sender not in choice.reached and me < sender and self._desired.present()[:1] == [me]:
            self.send_status((sender,), VoterStatus(NO_CONFIG_ID, self._state.boot, asks=True))

    def begin(self, now_ns: int) -> None:
        """Arm the bootstrap timer."""
        self._begun_ns = now_ns if self._begun_ns is None else self._begun_ns
        if ("bootstrap", "") not in self._state.timers:
            is_alone = self._state.starts_alone and len(self._desired.ids) == 1
            self._state.timers.set(("bootstrap", ""), now_ns + (ALONE_NS if is_alone else QUERY_INTERVAL_NS))

    def hurry(self, now_ns: int) -> None:
        """Query before the timer, once, because a proposal or a read waits for the configuration."""
        state = self._state
        if not self._has_hurried and state.voter_set.config_id == NO_CONFIG_ID:
            self._has_hurried = True
            self.send_status(self.to_query(now_ns), VoterStatus(NO_CONFIG_ID, state.boot, asks=True))

    def is_due(self, now_ns: int) -> bool:
        """True if this node should bootstrap now. Otherwise query the present members again if needed."""
        state, reports = self._state, self._reports
        if not reports.is_new or self._begun_ns is None:
            return False
        present = self._desired.present()
        missing = [node for node in present if node != state.me and not reports.knows_nothing(node)]
        reports.is_late = now_ns - self._begun_ns >= QUERY_ALL_NS
        is_majority = 2 * (len(present) - len(missing)) > len(self._desired.ids)  # the failed may have a configuration
        has_all = not missing and {*present} <= {state.me, *self._choice.reached}
        is_enough = is_majority and (has_all or reports.is_late)
        is_founder = self._is_first and self._choice.founder(now_ns, present) == state.me
        if is_founder and is_enough and state.voter_set.config_id == NO_CONFIG_ID:
            return True
        state.timers.set(("bootstrap", ""), now_ns + QUERY_INTERVAL_NS)
        self.send_status(self.to_query(now_ns), VoterStatus(state.voter_set.config_id, state.boot, asks=True))
        return False

    def to_query(self, now_ns: int) -> list[NodeId]:
        """Return the members to query now. Each has half of `QUERY_ALL_NS` to respond before it counts as silent."""
        present = self._desired.present()
        is_early = self._begun_ns is None or now_ns - self._begun_ns < QUERY_ALL_NS // 2
        return present[:WITNESSES] if is_early and not self.is_witness else present

    def send_status(self, to: Sequence[NodeId], status: VoterStatus) -> None:
        """Send a query or its response: by stream between voters and with a witness, and else by datagram.

        A lost query is repeated. A connection for each would join all pairs of members, and each costs keepalives.
        A pool in which all can vote uses only streams, so that blocked UDP delays no promotion.
        """
        state, present = self._state, self._desired.present()
        witnesses = present[:WITNESSES]
        if status.leaves or state.me in witnesses or len(present) <= state.voters_max:
            return state.out.send(to, status)
        connected = {state.me, *witnesses, *(state.voter_set.ids if state.is_voter else ())}
        state.out.send([node for node in to if node in connected], status)
        for node in to:
            if node not in connected:
                state.out.send_to(node, status, "datagram")

    @property
    def is_witness(self) -> bool:
        """True if this node is one of the members that the others query first."""
        return self._state.me in self._desired.present()[:WITNESSES]
