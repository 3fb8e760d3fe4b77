"""Distant hubs that all write one key neither preempt each other for long, nor starve one of them."""

from collections import Counter
from contextlib import suppress
from functools import partial
from random import Random

import anyio

from mpreg_core import MpregError
from mpreg_testkit.sim.network import Link
from swarm.federation import Federation, NodeHost, Violation

TURNS = 40
"""The hubs compete for the time that so many writes take if they write in turn."""

RATE_MIN, SHARE_MIN = 0.5, 0.25
"""Together they reach this part of that rate, and each has this part of an equal share."""


def check(federation: Federation, rng: Random) -> None:
    """All hubs of the pool get the same further delay."""
    hubs, slow, decided = federation.deciders, federation.world.network.slow, Counter[str]()
    rtt_s = rng.uniform(0.04, 0.22)

    async def write(hub: NodeHost) -> None:
        with suppress(MpregError):
            await hub.api.state.put("contended", 1, scope=federation.scope, consistency="linearizable", timeout=30)
            decided[hub.name] += 1

    async def compete(hub: NodeHost) -> None:
        while True:
            await write(hub)
            await anyio.sleep(rng.uniform(0, turn_s))

    slow.update({hub.machine.name: Link(delay_s=rtt_s / 4) for hub in hubs})
    began_s = federation.now_s
    for hub in hubs * 2:
        federation.call(hub, lambda _, it=hub: write(it))
    turn_s = (federation.now_s - began_s) / len(hubs * 2)
    decided.clear()
    writers = {hub: hub.process.spawn(partial(compete, hub)) for hub in hubs}
    federation.world.run(TURNS * turn_s)
    for hub, writer in writers.items():
        hub.look(lambda _, it=writer: it.cancel())
        del slow[hub.machine.name]
    counts = {hub.name: decided[hub.name] for hub in hubs}
    if decided.total() < RATE_MIN * TURNS or min(counts.values()) < SHARE_MIN * TURNS / len(hubs):
        situation = f"{rtt_s * 1000:.0f} ms further apart, and in the time of {TURNS} writes of {turn_s:.2f} s"
        raise Violation("contention", f"{situation}, the hubs made {counts}")
