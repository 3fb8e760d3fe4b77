"""What operators do with a running node: change its configuration, drain it, stop it."""

from collections.abc import Awaitable, Callable, Mapping

import anyio

from mpreg_core.api.node import Reloaded, Remaining
from mpreg_node.api.reads import Reads
from mpreg_node.api.shutdown import remaining
from mpreg_node.plan import Plan
from mpreg_node.runtime import clock
from mpreg_node.runtime.driver import Driver


class Operated(Reads):
    """A part of `NodeApi`. `plan` is in force; `waits` has the keys that change at the next start, and why."""

    def __init__(self, driver: Driver, plan: Plan, reload: Callable[[], Awaitable[Reloaded]]) -> None:
        super().__init__(driver.core, plan.transport.spec.name)
        self.plan = plan
        self.waits: Mapping[str, str] = {}
        self.stopping = anyio.Event()
        self._driver = driver
        self._reload = reload

    async def reload(self) -> Reloaded:
        return await self._reload()

    async def drain(self) -> None:
        self._driver.carry_out(self._driver.core.drain(clock.now_ns()))

    def remaining(self) -> Remaining:
        return remaining(self._driver)

    async def resume(self) -> None:
        self._driver.carry_out(self._driver.core.resume(clock.now_ns()))

    async def shutdown(self) -> None:
        """See `NodeApi`: whoever runs the node waits on `stopping`."""
        await self.drain()
        self.stopping.set()
