"""The dashboard's counts: each call is in them once, with its caller's outcome, also if it was retried or hedged."""

from collections import Counter
from functools import partial
from random import Random
from typing import Any

import anyio

from mpreg_core import MpregError
from mpreg_node.builtin.operations.calls import FederationCalls
from mpreg_node.kernel.call_counts import STEP_S, STEPS
from swarm.federation import Federation, Violation

SERVICE = "counted"


async def collect(node: Any, service: str = "") -> FederationCalls:
    return await node.feature("operations").calls.collect(service, STEP_S * STEPS)


def counts(found: FederationCalls) -> Counter[tuple[str, str, str]]:
    """Return the number of calls by first node, service and error code."""
    sums: Counter[tuple[str, str, str]] = Counter()
    for it in (it for node in found.nodes for it in node.groups):
        sums[it.origin, it.service, it.code] += sum(count for _, count in it.latencies)
    return sums


def check(federation: Federation, rng: Random) -> None:
    """Each hub calls a service that is slow and often fails. Then one hub collects the counts."""
    made: Counter[tuple[str, bool]] = Counter()

    async def handle(request: Any) -> None:
        await anyio.sleep(rng.choice((0, 0.1)))
        if rng.random() < 0.3:
            raise ValueError("the handler fails")

    async def call(name: str, node: Any) -> None:
        for hedge in (None, 0.05) * 2:
            try:
                await node.request(SERVICE, None, idempotent=True, hedge=hedge, wait_for_ready=True, timeout=3)
                made[name, False] += 1
            except MpregError:
                made[name, True] += 1

    def complaint() -> str:
        found = federation.call(rng.choice(federation.hubs), partial(collect, service=rng.choice((SERVICE, ""))))
        counted = Counter((at, bool(code)) for at, service, code in counts(found).elements() if service == SERVICE)
        return "" if counted == made else f"expected {made}, got {counted}, without {found.unreachable}"

    for hub in rng.sample(federation.hubs, min(2, len(federation.hubs))):
        federation.call(hub, lambda node: node.serve(SERVICE, handle))
    for hub in federation.hubs:
        federation.call(hub, partial(call, hub.name))
    for _ in range(6):  # a lossy network may delay a response
        federation.world.run(STEP_S)
        if not (text := complaint()):
            return
    raise Violation("traffic", text)
