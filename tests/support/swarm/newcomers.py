"""A newcomer never costs its pool the decisions: neither one behind a thin link, nor one that cannot be reached."""

import errno
from base64 import b85encode
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from random import Random
from typing import Any

import anyio

from mpreg_core import MpregError, NotFoundError
from mpreg_testkit.sim.network import Link
from mpreg_transport_tcp.options import TcpOptions
from swarm.chance import log_uniform
from swarm.federation import Federation, NodeHost, Violation

MBIT_S = 125_000
GAP_S = 2.0
"""A newcomer may add so much to the longest time between two decisions."""

TIMES_TCP, JOIN_S = 2, 10.0
"""A newcomer has caught up after so many times the link's time for the state, plus the time to join."""

TIMES_BYTES, USUAL_BYTES_S = 1.5, 20_000
"""Its link carries at most so many times the state, beside the usual traffic of a pool."""

DECIDED_KEY_BYTES, EVENTUAL_KEY_BYTES = 50, 250
"""With `small_keys`, each may add so much, because anti-entropy lists it several times in both directions."""

FIREWALLED_S = 40
READS_MAX = 3
LARGE = "bulk/"
TOGETHER_MAX, TOGETHER_BYTES = 100, 20_000

SMALL_KEYS = 1_000, 14_000
"""Within this range, `raft` begins to send a snapshot, and its keys exceed the kernel's events of one step."""


