"""A member names the highest number that is allowed. Once it is silent, the others go on deciding."""

from contextlib import suppress
from typing import Any

import msgspec
import pytest
from msgspec.msgpack import decode, encode
from raft_harness import Pool

from mpreg_consensus_raft.messages import (
    AHEAD_MS_MAX,
    NUMBER_MAX,
    AppendEntries,
    AppendEntriesResponse,
    Entry,
    ForwardProposal,
    RequestVote,
    RequestVoteResponse,
)
from mpreg_core import NS_PER_MS, Proposal

LIAR = "n2"


def false(highest: int) -> Proposal:
    return Proposal("false", "key", b"false", LIAR, 0, 1, above=highest)


LIES: dict[str, Any] = {
    "it leads": lambda log, highest: AppendEntries(log, highest, 0, 0, 0, 0),
    "it asks for votes": lambda log, highest: RequestVote(log, highest, 0, 0, forced=True),
    "it refuses a vote": lambda log, highest: RequestVoteResponse(log, highest, False, False),
    "it refuses entries": lambda log, highest: AppendEntriesResponse(log, highest, False, 0, 0, 1),
    "it proposes": lambda log, highest: ForwardProposal(false(highest)),
    "it decides": lambda log, highest: AppendEntries(log, 9, 1, 1, 2, 0, (Entry(9, false(highest)),)),
}


class Checked(Pool):
    """Members read each other's messages as in production: a number above the highest makes one unreadable."""

    def arrive(self, source: str, to: str, message: Any) -> None:
        with suppress(msgspec.ValidationError):
            super().arrive(source, to, decode(encode(message), type=type(message)))


@pytest.mark.parametrize("is_believed", [True, False])
@pytest.mark.parametrize("lie", LIES)
def test_the_highest_number_blocks_nothing_once_its_sender_is_silent(lie: str, is_believed: bool) -> None:
    pool = Checked(3, seed=1)
    assert pool.run(5, until=lambda: bool(pool.leader()))
    log = pool.processes["n0"].machine._state.cluster
    highest = pool.now_ns // NS_PER_MS + AHEAD_MS_MAX if is_believed else NUMBER_MAX
    for name in ("n0", "n1"):
        pool.arrive(LIAR, name, LIES[lie](log, highest))
    pool.crash(LIAR)
    pool.run(1)
    for name in ("n0", "n1"):
        newest = pool.processes[name].machine._state.applied.last_index_of("key")
        assert pool.run(10, until=pool.has(pool.propose(name, "key", timeout_s=9, after=newest)))
