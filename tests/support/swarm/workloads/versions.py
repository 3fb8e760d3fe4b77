"""Requests with tags and keys, under a split that changes."""

from collections import Counter
from functools import partial
from random import Random
from typing import Any

import anyio

from swarm.chance import log_uniform
from swarm.federation import Host
from swarm.workloads.workload import Outcome, Workload

SERVICE, POLICY, VERSIONS = "cart", "mpreg.policy/cart", "12"


def _split(percent: int) -> Any:
    return {"split": [{"tags": {"version": "2"}, "percent": percent}]}


async def _available(client: Any) -> dict[object, str]:
    """Return the version of each available instance."""
    listed = [it for service in await client.services() if service.name == SERVICE for it in service.instances]
    return {(it.node, it.id): it.tags["version"] for it in listed if it.is_available}


class Versions(Workload):
    """Only an instance with its tags runs a request, and at most once unless it is idempotent.

    When all is mended, each listed version is reached, a key keeps to its instance, and a split holds.
    """

    runs_in_pods = True

    def prepare(self) -> None:
        self.runs: Counter[int] = Counter()
        self.asked: dict[int, tuple[bool, Outcome]] = {}

    async def run(self, host: Host, rng: Random) -> None:
        version = VERSIONS[sum(host.name.encode()) % 2]

        async def handle(request: Any) -> str:
            number, wanted = request.payload
            self.runs[number] += 1
            self.require(wanted in (None, version), f"request {number} for version {wanted} ran at {host.name}")
            await anyio.sleep(log_uniform(rng, 0.000_1, 0.2) if number else 0)
            return version

        serve = partial(host.api.serve, SERVICE, handle, tags={"version": version}, concurrency=rng.choice((None, 2)))
        await self.attempt(rng, serve)
        await super().run(host, rng)

    async def act(self, host: Host, rng: Random) -> None:
        if rng.random() < 0.1:
            await self.attempt(
                rng, partial(host.api.state.put, POLICY, _split(rng.choice((0, 30, 100))), scope="federation")
            )
        version, key = rng.choice((None, *VERSIONS)), rng.choice((None, f"user-{rng.randrange(9)}"))
        async with anyio.create_task_group() as tasks:
            for _ in range(rng.choice((1, 1, 1, 20))):
                tasks.start_soon(self._ask, host, rng, version, key)
                await anyio.sleep(0.01)

    async def _ask(self, host: Host, rng: Random, version: str | None, key: str | None) -> None:
        number, is_idempotent, outcome = next(self.numbers), rng.random() < 0.4, Outcome()
        self.asked[number] = is_idempotent, outcome
        request = partial(
            host.api.request,
            SERVICE,
            [number, version],
            tags={"version": version} if version else None,
            key=key,
            idempotent=is_idempotent,
            hedge=rng.choice((None, 0.05)) if is_idempotent else None,
        )
        await self.attempt(rng, request, outcome)

    async def check(self, client: Any) -> None:
        for number, (is_idempotent, outcome) in self.asked.items():
            runs = self.runs[number]
            self.require(runs <= 1 or is_idempotent, f"request {number} ran {runs} times")
            self.require(not (runs and outcome.is_void), f"request {number} ran, after the definite {outcome.error!r}")
        available = await _available(client)
        versions = sorted({*available.values()})
        for version in versions:
            ask = partial(client.request, SERVICE, [0, version], tags={"version": version}, key="user-7")
            replies = [await ask() for _ in range(4)]
            reached = {(it.served_by, it.instance) for it in replies}
            if len(reached) > 1:  # only an ejection, or its end, may move the key
                await anyio.sleep(1)
                changed = available.items() ^ (await _available(client)).items()
                self.require(version in dict(changed).values(), f"one key has reached {sorted(reached)}")
        policy = next(iter(await client.state.list(POLICY, scope="federation")), None)
        if policy is not None and len(versions) == len(VERSIONS):
            percent = policy.value["split"][0]["percent"]
            await self.check_split(client, percent, available)

    async def check_split(self, client: Any, percent: int, available: dict[Any, str]) -> None:
        """These requests can eject a far instance as slow. If its version has no other, the split cannot hold."""
        served = []
        for _ in range(20):
            ejected = self._ejected()
            if {version for names, version in available.items() if ejected.isdisjoint(names)} != {*VERSIONS}:
                return
            served.append((await client.request(SERVICE, [0, None])).payload)
        self.require(abs(served.count("2") - percent / 5) <= 2, f"a split of {percent} % has led to {served}")

    def _ejected(self) -> set[str]:
        """The names of the instances and members that some node has ejected. The catalog would tell it too late."""
        nodes = [it for it in (*self.federation.hubs, *self.federation.leaves) if it.is_running]
        backends = [backend for node in nodes for backend in node.breakers().tripped()]
        return {it.name for it in backends if it.is_ejected and it.service.name == SERVICE}
