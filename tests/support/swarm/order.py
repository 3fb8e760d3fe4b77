"""A multiplexed connection keeps the orders that programs had from a plain one, whatever the sizes of their frames."""

from functools import partial
from math import inf
from random import Random
from typing import Any

import anyio

from mpreg_testkit.sim.network import Link
from swarm.chance import log_uniform
from swarm.federation import Federation, Host, Violation
from swarm.newcomers import MBIT_S, noise

SERVICES, NEWS = ("ordered.write", "ordered.commit"), "ordered.news"
SIZES = (8, 8, 3_000, 20_000, 120_000)
ROUNDS, TIMEOUT_S = 12, 30


class Server:
    """Notes the numbers of its requests, and the last number that a message or a watch has brought."""

    def __init__(self, host: Host) -> None:
        self.host, self.begun, self.last = host, list[int](), -1

    async def serve(self) -> None:
        for service in SERVICES:
            await self.host.api.serve(service, self._handle, concurrency=100)

    async def subscribe(self) -> None:
        async with self.host.api.subscribe(NEWS) as messages:
            async for message in messages:
                self.last = message.payload[0]

    async def watch(self) -> None:
        async for change in self.host.api.state.watch_prefix(NEWS, scope=self.host.federation.scope):
            self.last = change.entry.value[0]

    async def _handle(self, request: Any) -> int:
        self.begun.append(request.payload[0])
        await anyio.sleep(0.001)  # for the tasks that the same read has woken
        return self.last


def check(federation: Federation, caller: Host, serving: Host, rng: Random) -> None:
    """Both are clients of one hub. One of them, or each, gets a thin link."""
    server, distant = Server(serving), rng.choice(([serving], [serving], [caller], [caller, serving]))

    def payload(number: int) -> list[Any]:
        return [number, noise(rng, rng.choice(SIZES))]

    def request(number: int, priority: int = 0) -> Any:
        return partial(caller.api.request, rng.choice(SERVICES), payload(number), priority=priority, timeout=TIMEOUT_S)

    async def send_together(number: int, api: Any) -> str:
        priorities = rng.choices((-1, 0, 0, 1), k=rng.randint(2, 8))
        server.begun.clear()
        async with anyio.create_task_group() as tasks:
            for index, priority in enumerate(priorities):
                tasks.start_soon(request(index, priority))
        begun = server.begun
        overtaken = [(early, late) for at, late in enumerate(begun) for early in begun[at:] if early < late]
        is_right = all(priorities[early] < 0 <= priorities[late] for early, late in overtaken)
        return "" if is_right else f"requests with the priorities {priorities} began in the order {begun}"

    async def publish_and_call(number: int, api: Any) -> str:
        await api.publish(NEWS, payload(number))
        return "" if (await request(0)()).payload == number else "a call overtook a message"

    async def write_and_call(number: int, api: Any) -> str:
        await anyio.sleep(2)  # a watch asks for the next change when it has got the last one
        await api.state.put(
            NEWS, payload(number), scope=federation.scope, consistency="linearizable", timeout=TIMEOUT_S
        )
        return "" if (await request(0)()).payload == number else "a call overtook the change of a watched key"

    for host in distant:
        federation.limit(host, log_uniform(rng, 2, 20) * MBIT_S)
        federation.world.network.slow[host.machine.name] = Link(delay_s=rng.choice((0.001, 0.02, 0.075)))
    for work in (server.serve, server.subscribe, server.watch):
        serving.process.spawn(work)
    federation.world.run(5)
    for number in range(ROUNDS):
        act = rng.choice((send_together, publish_and_call, write_and_call))
        if complaint := federation.call(caller, partial(act, number)):
            raise Violation("order", f"{complaint}, with thin links at {[host.name for host in distant]}")
    for host in (caller, serving):
        federation.limit(host, inf)
        host.kill()
