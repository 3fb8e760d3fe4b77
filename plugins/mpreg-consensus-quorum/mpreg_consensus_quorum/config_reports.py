"""Confirms reported configurations and clusters, so that one lying member cannot take another's vote away.

A configuration is adopted if two members report it; this node counts as one if it accepted it. An older cluster is
joined if two of its members are seen. One report is enough if no other member can know: all others reported that they
know nothing, this node's fellow voters lost their state, it has none, or its own cluster has lost its quorum. If
known members have a quorum in a configuration, voters that are away are not awaited. It may lack this node, which must
adopt it to catch up, and so to get its vote back. It may lack other live voters only if it could be decided without
them, because its reporter and the voters that are away are a quorum.
"""

from collections.abc import Mapping, Sequence

from mpreg_consensus_quorum.desired_voters import DesiredVoters
from mpreg_consensus_quorum.messages import (
    NO_CLUSTER,
    VOTERS_KEY,
    ClusterId,
    Decision,
    Fetch,
    Ping,
    Pong,
    QuorumMessage,
    VoterStatus,
    voter_config_of,
)
from mpreg_consensus_quorum.state import PaxosState
from mpreg_core import NS_PER_S, Member, NodeId

CONFIG_BYTES_MAX = 32 * 1024
PIN_NS = 60 * NS_PER_S
REPORTS_MAX = 64
"""Limit on the stored reports of configurations. Two equal ones are enough."""


