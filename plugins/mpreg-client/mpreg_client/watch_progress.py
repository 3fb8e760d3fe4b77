"""The progress of a watch, in terms that hold at every node. It gives monotonic reads across a failover."""

from collections.abc import Awaitable, Callable

from mpreg_client.wire.services import DECIDED, UNORDERED, Rank, Seen, WatchAnswer, WatchCall
from mpreg_core.errors import InvalidInputError

NO_RANK: Rank = (UNORDERED, 0, "")


async def ask(look: Callable[[WatchCall], Awaitable[WatchAnswer]], call: WatchCall) -> WatchAnswer:
    """Run one long poll. Hubs of an older release refuse `seen`, and are asked without it."""
    try:
        return await look(call)
    except InvalidInputError as error:
        if call.seen is None or "unknown field `seen`" not in error.message:
            raise
    call.seen = None
    return await look(call)


def note_answer(call: WatchCall, answer: WatchAnswer) -> None:
    """From the first answer of a hub that understands it, the call says what the watch has seen."""
    if answer.pool and (call.seen is None or answer.is_unrelated):
        call.seen = Seen(answer.pool)


def note_version(call: WatchCall, key: str, rank: Rank) -> None:
    """The watch has seen a version of a key."""
    seen = call.seen
    if seen is not None:
        seen.kinds |= 1 << rank[0]
        if not seen.key or rank[1:] > seen.rank[1:]:
            seen.key, seen.rank = key, rank


def is_older(rank: Rank, seen: Rank, answer: WatchAnswer) -> bool:
    """True if a node's version of a key came before the one that the watch saw at another node."""
    return rank[0] == seen[0] != UNORDERED and rank < seen and seen[1] <= answer.newest


def may_arrive(seen: Rank, answer: WatchAnswer) -> bool:
    """True if a node that has no trace of a key may just not have got it yet. A node that answers has all decisions."""
    return seen[0] not in (UNORDERED, DECIDED) and answer.settled < seen[1] <= answer.newest