def noise(rng: Random, size: int) -> str:
    """A text that hardly compresses."""
    return b85encode(rng.randbytes(size * 4 // 5)).decode()


def fill(federation: Federation, rng: Random, size: float, prefix: str = LARGE) -> None:
    """Write about so many bytes in large values."""
    value_bytes = rng.choice((20_000, 100_000, 200_000))
    _write(federation, rng, prefix, round(size / value_bytes), value_bytes)


def _write(federation: Federation, rng: Random, prefix: str, count: int, value_bytes: int) -> None:
    """All keys are linearizable, or only some."""
    eventual, together = rng.choice((0, 0, 0.5)), max(1, min(TOGETHER_MAX, TOGETHER_BYTES // value_bytes))

    async def put(key: str, value: str, consistency: str, node: Any) -> None:
        while True:
            with suppress(MpregError):
                return await node.state.put(key, value, scope=federation.scope, consistency=consistency)
            await anyio.sleep(0.5)

    async def put_all(numbers: range, node: Any) -> None:
        async with anyio.create_task_group() as tasks:
            for number in numbers:
                consistency = "eventual" if rng.random() < eventual else "linearizable"
                tasks.start_soon(put, f"{prefix}{number}", noise(rng, value_bytes), consistency, node)

    for first in range(0, count, together):
        federation.call(federation.deciders[0], partial(put_all, range(count)[first : first + together]))


def newcomer(federation: Federation, name: str, *, is_global: bool = False) -> NodeHost:
    """A further hub of the pool that decides. It is not started. Only a global one is in that pool without a parent."""
    parent = federation.deciders[0]
    own = ("us-west", "eu-north", "af-south")[len(federation.newcomers)]  # a region has one regional hub
    tier, region = ("local", parent.region) if federation.scope == "region" else ("regional", own)
    hub = federation.node(name, "global", region) if is_global else federation.node(name, tier, region, parent)
    federation.newcomers.append(hub)
    return hub


@contextmanager
def deciding(federation: Federation, situation: str) -> Iterator[None]:
    """Within this, a hub writes all the time. Its pool may be slow in any case, so the usual gap is measured first."""
    hub, decided_s, gaps_s = federation.deciders[0], [federation.now_s], [0.0]

    async def write() -> None:
        while True:
            with suppress(MpregError):
                await hub.api.state.put("deciding", 1, scope=federation.scope, consistency="linearizable")
                gaps_s.append(federation.now_s - decided_s[-1])
                decided_s.append(federation.now_s)
            await anyio.sleep(0.25)

    writer = hub.process.spawn(write)
    federation.world.run(5)
    usual_s = max(gaps_s)
    yield
    hub.look(lambda _: writer.cancel())
    if (gap_s := max(*gaps_s, federation.now_s - decided_s[-1])) > GAP_S + 2 * usual_s:
        raise Violation("newcomer", f"{hub.name} decided nothing for {gap_s:.1f} s, while {situation}")


def start_firewalled(federation: Federation, hub: NodeHost) -> None:
    """Start a hub behind a firewall that admits only replies. The run fails if it votes before that is opened."""
    firewalled = federation.world.network.replies_only

    def look() -> None:
        if hub.machine.name in firewalled:
            if at := [each.name for each in federation.deciders if hub.name in each.voters()]:
                raise Violation("unreachable", f"nobody can connect to {hub.name}, but it is a voter at {at}")
            federation.world.later(0.5, look)

    firewalled.add(hub.machine.name)
    hub.start()
    look()


def check_firewalled(federation: Federation, hub: NodeHost, rng: Random) -> None:
    """The hub tries to join for a while, until its operator gives up."""
    with deciding(federation, f"{hub.name} could not be reached"):
        federation.world.run(rng.uniform(0, FIREWALLED_S))
        rng.choice((hub.stop, hub.kill))()
        federation.world.run(10)


def check_late_hub(federation: Federation, rng: Random, note: Callable[[str], None]) -> None:
    """A hub joins a large state over a thin link. Its firewall may be closed at first, and connections may break."""
    world, hub, bytes_s = federation.world, newcomer(federation, "late"), log_uniform(rng, 1, 10) * MBIT_S
    if "small_keys" in federation.plan.distance:
        _write(federation, rng, f"{LARGE}late/", rng.randint(*SMALL_KEYS), round(log_uniform(rng, 20, 400)))
    else:
        fill(federation, rng, rng.uniform(2e6, 6e6), f"{LARGE}late/")
    wanted = _filled_keys(federation.deciders[0])
    store = federation.deciders[0].api._driver.core.itself.replication.store
    size, decided = store.bytes, {full.key for full in store.decided} & wanted.keys()
    world.bandwidth.regions.clear()  # all others share the link, also those that have had a thin one
    federation.limit(hub, bytes_s)
    world.network.slow[hub.machine.name] = Link(delay_s=rng.choice((0.005, 0.05)))
    situation = f"{hub.name} joined {len(wanted)} keys of {size / 1e6:.1f} MB at {bytes_s / MBIT_S:.1f} Mbit/s"

    async def read(key: str) -> None:
        while True:
            try:
                if hub.api is not None:
                    return await hub.api.state.get(key, scope=federation.scope, consistency="linearizable")
            except NotFoundError:
                federation.fail(Violation("newcomer", f"{situation}, and a linearizable read missed {key}"))
            except MpregError:
                pass
            await anyio.sleep(0.5)

    async def catch_up() -> None:
        await read("formed")
        for key in sorted(decided - _filled_keys(hub).keys())[:READS_MAX]:  # the engine does not bring restored ones
            await read(key)

    def break_connections() -> None:
        note(f"{hub.name} has its connections reset")
        for end in federation.internet.ends_at(hub.machine):
            end.break_off(errno.ECONNRESET)

    within_s = JOIN_S + TIMES_TCP * size / bytes_s
    with deciding(federation, situation):
        if rng.random() < 0.25:
            note(f"{hub.name} starts behind a firewall")
            start_firewalled(federation, hub)
            world.run(rng.uniform(0, FIREWALLED_S))
            world.network.replies_only.remove(hub.machine.name)
            within_s += TcpOptions().connection_timeout  # of an attempt that the firewall dropped
        note(situation)
        began_s = federation.now_s
        hub.start()
        if rng.random() < 0.3:
            world.later(rng.uniform(0.2, 0.8) * size / bytes_s, break_connections)
        reader = hub.process.spawn(catch_up)
        has_caught_up = federation.wait(lambda: reader.done() and _filled_keys(hub) == wanted, within_s, 1)
        note(f"{hub.name} has {len(_filled_keys(hub))} of {len(wanted)} keys")
        world.run(10)
    if not has_caught_up:
        raise Violation("newcomer", f"{situation}, and has not caught up after {within_s:.0f} s")
    sent = sum(link.sent_bytes for sites, link in world.bandwidth.links.items() if hub.machine.name in sites)
    allowed = TIMES_BYTES * size + federation.outdated_bytes + USUAL_BYTES_S * (federation.now_s - began_s)
    if "small_keys" in federation.plan.distance:
        allowed += DECIDED_KEY_BYTES * len(decided) + EVENTUAL_KEY_BYTES * (len(wanted) - len(decided))
    if sent > allowed:
        raise Violation("newcomer", f"{situation}, and {sent / 1e6:.1f} MB have crossed its link")


def _filled_keys(hub: NodeHost) -> dict[str, str]:
    if hub.api is None:
        return {}
    entries = hub.look(lambda node: list(node.state.iterate(LARGE, scope=hub.federation.scope)[0]))
    return {it.key: it.value for it in entries}