class ConfigReports:
    """The last report of each member.

    `clusters` has those of a foreign cluster, and `configs` those of the next configuration. Members in `unaware`
    reported no configuration beyond the first. Once `is_late` is set, members that have not responded are not awaited.
    """

    def __init__(self, state: PaxosState, desired: DesiredVoters) -> None:
        self._state = state
        self._desired = desired
        self.clusters: dict[NodeId, ClusterId] = {}
        self.configs: dict[NodeId, Decision] = {}
        self.unaware: set[NodeId] = set()
        self.is_late = False

    def observe(self, sender: NodeId, message: QuorumMessage) -> None:
        """Record the cluster that a message's sender belongs to."""
        config_id = getattr(message, "config_id", None)
        cluster = config_id.cluster if config_id is not None else getattr(message, "cluster", None)
        if cluster in (NO_CLUSTER, self._state.voter_set.config_id.cluster):
            self.clusters.pop(sender, None)
        elif cluster is not None:
            self.clusters[sender] = cluster
        if isinstance(message, VoterStatus) and message.config_id.epoch <= 1:
            self.unaware.add(sender)
        elif not isinstance(message, Fetch | Ping | Pong):  # their sender may know no configuration
            self.unaware.discard(sender)

    def record_config(self, member: NodeId, decision: Decision) -> None:
        """Record a member's report of the next configuration."""
        if len(decision.proposal.value) <= CONFIG_BYTES_MAX:
            self.configs.pop(member, None)
            self.configs[member] = decision
            if len(self.configs) > REPORTS_MAX:
                del self.configs[next(iter(self.configs))]

    def has_reported(self, member: NodeId, epoch: int) -> bool:
        """True if a member has reported the configuration of this epoch, or a later one."""
        return member in self.configs and self.configs[member].instance + 1 >= epoch

    def on_members(self, members: Sequence[Member]) -> None:
        """Discard the reports of members that left."""
        for member in members:
            if member.status == "left":
                self.clusters.pop(member.id, None)
                self.configs.pop(member.id, None)
                self.unaware.discard(member.id)

    def forget(self, cluster: ClusterId) -> None:
        """Discard the reports that joining this cluster has made obsolete."""
        self.clusters = {node: each for node, each in self.clusters.items() if each != cluster}
        self.configs.clear()

    def pin_cluster(self, now_ns: int) -> None:
        """After a forced recovery, do not return for `PIN_NS` to the cluster that lost its quorum."""
        self._state.timers.set(("pinned", ""), now_ns + PIN_NS)

    def knows_nothing(self, node: NodeId) -> bool:
        """True if a member reported that it belongs to no cluster."""
        return node in self.unaware and node not in self.clusters

    def cluster(self) -> ClusterId | None:
        """Another cluster that this node is to join."""
        return next((each for each in sorted(set(self.clusters.values())) if self._is_to_join(each)), None)

    def _is_to_join(self, cluster: ClusterId) -> bool:
        voter_set = self._state.voter_set
        reporters, ours = sum(each == cluster for each in self.clusters.values()), voter_set.config_id.cluster
        if ours == NO_CLUSTER:
            return reporters > 1 or self._is_undisputed(self.clusters, cluster)
        has_peers = any(node not in self.clusters for node in voter_set.others)
        if has_peers and self._can_decide():
            return reporters > 1 and cluster < ours
        is_pinned = ("pinned", "") in self._state.timers
        return (reporters > 1 and not is_pinned) or cluster < ours

    def _can_decide(self) -> bool:
        """False if this node's cluster has lost so many voters that it decides nothing any more."""
        voter_set = self._state.voter_set
        return (
            len(voter_set.ids - self._desired.gone - self._state.forgetful - self.clusters.keys()) >= voter_set.needed
        )

    def next_config(self, now_ns: int) -> Decision | None:
        """Return the next configuration, if it is confirmed."""
        return next((each for _, each in sorted(self.configs.items()) if self._is_confirmed(now_ns, each)), None)

    def _is_confirmed(self, now_ns: int, decision: Decision) -> bool:
        state, reported = self._state, {node: (each.instance, each.proposal) for node, each in self.configs.items()}
        claim, ids = (decision.instance, decision.proposal), self._state.voter_set.ids
        reporters = {node for node, each in reported.items() if each == claim}
        slot = state.ledger.slots.get(VOTERS_KEY)
        vote = slot.accepted if slot is not None and decision.instance == slot.known + 1 else None
        has_voted = vote is not None and vote.proposal == decision.proposal
        if self.is_new:
            return len(reporters) > 1 or self._is_undisputed(reported, claim)
        if ids == {state.me} and not state.forgetful:
            return has_voted
        if state.me not in ids and decision.instance == state.ledger.known(VOTERS_KEY) + 1:
            voter_config = voter_config_of(decision.proposal)
            if voter_config is not None and self._desired.accepts_config(
                now_ns, voter_config, state.me
            ):  # nobody loses a vote by it
                return True
        present = set(state.voter_set.others) & set(self._desired.ids)
        knowing = present - self.unaware - state.forgetful
        away, voters = self._desired.away(now_ns), self._voters_if_they_can_decide(decision)
        if voters and present - away <= voters:
            knowing -= away
        elif voters and len(ids & (reporters | away)) >= state.voter_set.needed:
            return True
        return len(reporters) + has_voted > 1 or (knowing <= reporters and (bool(knowing) or not present))

    def _voters_if_they_can_decide(self, decision: Decision) -> set[NodeId]:
        voter_config, voter_set = voter_config_of(decision.proposal), self._state.voter_set
        ids = set(voter_config.ids if voter_config is not None else ())
        return ids if len(ids.intersection(self._desired.ids)) >= voter_set.needed_of(len(ids)) else set()

    @property
    def is_new(self) -> bool:
        """True if this node has never known a configuration beyond the founder's."""
        config = self._state.ledger.config
        return config.epoch <= 1 and not config.active

    def _is_undisputed[ClaimT](self, reported: Mapping[NodeId, ClaimT], claim: ClaimT) -> bool:
        """True if all other present members report the same or know nothing, or are no longer awaited."""
        others = [node for node in self._desired.present() if node != self._state.me]
        return all(
            reported[node] == claim if node in reported else node in self.unaware or self.is_late for node in others
        )
