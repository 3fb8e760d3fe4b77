"""Requests with priorities that wait for a service, which scales to zero and back. Its instances report load."""

from collections import Counter
from contextlib import suppress
from functools import partial
from random import Random
from typing import Any

import anyio

from mpreg_core import MpregError, NoRouteError
from swarm.chance import log_uniform
from swarm.federation import Host
from swarm.workloads.workload import Outcome, Workload

SCALED, STEADY = "render", "render.fonts"


class Scaling(Workload):
    """A request that waits runs at most once, and no lack of instances ends it early. Handlers pass its priority on.

    When all is mended, the catalog has each instance's last report, and a new instance gets the request that waits.
    """

    def prepare(self) -> None:
        self.runs: Counter[int] = Counter()
        self.asked: dict[int, Outcome] = {}
        self.reported: dict[str, int] = {}

    async def run(self, host: Host, rng: Random) -> None:
        async def nested(request: Any) -> None:
            self.require(request.priority == request.payload, f"{request.priority} is inherited of {request.payload}")

        self.reported.pop(host.name, None)
        if (await self.attempt(rng, partial(host.api.serve, STEADY, nested))).is_done:
            await self._report(host)
        await super().run(host, rng)

    async def _report(self, host: Host) -> None:
        self.reported[host.name] = number = next(self.numbers)
        await host.api.report_load(STEADY, {"number": number})

    async def act(self, host: Host, rng: Random) -> None:
        async def handle(request: Any) -> None:
            number, priority = request.payload
            self.runs[number] += 1
            self.require(request.priority == priority, f"the priority {priority} has arrived as {request.priority}")
            with suppress(MpregError):
                await host.api.request(STEADY, priority)

        self.check_slots()
        if host.name in self.reported:
            await self._report(host)
        if rng.random() < 0.3:
            await self.attempt(rng, partial(host.api.serve, SCALED, handle, concurrency=rng.choice((None, 2))))
            await anyio.sleep(log_uniform(rng, 0.01, 2))
            with suppress(MpregError):
                await host.api.stop_serving(SCALED)
            return
        async with anyio.create_task_group() as tasks:
            for _ in range(rng.choice((1, 1, 20))):
                tasks.start_soon(self._ask, host, rng)

    async def _ask(self, host: Host, rng: Random) -> None:
        number, priority = next(self.numbers), rng.choice((-10, -1, 0, 3))
        outcome = self.asked[number] = Outcome()
        request = partial(host.api.request, SCALED, [number, priority], priority=priority, wait_for_ready=True)
        await self.attempt(rng, request, outcome)
        is_refused = isinstance(outcome.error, NoRouteError) and outcome.is_void
        self.require(not is_refused, f"request {number} did not wait: {outcome.error!r}")

    async def check(self, client: Any) -> None:
        for number, outcome in self.asked.items():
            runs = self.runs[number]
            self.require(runs <= (not outcome.is_void), f"request {number} ran {runs} times, with {outcome.error!r}")
        for it in (it for service in await client.services() if service.name == STEADY for it in service.instances):
            if it.is_available and it.id in self.reported:
                last = {"number": self.reported[it.id]}
                self.require(it.reported_load == last, f"{it.id} has reported {last}, not {it.reported_load}")

        async def answer(request: Any) -> None:
            pass

        service = f"{SCALED}.{next(self.numbers)}"
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(partial(client.request, service, None, wait_for_ready=True))
            await anyio.sleep(2)
            await client.serve(service, answer)
        await client.stop_serving(service)
