"""Liveness of leases in a pool that is slow, but decides.

If some or all disks are slow, a lease is granted and kept whenever a decision takes less than a third of its TTL. With
an import of large values, it is kept in any case: the importer must wait. A job's visibility timeout is a lease, too.
"""

from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from math import inf
from random import Random
from typing import Any

import anyio

from mpreg_core.errors import LeaseLostError, MpregError
from swarm.federation import Federation, Host, Violation

TTLS_S = (5, 5, 15, 40)
BANDWIDTH_BYTES_S = 12_500_000
"""100 Mbit/s from each machine."""

SYNCS_MAX = 16
"""A decision that takes longer than so many syncs excuses no lost lease: the engine does not cope with the disks."""

IMPORTED, VALUE_BYTES = 100, 200_000


@dataclass
class Write:
    """A small write beside the lease. One that has failed never ends."""

    begun_s: float
    ended_s: float = inf


class Holder:
    """A program that holds a lease, and measures how long its pool takes to decide."""

    def __init__(self, federation: Federation, host: Host, verb: str, ttl_s: float) -> None:
        self._federation, self._host, self._verb, self.ttl_s = federation, host, verb, ttl_s
        self._writes: list[Write] = []
        self._scopes: list[anyio.CancelScope] = []
        self.holds, self.loss = False, ""
        self.is_ready = verb != "job"
        self._begin(self._measure)
        self._begin(self._put_job)

    def _begin(self, work: Any) -> None:
        async def run() -> None:
            with anyio.CancelScope() as scope:
                self._scopes.append(scope)
                await work(self._host.api)

        self._host.process.spawn(run)

    def acquire(self) -> None:
        self._begin(self._hold)

    def stop(self) -> None:
        self._host.look(lambda api: [scope.cancel() for scope in self._scopes])

    @property
    def slowest_s(self) -> float:
        """The longest decision so far."""
        return max(min(it.ended_s, self._federation.now_s) - it.begun_s for it in self._writes)

    async def _measure(self, api: Any) -> None:
        federation = self._federation
        while True:
            self._writes.append(write := Write(federation.now_s))
            with suppress(MpregError):
                await api.state.put("slow/small", 1, scope=federation.scope, consistency="linearizable", timeout=60)
                write.ended_s = federation.now_s
            await anyio.sleep(self.ttl_s / 25)

    async def _hold(self, api: Any) -> None:
        try:
            await (self._hold_job if self._verb == "job" else self._hold_lock)(api)
        except MpregError as error:
            self.loss = f"{self._host.name} lost its {self._verb} with a TTL of {self.ttl_s:g} s: {error}"

    async def _hold_lock(self, api: Any) -> None:
        size = (2,) if self._verb == "semaphore" else ()
        async with getattr(api, self._verb)("slow", *size, ttl=self.ttl_s, scope=self._federation.scope):
            self.holds = True
            await anyio.sleep_forever()

    async def _hold_job(self, api: Any) -> None:
        async for job in api.queue("slow", scope=self._federation.scope).work(within=self.ttl_s):
            self.holds = True
            while job.attempt == 1 and job.left_s:
                await anyio.sleep(max(0, job.left_s - 0.7 * self.ttl_s))
                await job.extend()
            raise LeaseLostError(f"its visibility timeout has ended, in attempt {job.attempt}")

    async def _put_job(self, api: Any) -> None:
        while not self.is_ready:
            with suppress(MpregError):
                await api.queue("slow", scope=self._federation.scope).put(1, id="slow")
                self.is_ready = True
            await anyio.sleep(0.5)


def check(federation: Federation, clients: list[Host], rng: Random) -> None:
    """Run one of the two situations. The first of the `clients` may hold the lease, and the second may import."""
    host = rng.choice((clients[0], clients[0], rng.choice(federation.entries)))
    holder = Holder(federation, host, rng.choice(("lock", "lead", "semaphore", "job")), rng.choice(TTLS_S))
    federation.world.run(3)
    federation.wait(lambda: holder.is_ready, 30)
    if rng.random() < 0.5:
        _check_slow_disks(federation, holder, rng)
    else:
        importer = rng.choice((clients[1], host))
        is_eventual = importer in clients and rng.random() < 0.3
        _check_import(federation, holder, importer, "eventual" if is_eventual else "linearizable")
    holder.stop()


def _check_slow_disks(federation: Federation, holder: Holder, rng: Random) -> None:
    ttl_s, sync_s = holder.ttl_s, holder.ttl_s * rng.uniform(0.02, 0.1)
    usual_s = 2 * holder.slowest_s
    holder.acquire()
    if rng.random() < 0.7:  # else the grant is slow, too
        federation.wait(lambda: holder.holds, ttl_s)
    hubs, which = federation.deciders, Random(f"{federation.plan.seed}/slow disks")
    for hub in which.sample(hubs, which.choice((len(hubs), which.randint(1, len(hubs))))):
        hub.machine.sync_s = sync_s
    federation.wait(lambda: holder.holds, 8 * ttl_s)
    federation.wait(lambda: holder.loss, 2 * ttl_s)
    for hub in federation.deciders:
        hub.machine.sync_s = federation.plan.sync_s
    is_excused = ttl_s / 3 <= holder.slowest_s <= usual_s + SYNCS_MAX * sync_s
    if not is_excused and (holder.loss or not holder.holds):
        what = holder.loss or f"a free lease with a TTL of {ttl_s:g} s was not granted"
        raise Violation("leases", f"{what}; syncs took {sync_s:.2f} s, and decisions up to {holder.slowest_s:.2f} s")


def _check_import(federation: Federation, holder: Holder, importer: Host, consistency: str) -> None:
    async def put(key: str) -> None:
        with suppress(MpregError):
            value = "x" * VALUE_BYTES
            await importer.api.state.put(key, value, scope=federation.scope, consistency=consistency, timeout=8)

    holder.ttl_s = max(min(TTLS_S), 8 * holder.slowest_s)  # the pool may be slow without an import
    holder.acquire()
    if not federation.wait(lambda: holder.holds, 8 * holder.ttl_s):
        raise Violation("leases", f"a free lease was not granted: {holder.loss}")
    federation.world.network.faults.bandwidth_bytes_s = BANDWIDTH_BYTES_S
    puts = [importer.process.spawn(partial(put, f"slow/large/{number}")) for number in range(IMPORTED)]
    federation.wait(lambda: holder.loss or all(it.done() for it in puts), 30)
    federation.world.network.faults.bandwidth_bytes_s = 0
    if holder.loss:
        raise Violation("leases", f"during an import of {consistency} writes by {importer.name}, {holder.loss}")
