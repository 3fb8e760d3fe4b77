"""Liveness under overload: instances that get a multiple of their capacity still answer most of what they can."""

from collections import Counter
from collections.abc import Sequence
from functools import partial
from random import Random
from typing import Any

import anyio

from mpreg_core import DeclinedError, MpregError, affinity_of
from swarm.federation import Federation, Host, Violation

WORKERS, COST_S, TIMEOUT_S = 4, 0.5, 4.0
WARM_UP_S, MEASURED_S = 8, 6

GOODPUT_MIN = 0.6
"""The links may lose packets or cross an ocean, so this is less than on a calm network."""


def check(federation: Federation, hosts: Sequence[Host], rng: Random) -> None:
    """One of the programs overloads a service of some of them. Each instance has a limit of a random kind."""
    servers = {host: rng.choice(("set", "hidden", "declined")) for host in rng.sample(hosts, rng.randint(1, 2))}
    caller, capacity = rng.choice(hosts), len(servers) * WORKERS / COST_S
    rate, ran, refused, answered_s = capacity * rng.uniform(2, 3), Counter(), set(), []

    async def serve(kind: str, api: Any) -> None:
        pool = anyio.Semaphore(WORKERS)

        async def handle(request: Any) -> None:
            if kind == "declined" and not pool.value:
                raise DeclinedError
            if kind == "set" and not pool.value:
                federation.fail(Violation("goodput", f"more than {WORKERS} handlers run at once"))
            ran[request.payload] += 1
            async with pool:
                await anyio.sleep(COST_S)

        await api.serve("overloaded", handle, concurrency=WORKERS if kind == "set" else None, timeout=20)

    async def ask(api: Any, number: int) -> None:
        try:
            await api.request("overloaded", number, timeout=TIMEOUT_S, affinity=affinity_of("ab"[number % 2] * 200))
            answered_s.append(federation.now_s)
        except MpregError as error:
            if error.definite:
                refused.add(number)

    async def offer(api: Any) -> None:
        async with anyio.create_task_group() as tasks:
            for number in range(round(rate * (WARM_UP_S + MEASURED_S))):
                tasks.start_soon(ask, api, number)
                await anyio.sleep(1 / rate)

    if rng.random() < 0.5:  # the node keeps the limits and the goodput whatever a balancer does
        policy = {"balancer": Random(f"{federation.plan.seed}/balancer").choice(("erratic", "strict", "prefix"))}
        federation.call(
            federation.hubs[0], lambda api: api.state.put("mpreg.policy/overloaded", policy, scope="federation")
        )
    for host, kind in servers.items():
        federation.call(host, partial(serve, kind))
    federation.world.run(3)
    from_s = federation.now_s + WARM_UP_S
    federation.call(caller, offer)
    about = f"from {caller.name} to { {host.name: kind for host, kind in servers.items()} }"
    if wrong := [number for number, runs in ran.items() if runs > 1 or number in refused]:
        raise Violation("goodput", f"the requests {wrong} {about} ran twice, or despite a refusal")
    goodput = sum(from_s <= at_s < from_s + MEASURED_S for at_s in answered_s) / MEASURED_S
    if goodput < GOODPUT_MIN * capacity:
        raise Violation("goodput", f"{goodput:.1f} of a possible {capacity:g} requests a second succeeded {about}")
