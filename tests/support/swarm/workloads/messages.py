"""Published messages."""

from collections import Counter
from functools import partial
from random import Random
from typing import Any

import anyio

from mpreg_core import MpregError
from swarm.federation import Host
from swarm.workloads.workload import Workload

KNOWN_S = 5.0
"""Time after which a subscription is known everywhere, if nothing is disturbed."""


def _headers(number: int) -> dict[str, str]:
    return {"number": str(number)} if number % 2 else {}


class Messages(Workload):
    """A plain message arrives at most once. One with `at_least_once` reaches each subscriber that was known and stayed.

    A client that changes hubs is promised only the last seconds. So after a fault, only embedded subscribers count.
    """

    def prepare(self) -> None:
        self.lives: dict[Host, int] = {}
        self.senders: dict[int, object] = {}
        self.got: dict[tuple[Host, int], Counter[int]] = {}
        self.since_s: dict[tuple[Host, int], float] = {}
        self.owed: list[tuple[int, tuple[Host, int]]] = []

    async def run(self, host: Host, rng: Random) -> None:
        self.lives[host] = host.life
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._listen, host, (host, host.life))
            await super().run(host, rng)

    async def _listen(self, host: Host, me: tuple[Host, int]) -> None:
        try:
            async with host.api.subscribe("news.*") as messages:
                got, self.since_s[me] = self.got.setdefault(me, Counter()), self.now_s
                async for message in messages:
                    got[message.payload] += 1
                    self.require(message.identity == self.senders[message.payload], f"{host.name} got {message}")
                    self.require(message.headers == _headers(message.payload), f"{host.name} got {message}")
                    is_once = got[message.payload] == 1 or message.topic == "news.kept"
                    self.require(is_once, f"{host.name} got message {message.payload} twice")
        except MpregError:
            self.since_s.pop(me, None)

    async def act(self, host: Host, rng: Random) -> None:
        number, is_kept, begun_s = next(self.numbers), rng.random() < 0.5, self.now_s
        self.senders[number] = self.identity_of(host)
        is_calm = self.trouble.is_calm_since(begun_s)
        known = [each for each, since_s in self.since_s.items() if since_s + KNOWN_S < begun_s and is_calm]
        publish = partial(
            host.api.publish,
            f"news.{'kept' if is_kept else 'plain'}",
            number,
            at_least_once=is_kept,
            headers=_headers(number),
        )
        if (await self.attempt(rng, publish)).is_done and is_kept:
            self.owed += [(number, each) for each in known]

    async def check(self, client: Any) -> None:
        for number, (host, life) in () if self.trouble.lost_data else self.owed:
            if life == self.lives[host] and (host in self.federation.hubs or self.trouble.is_calm_since(0)):
                self.require(self.got[host, life][number], f"{host.name} never got message {number}")
