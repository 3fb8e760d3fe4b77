"""Barriers: programs wait for each other, and go on together.

Each program that waits has a key, which ends with the program. The last one that comes writes who goes on, as the next
decision about one more key, the gate. So the same barrier can be used again and again.
"""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from math import inf
from secrets import token_hex

import anyio

from mpreg_client.arguments import explains_wrong_calls
from mpreg_client.leases import Lease, held
from mpreg_client.state import KeyValueBase
from mpreg_client.watch import lasting
from mpreg_core.api.state import Scope, StateEntry
from mpreg_core.errors import ConflictError, NotFoundError, RequestTimeoutError

BARRIERS = "mpreg.barriers/"
"""How the keys of barriers begin. The name follows, then what names one program, or `GATE`."""

GATE = "gate"
LEFT_MAX = 100
"""The gate also names who went on before: those whose keys are still here, and so many whose keys another hub may have.
They must not count again."""

GATE_S = 120.0
"""How long the gate says who goes on. By then, each program has read it, or has lost its own key."""


@explains_wrong_calls
class Barrier:
    """`client.barrier("start", 5)` gives it."""

    def __init__(self, keys: KeyValueBase, name: str, parties: int, scope: Scope, make: Callable[[str], Lease]) -> None:
        self._keys = keys
        self._prefix = f"{BARRIERS}{name}/"
        self._parties = parties
        self._scope: Scope = scope
        self._make = make

    async def wait(self, timeout: float | None = None) -> int:
        """Wait until as many programs wait as the barrier needs. Then all of them go on.

        Gives this program's place in the order in which they came, from 0. Raises `RequestTimeoutError` if too few came
        in `timeout` seconds. A program that dies or is cut off while it waits counts for up to 15 more seconds. If it
        is cut off for so long, it gets `LeaseLostError`, and the others may have gone on.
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
            elif "/" not in change.key.removeprefix(self._prefix):  # else it is of another barrier
                came[change.key] = change.entry
            gate = came.get(self._prefix + GATE)
            through: list[str] = gate.value if gate is not None else []
            if mine in through:
                return through.index(mine)
            waiting = sorted((entry.index, key) for key, entry in came.items() if key not in through and entry != gate)
            if len(waiting) >= self._parties and waiting[self._parties - 1][1] == mine:
                left = [key for key in through if key in came] + [key for key in through if key not in came][:LEFT_MAX]
                together = [key for _, key in waiting[: self._parties]]
                if await self._wait_still(together[:-1]):
                    await self._open(together + left, gate)
        raise AssertionError("a watch never ends")

    async def _wait_still(self, others: list[str]) -> bool:
        """Ask the pool: a hub may not have heard yet that a program has left. The watch tells of it later."""
        gone = list[str]()

        async def look(key: str) -> None:
            try:
                await lasting(partial(self._keys.get, key, scope=self._scope, consistency="linearizable"))
            except NotFoundError:
                gone.append(key)

        async with anyio.create_task_group() as tasks:
            for key in others:
                tasks.start_soon(look, key)
        return not gone

    async def _open(self, through: list[str], gate: StateEntry | None) -> None:
        """Name those that go on. If another round was first, the watch tells of it."""
        version = gate.version if gate is not None else None

        async def write() -> None:
            with suppress(ConflictError):
                await self._keys.put(
                    self._prefix + GATE, through, scope=self._scope, ttl=GATE_S,
                    if_version=version, if_absent=version is None,
                )  # fmt: skip

        await lasting(write)
