"""Distributed semaphores: one lock for each permit, and one wait queue, as in Kazoo's `Semaphore`.

The wait queue is a lock, too. Its holder is next: it takes a free permit or waits for one, and then releases the queue.
The value of each key has the semaphore's size. A hub refuses a request while a permit with another size is held.

A free permit takes three decisions: two grants and the queue's release. A holder counts its lease from its latest
request, so a grant that outlasts one long poll is renewed before it is used. A pool that is so slow needs five
decisions, and about nine if each takes nearly a third of the TTL, because requests then time out and are repeated.
"""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from math import inf

import anyio

from mpreg_client.keys.base import KeyValueBase
from mpreg_client.locks.leases import PLACES, Lease, held
from mpreg_client.wire.key_prefixes import SEMAPHORES as SEMAPHORES
from mpreg_core.api.state import Scope, StateChange
from mpreg_core.errors import ExistsError, LeaseLostError, MpregError, RequestTimeoutError

LINE = "line"
"""Key of the wait queue. It sorts after all numbers, so a watch has listed all permits when it yields this key."""

RELIST_S = 0.5
"""Time after which the permits are listed again, if one looked free and was taken. A watch may miss a brief holder."""


@asynccontextmanager
async def place(
    keys: KeyValueBase, name: str, most: int, scope: Scope, make: Callable[[str], Lease], timeout_s: float | None
) -> AsyncIterator[Lease]:
    """Hold one of `most` permits while the context is open. `make` creates the lease of a key."""
    prefix = f"{SEMAPHORES}{name}/"
    end = anyio.current_time() + (inf if timeout_s is None else timeout_s)
    tried: list[Lease] = []
    taken: set[str] = set()
    try:
        while not (tried and tried[-1].token):
            left_s = end - anyio.current_time()
            if left_s <= 0:
                raise ExistsError("", where=name)
            with suppress(LeaseLostError):  # it was cut off while it was next, so it waits again
                async with held(make(prefix + LINE), None if timeout_s is None else left_s):
                    with anyio.CancelScope(deadline=end):
                        await _take(keys, prefix, most, scope, make, tried, taken)
    except ExistsError:
        trouble = _no_answer(tried[-1], name) if tried else None
        await _give_back(tried)
        if trouble is not None:
            raise trouble from None
        message = f"all {most} permits of the semaphore are taken" if most > 1 else "the semaphore is taken"
        if len(taken) < most:  # the queue admits one caller at a time, so permits may be free
            message = f"timed out in the queue: earlier callers were still being admitted, or {message}"
        raise ExistsError(message, where=name) from None
    except BaseException:
        await _give_back(tried)
        raise
    async with held(tried[-1], None) as lease:
        yield lease


async def _take(
    keys: KeyValueBase,
    prefix: str,
    most: int,
    scope: Scope,
    make: Callable[[str], Lease],
    tried: list[Lease],
    taken: set[str],
) -> None:
    """Acquire the first free permit. It is then the last one in `tried`. `taken` has those that it saw held."""
    places = [f"{prefix}{number}" for number in range(most)]
    while True:
        taken.clear()
        is_complete, relist_at = False, inf
        changes = keys.watch_prefix(prefix, scope=scope)
        while change := await _next_change(changes, relist_at):
            if change.key != prefix + LINE:
                (taken.discard if change.entry is None else taken.add)(change.key)
                if size_of(change.value) not in (None, most):
                    taken.discard(places[0])  # ask anyway: the hub decides whether that is a conflict
            is_complete = is_complete or change.key == prefix + LINE
            for key in places if is_complete else ():
                if key not in taken:
                    await _give_back(tried)
                    tried.append(make(key))
                    await tried[-1].take(0)
                    if tried[-1].token:
                        return
                    taken.add(key)  # the hub's replica was stale: the permit is held
                    relist_at = anyio.current_time() + RELIST_S


def size_of(value: object) -> object:
    """Return the size in the value of a semaphore's key. None if it has none, or if the key was removed."""
    return value.get(PLACES) if isinstance(value, dict) else None


async def _next_change(changes: AsyncIterator[StateChange], deadline: float) -> StateChange | None:
    with anyio.CancelScope(deadline=deadline):
        return await anext(changes)
    return None


def _no_answer(permit: Lease, name: str) -> MpregError | None:
    """Return why the pool did not say whether a permit is free. None if it said that the permit is taken."""
    if isinstance(permit.trouble, ExistsError):
        return None
    return permit.trouble or RequestTimeoutError("a permit looks free, but the pool did not answer in time", where=name)


async def _give_back(tried: list[Lease]) -> None:
    while tried:
        await tried.pop().give_back()
