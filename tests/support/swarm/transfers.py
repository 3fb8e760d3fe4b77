"""Large transfers to a hub behind a thin link, measured against the link's time for their payload.

Each of `TRANSFERS` prepares a transfer, begins it, and returns the condition of its end.
"""

import errno
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from math import inf
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

import anyio
from msgspec import msgpack, structs

from mpreg_core import MpregError
from mpreg_core.limits import WELCOME_MEMBERS_MAX
from mpreg_node.security.record import Revocation, SecurityRecord
from mpreg_testkit.sim.network import Link
from swarm.federation import Federation, NodeHost, formed
from swarm.newcomers import MBIT_S, newcomer, noise
from swarm.plan import calm
from swarm.restore import back_up, restore

DELAY_S = 0.054
"""With the distance, a round trip takes 150 ms."""

Done = Callable[[], object]


class Cost(NamedTuple):
    """In multiples of what one TCP connection needs for the payload. The bytes are those of both directions."""

    time: float
    bytes: float


class Sites:
    """The hubs of a layout, and the hub `far`, which is not started. `values` are to cross the link between them."""

    def __init__(self, federation: Federation, values: list[str], bytes_s: float, breaks: bool) -> None:
        self.federation, self.world, self.values = federation, federation.world, values
        self.near, self.far = federation.hubs[0], newcomer(federation, "far")
        self.size, self._bytes_s, self._breaks = sum(map(len, values)), bytes_s, breaks
        self.directions = 1  # in which the payload must cross
        self.world.network.slow[self.far.machine.name] = Link(delay_s=DELAY_S)

    def lower(self) -> None:
        """Make `far` a local hub, whose regional hub is on the other side of the link."""
        self.far.tier, self.far.parent = "local", self.federation.node("between", "regional", "us-east", self.near)
        self.far.region = "us-east"
        self.federation.newcomers.append(self.far.parent)
        self.far.parent.start()

    def join(self) -> None:
        self.far.start()
        self.world.run(20)

    def begin(self) -> None:
        """The link becomes thin, and the measurement begins."""
        self.federation.limit(self.far, self._bytes_s)
        self._began_s = self.federation.now_s
        if self._breaks:
            self.world.later(0.6 * self.size / self._bytes_s, self._break)

    def _break(self) -> None:
        for end in self.federation.internet.ends_at(self.far.machine):
            end.break_off(errno.ECONNRESET)

    def cost(self, done: Done) -> Cost:
        """The bytes include the copies that are still on their way at the end."""
        size = self.size * 1500 / 1448
        is_done = self.federation.wait(done, 6 * size / self._bytes_s, 0.2)
        took_s = self.federation.now_s - self._began_s if is_done else inf
        self.world.run(10)
        return Cost(
            round(took_s * self._bytes_s / size, 2), round(self.world.bandwidth.sent_bytes / size / self.directions, 2)
        )

    def each(self, hub: NodeHost, work: Callable[[Any, int, str], Any], at_once: int = 1) -> Done:
        """Have a hub call a function with each value, and retry after errors."""
        values = enumerate(self.values)

        async def run() -> None:
            for number, value in values:
                while True:
                    with suppress(MpregError):
                        await work(hub.api, number, value)
                        break
                    await anyio.sleep(0.2)

        tasks = [hub.process.spawn(run) for _ in range(at_once)]
        return lambda: all(task.done() for task in tasks)

    def put(self, hub: NodeHost, consistency: str = "eventual", at_once: int = 4) -> Done:
        how = {"scope": "federation", "consistency": consistency}
        return self.each(hub, lambda node, number, value: node.state.put(f"k/{number}", value, **how), at_once)

    def fill(self, consistency: str = "eventual") -> None:
        assert self.federation.wait(self.put(self.near, consistency), 600)
        self.world.run(5)

    def has_keys(self, hub: NodeHost) -> bool:
        keys = core_of(hub).replication.store.held_keys() if hub.api is not None else ()
        return sum(full.key.startswith("k/") for full in keys) == len(self.values)


def core_of(hub: NodeHost) -> Any:
    return hub.api._driver.core.itself


def join(sites: Sites, consistency: str = "eventual") -> Done:
    sites.fill(consistency)
    sites.begin()
    sites.far.start()
    return partial(sites.has_keys, sites.far)


def join_decided(sites: Sites) -> Done:
    has_keys = join(sites, "linearizable")
    return lambda: has_keys() and "far" in sites.far.voters()


def join_below(sites: Sites) -> Done:
    """The keys come from another tier."""
    sites.lower()
    return join(sites, "linearizable")


def rejoin(sites: Sites) -> Done:
    """All keys were overwritten while the hub was down."""
    sites.join()
    sites.fill()
    sites.far.kill()
    sites.values = [value[::-1] for value in sites.values]
    sites.fill()
    sites.begin()
    sites.far.start()
    wanted = set(sites.values)
    return lambda: sites.far.api and {it.value for it in core_of(sites.far).replication.list("k/", None)} == wanted


def writes(sites: Sites) -> Done:
    sites.join()
    sites.begin()
    sites.put(sites.near)
    return partial(sites.has_keys, sites.far)


