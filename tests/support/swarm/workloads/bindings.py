"""Queues that are bound to topics."""

from collections import Counter
from functools import partial
from random import Random
from typing import Any

import anyio

from swarm.federation import Host
from swarm.workloads.workload import Workload

PATTERNS = {"ledger": ("sales.#", "sales.*.paid"), "receipts": ("sales.*.paid",)}
LATE = "latecomer"
"""Programs bind this queue during the run."""

IDLE_S = 25
"""Longer than two retransmissions to a queue that was full."""


class Bindings(Workload):
    """No acknowledged message misses a bound queue, although no worker runs before the end. No other message is a job.

    Publishers allow a lack of receivers, so a node that has forgotten a binding does not refuse them.
    """

    def prepare(self) -> None:
        self.sent: dict[int, tuple[str, object, dict[str, str]]] = {}
        self.owed: dict[str, set[int]] = {name: set() for name in (*PATTERNS, LATE)}
        self.once: set[int] = set()  # a client may publish again at another hub, but a node does not
        self.is_late_bound = False

    def set_up(self) -> None:
        async def bind(node: Any) -> None:
            for name, patterns in PATTERNS.items():
                for pattern in patterns:
                    await node.queue(name, scope=self.scope).bind(pattern)

        self.federation.call(self.rng.choice(self.federation.entries), bind)

    async def act(self, host: Host, rng: Random) -> None:
        begun_s, choice = self.now_s, rng.random()
        if choice < 0.1:
            await self._publish(host, rng)
        elif choice < 0.15:
            bound = await self.attempt(rng, partial(host.api.queue(LATE, scope=self.scope).bind, "sales.#"))
            self.is_late_bound |= bound.is_done and self.trouble.is_calm_since(begun_s)
        elif choice < 0.2:
            queue = host.api.queue("ledger", scope=self.scope)
            await self.attempt(rng, partial(rng.choice((queue.bind, queue.unbind)), "sales.eu.*"))
        else:
            await self._publish(host, rng, at_least_once=True, allow_no_receivers=True)

    async def _publish(self, host: Host, rng: Random, **how: bool) -> None:
        number, topic = next(self.numbers), rng.choice(("sales.eu.paid", "sales.eu.placed"))
        queues = ["ledger"] + ["receipts"] * topic.endswith("paid") + [LATE] * self.is_late_bound
        headers = {"number": str(number)}
        self.sent[number] = topic, self.identity_of(host), headers
        self.once |= {number} if host in self.federation.hubs else set()
        publish = partial(host.api.publish, topic, number, headers=headers, **how)
        if (await self.attempt(rng, publish)).is_done:
            for name in queues:
                self.owed[name].add(number)

    async def check(self, client: Any) -> None:
        await client.publish("sales.us.paid", -1, at_least_once=True, allow_no_receivers=True)
        async with anyio.create_task_group() as tasks:
            for name in self.owed:
                tasks.start_soon(self._check_queue, client, name)
                tasks.start_soon(self._empty_dead_letters, client, name)

    async def _empty_dead_letters(self, client: Any, name: str) -> None:
        """With a `max_age`, they may be full. Their queue then takes no job."""
        with anyio.move_on_after(IDLE_S):
            async for job in client.queue(f"{name}.dead", scope=self.scope).work():
                await job.ack()

    async def _check_queue(self, client: Any, name: str) -> None:
        got = Counter[int]()
        with anyio.move_on_after(IDLE_S) as idle:
            async for job in client.queue(name, scope=self.scope).work():
                content = job.topic, job.identity, job.headers
                self.require(job.payload == -1 or content == self.sent.get(job.payload), f"{name} has {job.given}")
                self.require(name != "receipts" or job.topic.endswith("paid"), f"{name} has {job.given}")
                got[job.payload] += 1
                await job.ack()
                idle.deadline = anyio.current_time() + IDLE_S
        self.require(got[-1] or (name == LATE and not self.is_late_bound), f"{name} has lost its binding")
        self.require(not (twice := [it for it in self.once if got[it] > 1]), f"{name} has the messages {twice} twice")
        settings, trouble = self.federation.plan.settings, self.trouble
        waited_on_lost_disk = "plugins.options.queues.max_jobs" in settings and trouble.lost_registrations
        if not (trouble.lost_data or waited_on_lost_disk or "plugins.options.queues.max_age" in settings):
            self.require(not (lost := sorted(self.owed[name] - set(got))), f"the messages {lost} have missed {name}")
