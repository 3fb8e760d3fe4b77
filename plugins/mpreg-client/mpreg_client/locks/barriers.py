"""Distributed barriers: programs wait until enough of them have arrived.

Each waiting program holds a key with a lease. The last one to arrive writes the list of those who pass to one more
linearizable key, the gate. So a barrier is reusable.
"""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from math import inf
from secrets import token_hex

import anyio

from mpreg_client.keys.base import KeyValueBase
from mpreg_client.keys.watch import with_retries
from mpreg_client.locks.leases import Lease, held
from mpreg_client.wire.arguments import explains_wrong_calls
from mpreg_client.wire.key_prefixes import BARRIERS as BARRIERS
from mpreg_core.api.state import Scope, StateEntry
from mpreg_core.errors import ConflictError, NotFoundError, RequestTimeoutError

GATE = "gate"
LEFT_MAX = 100
"""The gate also lists the parties of earlier rounds, so that they do not count again: all whose keys still exist here,
and up to this many others, whose keys another hub may still have."""

GATE_S = 120.0
"""Time to live of the gate. By then, each program has read it or has lost its own key."""


@explains_wrong_calls
class Barrier:
    """A reusable distributed barrier, from `Federation.barrier`. Programs wait at it until `parties` have arrived.

    Example::

        async def worker() -> None:  # usually, each worker is a program of its own
            await client.barrier("load", 3).wait(timeout=60)

        async with anyio.create_task_group() as workers:
            for _ in range(3):
                workers.start_soon(worker)
    """

    def __init__(self, keys: KeyValueBase, name: str, parties: int, scope: Scope, make: Callable[[str], Lease]) -> None:
        self._keys = keys
        self._prefix = f"{BARRIERS}{name}/"
        self._parties = parties
        self._scope: Scope = scope
        self._make = make

    async def wait(self, timeout: float | None = None) -> int:
        """Wait until `parties` programs wait at the barrier.

        A waiter that dies or is partitioned still counts for up to 15 seconds.

        :param timeout: seconds to wait. None waits forever.
        :returns: this program's index in the order of arrival, from 0. Use it to pick one program for a task.
        :raises RequestTimeoutError: too few arrived within `timeout`. This program no longer counts as a waiter.
        :raises LeaseLostError: this program was partitioned for 15 seconds. The others may have passed.

        Example::

            if await client.barrier("done", 1).wait(timeout=60) == 0:
                print("the first to arrive cleans up")
        """
        mine, came = f"{self._prefix}{token_hex(8)}", dict[str, StateEntry]()
        end = anyio.current_time() + (inf if timeout is None else timeout)
        async with held(self._make(mine), timeout):
            with anyio.CancelScope(deadline=end):
                return await self._through(mine, came)
        came.pop(self._prefix + GATE, None)
        message = f"{len(came)} of {self._parties} programs wait at the barrier after {timeout} s"
        raise RequestTimeoutError(message, where=self._prefix)

    async def _through(self, mine: str, came: dict[str, StateEntry]) -> int:
        """Wait until the gate names this program. `came` are the keys of the barrier."""
        async for change in self._keys.watch_prefix(self._prefix, scope=self._scope):
            if change.entry is None:
                came.pop(change.key, None)
            elif "/" not in change.key.removeprefix(self._prefix):  # else it belongs to another barrier
                came[change.key] = change.entry
            gate = came.get(self._prefix + GATE)
            through: list[str] = gate.value if gate is not None else []
            if mine in through:
                return through.index(mine) % self._parties
            waiting = sorted((entry.index, key) for key, entry in came.items() if key not in through and entry != gate)
            if len(waiting) >= self._parties and waiting[self._parties - 1][1] == mine:
                together = [key for _, key in waiting[: self._parties]]
                if await self._wait_still(together[:-1]):
                    await self._open(together + self._earlier_rounds(through, came), gate)
        raise AssertionError("a watch never ends")

    def _earlier_rounds(self, through: list[str], came: dict[str, StateEntry]) -> list[str]:
        """Return what the next gate keeps of this one. Rounds stay whole, so that a slow waiter finds its index."""
        kept, left = list[str](), 0
        for first in range(0, len(through), self._parties):
            together = through[first : first + self._parties]
            has_left = came.keys().isdisjoint(together)
            if not has_left or left < LEFT_MAX:
                kept += together
            left += has_left * len(together)
        return kept

    async def _wait_still(self, others: list[str]) -> bool:
        """Check with the pool, because a hub's replica may still list a party that has left."""
        gone = list[str]()

        async def look(key: str) -> None:
            try:
                await with_retries(partial(self._keys.get, key, scope=self._scope, consistency="linearizable"))
            except NotFoundError:
                gone.append(key)

        async with anyio.create_task_group() as tasks:
            for key in others:
                tasks.start_soon(look, key)
        return not gone

    async def _open(self, through: list[str], gate: StateEntry | None) -> None:
        """Write the list of those who pass. If another round was first, the watch reports that."""
        version = gate.version if gate is not None else None

        async def write() -> None:
            with suppress(ConflictError):
                await self._keys.put(
                    self._prefix + GATE, through, scope=self._scope, ttl=GATE_S,
                    if_version=version, if_absent=version is None,
                )  # fmt: skip

        await with_retries(write)
