"""Queue groups whose members stall, fail and leave."""

from contextlib import suppress
from functools import partial
from random import Random
from typing import Any

import anyio

from mpreg_core import MpregError
from swarm.chance import log_uniform
from swarm.federation import Host
from swarm.workloads.workload import Workload

TOPIC, GROUP = "parcels.new", "packers"

IDLE_S = 80
"""Longer than a stalled member keeps its messages, with the next retransmission."""


class Groups(Workload):
    """A member reads each acknowledged message, whatever becomes of the members that had it before."""

    def prepare(self) -> None:
        self.owed: set[int] = set()
        self.read: set[int] = set()

    async def run(self, host: Host, rng: Random) -> None:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._take_turns, host, Random(rng.random()))
            await super().run(host, rng)
            tasks.cancel_scope.cancel()

    async def _take_turns(self, host: Host, rng: Random) -> None:
        """Be a member again and again: a quick one, or one that stalls after a few messages until it leaves."""
        while True:
            reads = rng.choice((0, 1, 3, 1000))
            with suppress(MpregError), anyio.move_on_after(log_uniform(rng, 1, 100)):
                async with host.api.subscribe("parcels.*", queue=GROUP) as messages:
                    for _ in range(reads):
                        self.read.add((await anext(messages)).payload)
                    await anyio.sleep_forever()
            await anyio.sleep(log_uniform(rng, 0.1, 5))

    async def act(self, host: Host, rng: Random) -> None:
        number = next(self.numbers)
        if (await self.attempt(rng, partial(host.api.publish, TOPIC, number, at_least_once=True))).is_done:
            self.owed.add(number)

    async def check(self, client: Any) -> None:
        with anyio.move_on_after(IDLE_S):
            async with client.subscribe("parcels.*", queue=GROUP) as messages:
                while not self.owed <= self.read:
                    self.read.add((await anext(messages)).payload)
        if not (self.trouble.lost_data or self.trouble.lost_registrations):  # no backup has messages
            self.require(not (lost := sorted(self.owed - self.read)), f"no member has read the messages {lost}")
