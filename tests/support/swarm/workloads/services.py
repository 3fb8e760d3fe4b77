"""Requests, and registered applications."""

from collections import Counter
from contextlib import suppress
from functools import partial
from random import Random
from typing import Any

import anyio

from mpreg_core import Cluster, NotFoundError
from swarm.chance import log_uniform
from swarm.federation import Host
from swarm.workloads.workload import Outcome, Workload


class Requests(Workload):
    """A request runs at most once unless it is idempotent, and not at all after a `definite` error."""

    runs_in_pods = True

    def prepare(self) -> None:
        self.runs: Counter[int] = Counter()
        self.asked: dict[int, tuple[bool, Outcome]] = {}

    async def run(self, host: Host, rng: Random) -> None:
        async def handle(request: Any) -> int:
            self.runs[request.payload] += 1
            await anyio.sleep(log_uniform(rng, 0.000_1, 0.5))
            return -request.payload

        await self.attempt(rng, partial(host.api.serve, rng.choice(("pay", "ship")), handle))
        await super().run(host, rng)

    async def act(self, host: Host, rng: Random) -> None:
        service, is_idempotent = rng.choice(("pay", "ship")), rng.random() < 0.4
        async with anyio.create_task_group() as tasks:
            for _ in range(rng.choice((1, 1, 1, 30))):  # steady traffic takes the fast path and shortcuts
                tasks.start_soon(self._ask, host, rng, service, is_idempotent)
                await anyio.sleep(0.01)

    async def _ask(self, host: Host, rng: Random, service: str, is_idempotent: bool) -> None:
        number, outcome = next(self.numbers), Outcome()
        self.asked[number] = (is_idempotent, outcome)
        hedge = rng.choice((None, 0.05)) if is_idempotent else None
        await self.attempt(
            rng, partial(host.api.request, service, number, idempotent=is_idempotent, hedge=hedge), outcome
        )
        if outcome.is_done:
            self.require(outcome.result.payload == -number, f"request {number} got {outcome.result}")

    async def check(self, client: Any) -> None:
        for number, (is_idempotent, outcome) in self.asked.items():
            runs = self.runs[number]
            self.require(runs <= 1 or is_idempotent, f"request {number} ran {runs} times")
            self.require(not (runs and outcome.is_void), f"request {number} ran, after the definite {outcome.error!r}")


class Registrations(Workload):
    """The catalog has what was registered and not deregistered, and nothing that was deregistered."""

    def prepare(self) -> None:
        self.stays: dict[str, Host] = {}
        self.gone: set[str] = set()

    async def act(self, host: Host, rng: Random) -> None:
        name = f"shop-{next(self.numbers)}"
        cluster = Cluster(id=name, services=("shop",), endpoints=(f"http://198.19.0.1:9000/{name}",))
        group = self._replica_group(host)
        if not (await self.attempt(rng, partial(host.api.register, cluster))).is_done:
            return
        if rng.random() < 0.3:
            self.stays[name] = host
            return
        await anyio.sleep(log_uniform(rng, 0.01, 5))
        if (await self.attempt(rng, partial(host.api.deregister, name))).is_done and group == self._replica_group(host):
            self.gone.add(name)

    def _replica_group(self, host: Host) -> object:
        """Names the hubs that replicate a program's registrations. A client that leaves them may register twice."""
        if host not in self.federation.clients or not self.federation.plan.layout.startswith("planet"):
            return None
        return {(hub.region, hub.tier == "global") for hub in self.federation.hubs if hub.name == host.api.hub}

    async def check(self, client: Any) -> None:
        listed = set()
        with suppress(NotFoundError):
            listed = {each.id for service in await client.services("shop") for each in service.instances}
        if self.trouble.lost_data:
            return
        self.require(not listed & self.gone, f"{sorted(listed & self.gone)} were deregistered, and are listed")
        if not self.trouble.lost_registrations:
            self.require(self.stays.keys() <= listed, f"{sorted(self.stays.keys() - listed)} are not listed")
