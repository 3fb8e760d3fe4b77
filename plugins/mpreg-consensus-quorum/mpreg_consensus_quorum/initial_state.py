"""The state at start: the journal, or the voters and decisions that the pool's previous engine handed over."""

import msgspec

from mpreg_consensus_quorum.compaction import imposed
from mpreg_consensus_quorum.messages import NO_BALLOT, VOTERS_KEY, ClusterId, Decision, VoterConfig
from mpreg_consensus_quorum.records import Checkpoint, ConfigRecord, Record, SlotRecord, decode_all
from mpreg_core import ConsensusContext, Horizon, Proposal
from mpreg_core.toolbox import COMPACTION_KEY, proposal_of, read_horizon

FIRST_BOOT = 1
"""The boot number recorded for all inherited voters. One that lost its state has a later `ConfigRecord.since`."""


def inherits_decisions(context: ConsensusContext) -> bool:
    """True if the engine starts from the previous engine's decisions."""
    return not context.records and context.follows is not None and context.decided is not None


def has_memory(context: ConsensusContext) -> bool:
    """True if this node has not lost any of its state in this engine."""
    return bool(context.records) or (
        inherits_decisions(context) and context.follows is not None and not context.follows.forgot
    )


def records_of(context: ConsensusContext) -> list[Record]:
    """Return the records to build the ledger from. Raises `StorageError` for a record of another engine.

    Configuration 1 of a cluster is always its founder alone, so inherited voters are configuration 2.
    """
    closed = context.follows
    if closed is None or not inherits_decisions(context):
        return decode_all(context.records)
    decided = {each.key: each for each in context.decided or ()}
    compaction = decided.pop(COMPACTION_KEY, None)
    horizon = (compaction and read_horizon(compaction.value)) or Horizon()
    founder, boot, generation = closed.voters[0], context.me.started_ms, int(horizon.floor > 0)
    voter_config = VoterConfig(closed.voters, (FIRST_BOOT,) * len(closed.voters), (founder,), generation=generation)
    voters = Proposal("voters-first", VOTERS_KEY, msgspec.msgpack.encode(voter_config), founder, 0, 1)
    config = ConfigRecord(
        boot,
        ClusterId(closed.number, founder),
        2,
        voter_config.ids,
        active=0 if closed.forgot else 2,
        boots=voter_config.boots,
        since=boot if closed.forgot else FIRST_BOOT,
        generation=generation,
    )
    made = [Decision(1, voters, 1, (founder,), ())]
    made += [imposed(generation, horizon, founder)] if generation else []
    made += [Decision(1, proposal_of(each), 1, (), ()) for each in decided.values()]
    slots = (SlotRecord(each.proposal.key, each, NO_BALLOT, None, ()) for each in made)
    return [Checkpoint(config, tuple(slots), (), (), generation, horizon)]
