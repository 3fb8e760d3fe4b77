"""What an engine begins with if it follows another one: the same voters and decisions at every member."""

import msgspec

from mpreg_consensus_quorum.compaction import imposed
from mpreg_consensus_quorum.messages import NO_BALLOT, VOTERS_KEY, Cluster, Decision, Roll
from mpreg_consensus_quorum.records import Checkpoint, Record, Seated, SlotRecord, decode_all
from mpreg_core import ConsensusContext, Horizon, Proposal
from mpreg_core.toolbox import COMPACTION_KEY, proposal_of, read_horizon

LIFE = 1
"""All founders are voters since this life. One that forgot what it did begins to remember in a later one."""


def has_begun(context: ConsensusContext) -> bool:
    """True if the engine begins with what the one before decided."""
    return not context.records and context.follows is not None and context.decided is not None


def has_memory(context: ConsensusContext) -> bool:
    """True if this node knows all that it did in this engine."""
    return bool(context.records) or (has_begun(context) and context.follows is not None and not context.follows.forgot)


def records_of(context: ConsensusContext) -> list[Record]:
    """What is known at the start of this life. Raises `StorageError` for a record that is not the engine's.

    The first list of a cluster is its founder alone. So the founders are the second one, and the first is over.
    """
    closed = context.follows
    if closed is None or not has_begun(context):
        return decode_all(context.records)
    decided = {each.key: each for each in context.decided or ()}
    compaction = decided.pop(COMPACTION_KEY, None)
    horizon = (compaction and read_horizon(compaction.value)) or Horizon()
    founder, boot, generation = closed.voters[0], context.me.started_ms, int(horizon.floor > 0)
    roll = Roll(closed.voters, (LIFE,) * len(closed.voters), (founder,), generation=generation)
    voters = Proposal("voters-first", VOTERS_KEY, msgspec.msgpack.encode(roll), founder, 0, 1)
    seat = Seated(
        boot,
        Cluster(closed.number, founder),
        2,
        roll.ids,
        active=0 if closed.forgot else 2,
        boots=roll.boots,
        since=boot if closed.forgot else LIFE,
        generation=generation,
    )
    made = [Decision(1, voters, 1, (founder,), ())]
    made += [imposed(generation, horizon, founder)] if generation else []
    made += [Decision(1, proposal_of(each), 1, (), ()) for each in decided.values()]
    slots = (SlotRecord(each.proposal.key, each, NO_BALLOT, None, ()) for each in made)
    return [Checkpoint(seat, tuple(slots), (), (), generation, horizon)]
