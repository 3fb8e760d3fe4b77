"""A steady workload in each region, which never retries. It records each failure, and the gaps between successes."""

from collections import defaultdict
from collections.abc import Awaitable, Callable
from itertools import count, pairwise
from typing import Any

import anyio

from mpreg_core import MpregError
from swarm.federation import Federation, Host

PAUSE_S = 0.25
TIMEOUT_S = 3.0
TTL_S = 15.0


class Steady:
    """A client in each region `knows` so many of its hubs, the lowest tier first. It also holds a lock throughout.

    If a `busy` region is named, the others only send requests and hold their locks, which is quicker to simulate.
    """

    def __init__(
        self, federation: Federation, scopes: tuple[str, ...] = ("federation", "region"), busy: str = "", knows: int = 3
    ) -> None:
        self._federation, self._scopes, self._busy = federation, scopes, busy
        self.failures: list[str] = []
        self.lost_locks: list[str] = []
        self._successes = defaultdict[tuple[str, str], list[float]](list)
        for region in dict.fromkeys(hub.region for hub in federation.hubs):
            hubs = [hub for hub in reversed(federation.hubs) if hub.region == region and hub.tier != "global"]
            federation.client(f"at-{region}", hubs[:knows], self._run)
        federation.world.run(3)
        self.failures.clear()
        self._begun_s = federation.now_s

    def gaps(self, but: str = "") -> dict[tuple[str, str], float]:
        """Return the longest time without a success, for each client and operation, except in the region `but`."""
        begun_s, now_s = self._begun_s, self._federation.now_s
        return {
            what: round(max(b - a for a, b in pairwise([begun_s, *(it for it in times if it > begun_s), now_s])), 2)
            for what, times in self._successes.items()
            if what[0] != f"at-{but}"
        }

    async def _run(self, host: Host) -> None:
        api, name = host.api, host.name

        async def echo(request: Any) -> None:
            pass

        async def request(number: int, scope: str) -> None:
            await api.request("echo", number, timeout=TIMEOUT_S)

        async def write(number: int, scope: str) -> None:
            await api.state.put(name, number, scope=scope, consistency="linearizable")

        async def lock(number: int, scope: str) -> None:
            async with api.lock(f"{name}/{number}", scope=scope):
                pass

        async def job(number: int, scope: str) -> None:
            await api.queue(name, scope=scope).put(number)

        async def work(scope: str) -> None:
            while True:
                try:
                    async for each in api.queue(name, scope=scope).work():
                        await each.ack()
                        self._successes[name, f"work in {scope}"].append(self._federation.now_s)
                except MpregError as error:
                    self.failures.append(f"{self._federation.now_s:.2f} {name}, work in {scope}: {error!r}")
                    await anyio.sleep(PAUSE_S)

        async def hold() -> None:
            try:
                async with api.lock(f"{name}/held", ttl=TTL_S):
                    await anyio.sleep_forever()
            except MpregError:
                self.lost_locks.append(name)

        if host is not self._federation.clients[-1]:
            await api.serve("echo", echo)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(hold)
            tasks.start_soon(self._repeat, name, request, "federation")
            for scope in self._scopes if self._busy in ("", host.hubs[0].region) else ():
                tasks.start_soon(work, scope)
                for operation in (write, lock, job):
                    tasks.start_soon(self._repeat, name, operation, scope)

    async def _repeat(self, name: str, operation: Callable[[int, str], Awaitable[None]], scope: str) -> None:
        what = f"{operation.__name__} in {scope}"
        successes = self._successes[name, what]
        for number in count():
            try:
                with anyio.fail_after(TIMEOUT_S):
                    await operation(number, scope)
                successes.append(self._federation.now_s)
            except (MpregError, TimeoutError) as error:
                self.failures.append(f"{self._federation.now_s:.2f} {name}, {what}: {error!r}")
            await anyio.sleep(PAUSE_S)