def decided_writes(sites: Sites) -> Done:
    sites.join()
    sites.begin()
    is_written = sites.put(sites.near, "linearizable")
    return lambda: is_written() and sites.has_keys(sites.far)


def forwarded_writes(sites: Sites) -> Done:
    """The writer is below the pool that decides. Each value comes back for its replica."""
    sites.directions = 2
    sites.lower()
    sites.join()
    sites.begin()
    return sites.put(sites.far, "linearizable")


def messages(sites: Sites, **group: str) -> Done:
    got: set[str] = set()

    async def listen() -> None:
        async with sites.far.api.subscribe("large", **group) as found:
            async for message in found:
                got.add(message.payload)

    sites.join()
    sites.far.process.spawn(listen)
    sites.world.run(1)
    sites.begin()
    sites.each(sites.near, lambda node, _, value: node.publish("large", value, at_least_once=True))
    return lambda: got == {*sites.values}


def group_messages(sites: Sites) -> Done:
    return messages(sites, queue="workers")


def _subscribe(sites: Sites, hub: NodeHost) -> Done:
    patterns = [f"t{number}.{'x' * 240}" for number in range(sites.size // 250)]

    def subscribe(node: Any) -> None:
        with node._driver.step() as core:
            for pattern in patterns:
                core.messages.subscribe(pattern)

    def has_rows() -> bool:
        copy = sites.far.stack() and sites.far.stack().told["interests"].get(hub.name)
        return bool(copy) and len(copy.rows) >= len(patterns)

    hub.look(subscribe)
    return has_rows


def table_snapshot(sites: Sites) -> Done:
    has_rows = _subscribe(sites, sites.near)
    sites.world.run(5)
    sites.begin()
    sites.far.start()
    return has_rows


def table_deltas(sites: Sites) -> Done:
    sites.join()
    sites.begin()
    return _subscribe(sites, sites.near)


def table_of_failed_hub(sites: Sites) -> Done:
    has_rows = _subscribe(sites, failed := sites.federation.hubs[-1])
    sites.world.run(5)
    failed.kill()
    sites.world.run(20)
    sites.begin()
    sites.far.start()
    return has_rows


def security_record(sites: Sites) -> Done:
    """The largest one."""
    record = SecurityRecord(revoked={f"jti {number:032x}": Revocation(1, True) for number in range(6_000)})
    sites.size = len(msgpack.encode(record))
    sites.join()
    sites.begin()
    sites.federation.call(sites.near, lambda node: node.feature("security")._replica.merge(record))
    return lambda: "far" in sites.near.api.feature("security")._anti_entropy._synced


def member_list(sites: Sites) -> Done:
    """The pool remembers as many former members as a `Welcome` holds."""
    stack = sites.near.stack()
    model = structs.replace(stack.table.member(sites.near.name), status="left", tier="regional")
    members = [structs.replace(model, id=f"former-{number}") for number in range(WELCOME_MEMBERS_MAX - 10)]

    def remember(node: Any) -> None:
        with node._driver.step():
            for member in members:
                stack.take(member, "welcome")

    sites.near.look(remember)
    sites.world.run(5)
    sites.size = len(msgpack.encode(members))
    sites.begin()
    sites.far.start()
    return lambda: sites.far.stack() and len(sites.far.stack().table) > len(members)


def jobs(sites: Sites) -> Done:
    sites.join()
    sites.begin()
    return sites.each(sites.near, lambda node, n, value: node.queue("q", scope="federation").put(value, id=f"{n}"), 4)


def backup(sites: Sites) -> Done:
    """The hub has just joined, so it first catches up as it does for a watch."""
    join(sites)
    sites.federation.wait(sites.far.stack, 10)

    async def catch_up() -> None:
        while not await sites.far.api.state.catch_up_pool("global"):
            await anyio.sleep(0.2)

    return sites.far.process.spawn(catch_up).done


def restored(sites: Sites) -> Done:
    sites.join()
    sites.fill()
    back_up(sites.near, file := sites.federation.folder / "backup")
    sites.begin()
    failure = restore(sites.near, file)
    return lambda: not failure


TRANSFERS = {
    each.__name__: each
    for each in (
        *(join, join_decided, join_below, rejoin, writes, decided_writes, forwarded_writes, messages, group_messages),
        *(table_snapshot, table_deltas, table_of_failed_hub, security_record, member_list, jobs, backup, restored),
    )
}


def measure(
    name: str,
    folder: Path,
    *,
    mbit_s: float = 2,
    size: int = 3_000_000,
    value_bytes: int = 100_000,
    hubs: int = 1,
    gossip: str = "hybrid",
    engine: str = "quorum",
    breaks: bool = False,
    seed: int = 1,
) -> Cost:
    """Run one transfer, without compression. With `breaks`, the hub's connections are reset on the way."""
    plan = calm(seed, engine, f"hubs:{hubs}", {"hybrid.compression_enabled": False} if gossip == "hybrid" else {})
    rng = Random(seed)
    with formed(replace(plan, strategies=plan.strategies | {"gossip": gossip}), folder) as federation:
        values = [noise(rng, value_bytes) for _ in range(size // value_bytes)]
        sites = Sites(federation, values, mbit_s * MBIT_S, breaks)
        return sites.cost(TRANSFERS[name](sites))
