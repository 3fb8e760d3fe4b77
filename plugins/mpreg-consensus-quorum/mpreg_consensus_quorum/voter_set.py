"""The voters of the current configuration, and the size of a quorum."""

from collections.abc import Set

from mpreg_consensus_quorum.messages import NO_CONFIG_ID, VOTERS_KEY, ClusterId, ConfigId, Decision
from mpreg_consensus_quorum.options import votes_needed
from mpreg_core import NodeId


class VoterSet:
    """The current configuration, as used for counting votes."""

    def __init__(self, me: NodeId, threshold: float) -> None:
        self.me = me
        self.ready = False
        """False while this node may neither propose nor vote: until its `ConfigRecord` is durable and, on a voter, the
        state transfer is complete.
        """
        self.forgot: set[NodeId] = set()
        """Voters that lost their state in this epoch. They do not vote in it again."""
        self.ids: frozenset[NodeId] = frozenset()
        self.others: tuple[NodeId, ...] = ()
        self.needed = 0
        """Quorum size. Always more than half of `ids` once configured."""
        self.config_id = NO_CONFIG_ID
        self._threshold = threshold

    @property
    def spare(self) -> int:
        """Number of voters that a quorum can do without."""
        return len(self.ids) - self.needed

    @property
    def epoch(self) -> int:
        """The number of this configuration within its cluster."""
        return self.config_id.epoch

    def needed_of(self, voters: int) -> int:
        """Return the quorum size for a number of voters."""
        return votes_needed(voters, self._threshold)

    def is_quorum(self, voters: Set[NodeId], key: str) -> bool:
        """True if these voters are a quorum for the key.

        For the next configuration, all voters with intact state also suffice if the others are fewer than a quorum:
        every quorum that may have chosen another configuration then includes an intact voter.
        """
        if len(voters) >= self.needed:
            return True
        return key == VOTERS_KEY and 0 < len(self.forgot) < self.needed and voters >= self.ids - self.forgot

    def certifies(self, decision: Decision) -> bool:
        """False if a decision of this epoch names no quorum. Other epochs and configurations are not checked."""
        if decision.epoch != self.epoch or decision.proposal.key == VOTERS_KEY:
            return True
        return len(self.ids.intersection(decision.yes)) >= self.needed

    def configure(self, cluster: ClusterId, epoch: int, voters: tuple[NodeId, ...]) -> None:
        """Switch to a configuration."""
        ids = tuple(sorted(set(voters)))
        self.ids = frozenset(ids)
        self.others = tuple(node for node in ids if node != self.me)
        self.needed = self.needed_of(len(ids))
        self.config_id = ConfigId(epoch, cluster)
        self.forgot.clear()
