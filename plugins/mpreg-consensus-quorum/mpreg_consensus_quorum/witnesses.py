"""What other members say of who votes. None is believed alone, so no member that lies takes the vote from another.

A list of voters counts if two members tell it. This node is one of them if it voted for the list. An older cluster
counts if two of its members are heard. One is enough if nobody else can know: if all other members said that they know
nothing, if those that voted with this node forgot it, if this node has no companions, or if its own cluster has lost so
many voters that it decides nothing. For a list that only begins a compaction, voters that have failed are not awaited.
"""

from collections.abc import Mapping, Sequence
from typing import TypeVar

from mpreg_consensus_quorum.desk import Desk
from mpreg_consensus_quorum.messages import (
    NO_CLUSTER,
    VOTERS_KEY,
    Cluster,
    Decision,
    Fetch,
    QuorumMessage,
    Seats,
    roll_of,
)
from mpreg_consensus_quorum.wishes import Wishes
from mpreg_core import NS_PER_S, Member, NodeId

ClaimT = TypeVar("ClaimT")

LIST_BYTES_MAX = 32 * 1024
LOYAL_NS = 60 * NS_PER_S
LISTS_MAX = 64
"""So many members' lists are held: two that are the same are enough."""


class Witnesses:
    """`clusters` and `lists` have what each member told last: another cluster than this node's, and the next list.

    Those in `unaware` said that they know no list. `is_late`: whoever did not answer so far is not waited for.
    """

    def __init__(self, desk: Desk, wishes: Wishes) -> None:
        self._desk = desk
        self._wishes = wishes
        self.clusters: dict[NodeId, Cluster] = {}
        self.lists: dict[NodeId, Decision] = {}
        self.unaware: set[NodeId] = set()
        self.is_late = False

    def hear(self, sender: NodeId, message: QuorumMessage) -> None:
        """Whose cluster a member is of."""
        stamp = getattr(message, "stamp", None)
        cluster = stamp.cluster if stamp is not None else getattr(message, "cluster", None)
        if cluster in (NO_CLUSTER, self._desk.electorate.stamp.cluster):
            self.clusters.pop(sender, None)
        elif cluster is not None:
            self.clusters[sender] = cluster
        if isinstance(message, Seats) and message.stamp.epoch <= 1:
            self.unaware.add(sender)
        elif not isinstance(message, Fetch):  # who asks for a list may know none
            self.unaware.discard(sender)

    def tell(self, member: NodeId, decision: Decision) -> None:
        """A member tells the next list of voters."""
        if len(decision.proposal.value) <= LIST_BYTES_MAX:
            self.lists.pop(member, None)
            self.lists[member] = decision
            if len(self.lists) > LISTS_MAX:
                del self.lists[next(iter(self.lists))]

    def has_told(self, member: NodeId, epoch: int) -> bool:
        """True if a member that counts the voters of this epoch has told who they are."""
        return member in self.lists and self.lists[member].instance + 1 >= epoch

    def on_members(self, members: Sequence[Member]) -> None:
        """Whoever left tells no more."""
        for member in members:
            if member.status == "left":
                self.clusters.pop(member.id, None)
                self.lists.pop(member.id, None)
                self.unaware.discard(member.id)

    def forget(self, cluster: Cluster) -> None:
        """This node is of this cluster now."""
        self.clusters = {node: each for node, each in self.clusters.items() if each != cluster}
        self.lists.clear()

    def be_loyal(self, now_ns: int) -> None:
        """The operator founded the cluster of this node: do not go back at once to the one that lost its voters."""
        self._desk.timers.set(("loyal", ""), now_ns + LOYAL_NS)

    def knows_nothing(self, node: NodeId) -> bool:
        """True if a member said that it is of no cluster."""
        return node in self.unaware and node not in self.clusters

    def cluster(self) -> Cluster | None:
        """Another cluster that this node is to join."""
        return next((each for each in sorted(set(self.clusters.values())) if self._is_to_join(each)), None)

    def _is_to_join(self, cluster: Cluster) -> bool:
        electorate = self._desk.electorate
        tellers, ours = sum(each == cluster for each in self.clusters.values()), electorate.stamp.cluster
        if ours == NO_CLUSTER:
            return tellers > 1 or self._is_undisputed(self.clusters, cluster)
        has_companions = any(node not in self.clusters for node in electorate.others)
        if has_companions and self._can_decide():
            return tellers > 1 and cluster < ours
        is_loyal = ("loyal", "") in self._desk.timers
        return (tellers > 1 and not is_loyal) or cluster < ours

    def _can_decide(self) -> bool:
        """False if this node's cluster has lost so many voters that it decides nothing any more."""
        electorate = self._desk.electorate
        return (
            len(electorate.ids - self._wishes.gone - self._desk.forgetful - self.clusters.keys()) >= electorate.needed
        )

    def next_list(self, now_ns: int) -> Decision | None:
        """The next list of voters, if it counts."""
        return next((each for _, each in sorted(self.lists.items()) if self._counts(now_ns, each)), None)

    def _counts(self, now_ns: int, decision: Decision) -> bool:
        desk, told = self._desk, {node: (each.instance, each.proposal) for node, each in self.lists.items()}
        claim, ids = (decision.instance, decision.proposal), self._desk.electorate.ids
        tellers = {node for node, each in told.items() if each == claim}
        slot = desk.ledger.slots.get(VOTERS_KEY)
        vote = slot.accepted if slot is not None and decision.instance == slot.known + 1 else None
        has_voted = vote is not None and vote.proposal == decision.proposal
        if self.is_new:
            return len(tellers) > 1 or self._is_undisputed(told, claim)
        if ids == {desk.me}:
            return has_voted
        if desk.me not in ids and decision.instance == desk.ledger.known(VOTERS_KEY) + 1:
            roll = roll_of(decision.proposal)
            if roll is not None and self._wishes.agrees(now_ns, roll, desk.me):  # nobody loses a vote by it
                return True
        present = set(desk.electorate.others) & set(self._wishes.ids)
        knowing = present - self.unaware - desk.forgetful
        if self._only_compacts(decision):
            knowing -= self._wishes.gone
        return len(tellers) + has_voted > 1 or (knowing <= tellers and (bool(knowing) or not present))

    def _only_compacts(self, decision: Decision) -> bool:
        roll, seat = roll_of(decision.proposal), self._desk.ledger.seat
        return roll is not None and roll.generation > seat.generation and roll.ids == seat.ids

    @property
    def is_new(self) -> bool:
        """True if this node never knew a list of its cluster but the founder's."""
        seat = self._desk.ledger.seat
        return seat.epoch <= 1 and not seat.active

    def _is_undisputed(self, told: Mapping[NodeId, ClaimT], claim: ClaimT) -> bool:
        """True if no other member that is here says anything else."""
        others = [node for node in self._wishes.here() if node != self._desk.me]
        return all(told[node] == claim if node in told else node in self.unaware or self.is_late for node in others)
