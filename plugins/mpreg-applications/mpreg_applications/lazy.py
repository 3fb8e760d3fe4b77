"""Builds the caller in a worker thread: its imports would block the event loop."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

import anyio

from mpreg_core import Call, HealthCheck, Polled

if TYPE_CHECKING:
    from mpreg_applications.caller import ApplicationCaller


class LazyCaller:
    """Implements `Caller` with an `ApplicationCaller`, which is built at the first request or check."""

    def __init__(self, networks: Sequence[str]) -> None:
        self._networks = networks
        self._caller: ApplicationCaller | None = None
        self._building = anyio.CapacityLimiter(1)  # its own: handlers may have taken all shared threads

    def _build(self) -> None:
        from mpreg_applications.caller import ApplicationCaller  # imported by the hubs that use it

        if self._caller is None:
            self._caller = ApplicationCaller(self._networks)

    async def _built(self) -> ApplicationCaller:
        if self._caller is None:
            await anyio.to_thread.run_sync(self._build, limiter=self._building)
        assert self._caller is not None
        return self._caller

    async def prepare(self) -> None:
        """See `Caller`."""
        await self._built()

    async def post(self, call: Call) -> tuple[str, bytes, dict[str, str]]:
        """See `Caller`."""
        return await (await self._built()).post(call)

    async def check(self, address: str) -> str:
        """See `Caller`."""
        return await (await self._built()).check(address)

    async def poll(self, check: HealthCheck) -> Polled:
        """See `Caller`."""
        return await (await self._built()).poll(check)

    async def close(self) -> None:
        """See `Caller`."""
        if self._caller is not None:
            await self._caller.close()
