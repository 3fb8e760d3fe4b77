"""Barriers."""

from collections import Counter
from dataclasses import dataclass
from functools import partial
from math import inf
from random import Random
from typing import Any

import anyio

from swarm.federation import Host
from swarm.workloads.workload import Workload

STALL_S = 20.0
"""On a calm day, enough parties do not wait together for so long."""

LEASE_S = 15.0
"""The TTL of a party's key."""

RELEASE_S = 10.0
"""On a calm day, a party that has given up counts no longer than this."""


@dataclass(eq=False)
class Party:
    begun_s: float
    ended_s: float = inf


class Barriers(Workload):
    """Nobody passes before enough parties wait. Each party counts for one round, and has its own index in it."""

    def prepare(self) -> None:
        self.size = self.rng.choice((2, 2, 3))
        self.parties: list[Party] = []
        self.passed: Counter[int] = Counter()

    async def act(self, host: Host, rng: Random) -> None:
        self.parties.append(party := Party(self.now_s))
        wait = partial(host.api.barrier("start", self.size, scope=self.scope).wait, rng.choice((0.3, 2, STALL_S + 2)))
        try:
            outcome = await self.attempt(rng, wait)
        finally:
            party.ended_s = self.now_s
        is_calm = self.trouble.is_calm_since(party.begun_s - LEASE_S) and self.federation.plan.sync_s < 0.1
        if outcome.is_done:
            self.passed[outcome.result] += 1
            rounds, arrived = self.passed[outcome.result], len(self.parties)
            self.require(0 <= outcome.result < self.size, f"{host.name} has the index {outcome.result} of {self.size}")
            self.require(rounds * self.size <= arrived, f"{arrived} parties made {rounds} rounds of {self.size}")
            present = sum(it.ended_s > party.begun_s - RELEASE_S for it in self.parties)
            self.require(present >= self.size or not is_calm, f"{host.name} passed with {present} of {self.size}")
        elif is_calm:
            stalled = sum(it.begun_s < self.now_s - STALL_S and it.ended_s >= self.now_s for it in self.parties)
            self.require(stalled < self.size, f"{stalled} parties have waited for {STALL_S:g} s: {outcome.error!r}")

    async def check(self, client: Any) -> None:
        indexes: list[int] = []

        async def pass_twice() -> None:
            for _ in range(2):
                indexes.append(await client.barrier("end", self.size, scope=self.scope).wait())

        with anyio.move_on_after(4 * STALL_S):
            async with anyio.create_task_group() as tasks:
                for _ in range(self.size):
                    tasks.start_soon(pass_twice)
        self.require(sorted(indexes) == sorted([*range(self.size)] * 2), f"two rounds gave the indexes {indexes}")
