"""The services `demo.stop` and `demo.start`, with which a user kills a region of the demo and brings it back."""

import anyio

from mpreg.demo.fleet import Fleet
from mpreg.demo.shape import FIRST
from mpreg_core import InvalidInputError, Request


class Outages:
    """Stops and starts regions, one at a time. The global hubs stay, since one of them serves the dashboard."""

    def __init__(self, fleet: Fleet) -> None:
        self._fleet = fleet
        self._changing = anyio.Lock()

    async def serve(self) -> None:
        """Take requests at the first hub."""
        await self._fleet[FIRST].serve("demo.stop", self._stop)
        await self._fleet[FIRST].serve("demo.start", self._start)

    async def _stop(self, request: Request) -> str:
        region = self._region(request)
        async with self._changing:
            with anyio.CancelScope(shield=True):  # a caller that leaves must not leave half a region
                await self._fleet.kill_region(region)
        return f"{region} is stopped"

    async def _start(self, request: Request) -> str:
        region = self._region(request)
        async with self._changing:
            with anyio.CancelScope(shield=True):
                await self._fleet.start_region(region)
        return f"{region} runs"

    def _region(self, request: Request) -> str:
        regions = self._fleet.shape.region_names
        if request.payload not in regions:
            raise InvalidInputError(f"expected one of the regions {', '.join(regions)}, got {request.payload!r}")
        return str(request.payload)
