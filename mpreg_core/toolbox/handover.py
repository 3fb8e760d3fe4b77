"""Handover between consensus engines: the old one's last decision names the voters that bootstrap the next one."""

from collections.abc import Mapping, Sequence

from msgspec import Struct, msgpack

from mpreg_core import NS_PER_MS, Closed, ConsensusContext, Decided, NodeId, Proposal


class Ending(Struct, frozen=True, array_like=True):
    """The value of an engine's last decision: the next engine's `number`, and its `voters`.

    `lives` has the start time of each voter's process run, in ms. So a voter knows whether it has restarted since. If
    it has also lost its storage, it may have voted in the next engine already.
    """

    number: int
    voters: tuple[NodeId, ...]
    lives: tuple[int, ...]

    def closed(self, me: NodeId, started_ms: int, reads: Sequence[str], *, has_memory: bool) -> Closed:
        """Return this member's `Closed`. `has_memory`: it started with the records of its earlier process runs."""
        has_restarted = dict(zip(self.voters, self.lives, strict=False)).get(me, started_ms) != started_ms
        return Closed(self.number, self.voters, has_restarted and not has_memory, tuple(reads))


def ending(number: int, voters: Sequence[NodeId], started_ms: Mapping[NodeId, int]) -> bytes:
    """Encode the value of the last decision, with the start times that this member knows."""
    return msgpack.encode(Ending(number, tuple(voters), tuple(started_ms.get(node, 0) for node in voters)))


def begun_ms(context: ConsensusContext) -> int:
    """Estimate when an engine began, in wall-clock ms: at the node's start, or when the previous engine closed."""
    return max(context.me.started_ms, context.follows.number if context.follows is not None else 0)


def next_number(begun_ms: int, age_ns: int, last: int) -> int:
    """The number of the engine that follows one of this age: about the wall clock now, and above `last`."""
    return max(begun_ms + age_ns // NS_PER_MS, last + 1)


def committed(proposal: Proposal, index: int) -> Decided:
    """Convert a committed proposal to the decision that the next engine gets."""
    made = proposal.id, proposal.key, proposal.value, proposal.proposer
    return Decided(*made, "committed", {}, index, proposal.created_ms, proposal.gone)


def proposal_of(decided: Decided) -> Proposal:
    """A decision of the engine before, as if it had been proposed in this one. Its index stays the same."""
    made = decided.proposal, decided.key, decided.value, decided.proposer
    return Proposal(*made, decided.created_ms, 1, above=decided.index - 1, gone=decided.gone)


read_ending = msgpack.Decoder(Ending).decode
"""Read the value of the last decision."""
