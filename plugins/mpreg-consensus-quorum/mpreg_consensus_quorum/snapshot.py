"""The engine's status for operators."""

from msgspec import Struct

from mpreg_consensus_quorum.messages import is_internal
from mpreg_consensus_quorum.proposer import Proposer
from mpreg_consensus_quorum.reader import Reader
from mpreg_consensus_quorum.state import PaxosState


class QuorumSnapshot(Struct, frozen=True):
    """Counters and sizes. `drops` is by reason. `conflicts` counts contradictory decisions and must be 0."""

    ready: bool
    boot: int
    epoch: int
    active: int
    voters: int
    needed: int
    keys: int
    held_bytes: int
    journal_bytes: int
    campaigns: int
    proposals_open: int
    reads: int
    behind: int
    conflicts: int
    drops: dict[str, int]


def snapshot_of(state: PaxosState, proposer: Proposer, reader: Reader, conflicts: int) -> QuorumSnapshot:
    """Counters and sizes."""
    ledger, voter_set = state.ledger, state.voter_set
    return QuorumSnapshot(
        ready=voter_set.ready,
        boot=ledger.boot,
        epoch=voter_set.epoch,
        active=ledger.config.active,
        voters=len(voter_set.ids),
        needed=voter_set.needed,
        keys=sum(not is_internal(key) for key in ledger.slots),
        held_bytes=ledger.held_bytes,
        journal_bytes=state.out.journal_bytes,
        campaigns=proposer.campaign_count,
        proposals_open=state.tracker.open_count,
        reads=reader.waiting_count,
        behind=reader.behind_count,
        conflicts=conflicts,
        drops=dict(sorted(state.drops.items())),
    )
