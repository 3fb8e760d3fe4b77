"""Requests, and registered applications."""

from collections import Counter
from contextlib import suppress
from functools import partial
from random import Random
from typing import Any

import anyio
from msgspec import json

from mpreg_core import Cluster, DeclinedError, HealthCheck, NotFoundError
from mpreg_core.api.clusters import CLUSTER_STATUSES, NODE_SERVICE
from swarm.chance import log_uniform
from swarm.federation import Host
from swarm.workloads.workload import Outcome, Workload


def _trace_of(number: int) -> str:
    return f"00-{number:032x}-{1:016x}-00" if number % 2 else ""


class Requests(Workload):
    """A request runs at most once unless it is idempotent, and not at all after a `definite` error.

    Its handler gets its own envelope.
    """

    runs_in_pods = True

    def prepare(self) -> None:
        self.runs: Counter[int] = Counter()
        self.traces: set[tuple[int, str]] = set()
        self.asked: dict[int, tuple[bool, Outcome]] = {}

    async def run(self, host: Host, rng: Random) -> None:
        async def handle(request: Any) -> int:
            if rng.random() < 0.05:
                raise DeclinedError
            self.runs[request.payload] += 1
            self.traces.add((request.payload, request.trace))
            await anyio.sleep(log_uniform(rng, 0.000_1, 0.5))
            return -request.payload

        service, concurrency = rng.choice(("pay", "ship")), rng.choice((None, 1, 4))
        await self.attempt(rng, partial(host.api.serve, service, handle, concurrency=concurrency))
        await super().run(host, rng)

    async def act(self, host: Host, rng: Random) -> None:
        service, is_idempotent = rng.choice(("pay", "ship")), rng.random() < 0.4
        async with anyio.create_task_group() as tasks:
            for _ in range(rng.choice((1, 1, 1, 30))):  # steady traffic takes cached routes and shortcuts
                tasks.start_soon(self._ask, host, rng, service, is_idempotent)
                await anyio.sleep(0.01)

    async def _ask(self, host: Host, rng: Random, service: str, is_idempotent: bool) -> None:
        number, outcome = next(self.numbers), Outcome()
        self.asked[number] = (is_idempotent, outcome)
        hedge = rng.choice((None, 0.05)) if is_idempotent else None
        await self.attempt(
            rng,
            partial(host.api.request, service, number, idempotent=is_idempotent, hedge=hedge, trace=_trace_of(number)),
            outcome,
        )
        if outcome.is_done:
            self.require(outcome.result.payload == -number, f"request {number} got {outcome.result}")

    async def check(self, client: Any) -> None:
        for number, trace in sorted(self.traces):
            self.require(trace == _trace_of(number), f"request {number} arrived with the trace {trace!r}")
        for number, (is_idempotent, outcome) in self.asked.items():
            runs = self.runs[number]
            self.require(runs <= 1 or is_idempotent, f"request {number} ran {runs} times")
            self.require(not (runs and outcome.is_void), f"request {number} ran, after the definite {outcome.error!r}")


class Registrations(Workload):
    """The catalog has what was registered and not deregistered, and nothing that was deregistered."""

    def prepare(self) -> None:
        self.stays: dict[str, Host] = {}
        self.gone: dict[str, object] = {}  # with the replica group that removed it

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
            self.gone[name] = group

    def _replica_group(self, host: Host) -> object:
        """Names the hubs that replicate a program's registrations. A client that leaves them may register twice."""
        if host not in self.federation.clients or not self.federation.plan.layout.startswith("planet"):
            return None
        return self._group_of(host.api.hub)

    def _group_of(self, name: str) -> object:
        return {(hub.region, hub.tier == "global") for hub in self.federation.hubs if hub.name == name}

    def _is_second_registration(self, name: str) -> bool:
        """True if its client made it while it was away from the group in which it registered and deregistered."""
        tables = [hub.api._driver.core.registrations for hub in self.federation.hubs if hub.api is not None]
        groups = [self._group_of(it.home_of(it.get(name))) for it in tables if name in it.held_keys()]
        return bool(self.gone[name] and groups) and self.gone[name] not in groups

    async def check(self, client: Any) -> None:
        listed = set()
        with suppress(NotFoundError):
            listed = {each.id for service in await client.services("shop") for each in service.instances}
        if self.trouble.lost_data:
            return
        revived = sorted(name for name in listed & self.gone.keys() if not self._is_second_registration(name))
        self.require(not revived, f"{revived} were deregistered, and are listed")
        if not self.trouble.lost_registrations:
            self.require(self.stays.keys() <= listed, f"{sorted(self.stays.keys() - listed)} are not listed")


class OwnedServices(Workload):
    """The catalog has exactly what each node owns, with its tags and checks, and no better than its worst check."""

    runs_in_pods = True

    @property
    def _nodes(self) -> list[Host]:
        return [*self.federation.hubs, *self.federation.leaves, *self.federation.pods]

    async def act(self, host: Host, rng: Random) -> None:
        name, status = (
            f"own-{rng.choice([it for it in self._nodes if it.program] or [host]).name}-{rng.randrange(2)}",
            rng.choice(CLUSTER_STATUSES),
        )
        operations = [
            partial(host.api.heartbeat, name, check="beat", status=status, output=str(next(self.numbers))),
            partial(host.api.maintenance, name, rng.choice((None, "work"))),
            partial(host.api.deregister, name),
        ]
        if host in self._nodes:
            operations += [partial(host.api.register, self._instance(host.name, rng))] * 3
            operations.append(partial(host.api.set_tags, name, {"role": status}))
        await self.attempt(rng, rng.choice(operations))

    def _instance(self, owner: str, rng: Random) -> Cluster:
        number = rng.randrange(2)
        checks = [
            HealthCheck(id="beat", ttl=rng.choice((1.0, 1e6)), status=rng.choice((None, *CLUSTER_STATUSES))),
            HealthCheck(id="fixed", status=rng.choice(CLUSTER_STATUSES), deregister_after=rng.choice((None, 1.0))),
        ]
        return Cluster(
            id=f"own-{owner}-{number}",
            services=(NODE_SERVICE if number else "owned",),
            endpoints=(f"http://198.19.0.1:9000/{rng.randrange(2)}",),
            tags={f"tag-{it}": "x" * rng.randrange(400) for it in range(rng.choice((0, 2, 40)))},
            owner=owner,
            checks=rng.sample(checks, rng.randrange(3)),
        )

    async def check(self, client: Any) -> None:
        listed = []
        with suppress(NotFoundError):
            listed = [it for service in await client.services("owned") for it in service.instances]
        stores = {it.name: it.api._driver.core.registrations for it in self._nodes if it.api is not None}
        owned = [it for store in stores.values() for it in store.owned.values() if it.services == ("owned",)]
        found, wanted = (
            sorted(json.encode((it.id, it.endpoints, it.checks, it.tags)) for it in each if it.owner in stores)
            for each in (listed, owned)
        )
        self.require(found == wanted, f"catalog and owners differ in {[it[:300] for it in {*found} ^ {*wanted}]}")
        for it in listed:
            worst = (
                max((CLUSTER_STATUSES.index(check.status) for check in it.checks), default=0)
                if it.owner in stores
                else 2
            )
            self.require(it.status not in CLUSTER_STATUSES[:worst], f"{it.id} is {it.status} with {it.checks}")
