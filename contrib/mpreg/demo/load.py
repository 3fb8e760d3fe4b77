"""The demo's load: callers in each region use one service, and their peak moves from region to region."""

import random
from collections import Counter, deque
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from statistics import median

import anyio
from anyio.abc import TaskGroup

from mpreg.demo.fleet import Fleet
from mpreg.demo.shape import FIRST, Place
from mpreg_core import MpregError, Request

SERVICE = "model"
POLICY = f"mpreg.policy/{SERVICE}"
SLOTS = 4
"""The calls that the instances of one region run at once."""

CALL_S = 0.5
CAPACITY_PER_S = SLOTS / CALL_S
QUIET_PER_S = 1
PEAK_PER_S = 12
PEAK_S = 20.0
TIMEOUT_S = 2.0
WINDOW_S = 4.0
"""The rates cover the calls that ended in this time."""


@dataclass(frozen=True, slots=True)
class Flow:
    """What became of one region's requests, each in requests a second. `served` is by the region of the instance."""

    served: Mapping[str, float]
    failed: float
    p50_s: float | None


@dataclass(frozen=True, slots=True)
class _Call:
    ended_s: float
    seconds: float
    served_in: str | None


class Load:
    """Sends the requests, and counts the replies."""

    def __init__(self, fleet: Fleet) -> None:
        self._fleet = fleet
        self._begun_s = anyio.current_time()
        self._calls: dict[str, deque[_Call]] = {region: deque() for region in fleet.shape.region_names}

    @property
    def peak(self) -> str:
        """The region whose callers now send more than it can serve."""
        regions = self._fleet.shape.region_names
        return regions[int((anyio.current_time() - self._begun_s) / PEAK_S) % len(regions)]

    @property
    def balancer(self) -> str | None:
        """The balancer that a user has named in the service's policy."""
        for entry in self._fleet[FIRST].state.list(POLICY, scope="federation")[0]:
            match entry.value:
                case {"balancer": str(name) | {"strategy": str(name)}} if entry.key == POLICY:
                    return name
        return None

    def hub_for(self, region: str) -> Place:
        """Return the hub of a region's callers. While it is stopped, they fail over to another, as a client does."""
        shape = self._fleet.shape
        hubs = (*shape.of("local", region), *shape.of("local"))
        return next((hub for hub in hubs if hub.region not in self._fleet.stopped), shape.places[0])

    def flow(self, region: str) -> Flow:
        """Return what became of the recent requests of a region's callers."""
        calls = self._recent(region)
        window_s = min(WINDOW_S, max(1.0, anyio.current_time() - self._begun_s - CALL_S))
        counts = Counter(call.served_in for call in calls)
        latencies = [call.seconds for call in calls if call.served_in is not None]
        served = {place: counts[place] / window_s for place in self._calls if place in counts}
        return Flow(served, counts[None] / window_s, median(latencies) if latencies else None)

    async def run(self) -> None:
        """Send requests until cancelled."""
        async with anyio.create_task_group() as tasks:
            for region in self._calls:
                tasks.start_soon(self._send, region, tasks)

    def _recent(self, region: str) -> deque[_Call]:
        calls = self._calls[region]
        while calls and calls[0].ended_s < anyio.current_time() - WINDOW_S:
            calls.popleft()
        return calls

    async def _send(self, region: str, tasks: TaskGroup) -> None:
        while True:
            tasks.start_soon(self._call, region)
            await anyio.sleep(random.uniform(0.5, 1.5) / (PEAK_PER_S if region == self.peak else QUIET_PER_S))

    async def _call(self, region: str) -> None:
        """Count the call for the region of its hub, as the dashboard does."""
        hub, begun_s, served_in = self.hub_for(region), anyio.current_time(), None
        with suppress(MpregError):  # it counts as failed
            reply = await self._fleet[hub.id].request(
                SERVICE, "Hello", timeout=TIMEOUT_S, idempotent=True, wait_for_ready=True
            )
            served_in = self._fleet.region_of(reply.path)
        ended_s = anyio.current_time()
        self._recent(hub.region).append(_Call(ended_s, ended_s - begun_s, served_in))


async def serve_in(fleet: Fleet, region: str) -> None:
    """Start the instances of a region."""
    leaves = fleet.shape.of("cluster", region)[:2]
    for leaf in leaves:
        await fleet.serve(leaf.id, SERVICE, _model, concurrency=SLOTS // len(leaves), tags={"version": "1"})


async def _model(request: Request) -> str:
    await anyio.sleep(random.uniform(0.5, 1.5) * CALL_S)
    return "Hello from the model"
