"""Work queues with dead letters."""

from functools import partial
from random import Random
from typing import Any

import anyio

from mpreg_client.wire.jobs import Remove, Show
from mpreg_core import InvalidInputError, MpregError
from swarm.chance import log_uniform
from swarm.federation import Host
from swarm.workloads.workload import Outcome, Workload


class Queues(Workload):
    """A job is stored once, and is with one worker at a time. It ends by an `ack`, or as a dead letter.

    Jobs with one key run in the order of their puts.
    """

    queue = "mail"

    def prepare(self) -> None:
        self.puts: dict[int, Outcome] = {}
        self.producers: dict[int, object] = {}
        self.acks: dict[int, list[Outcome]] = {}
        self.leased: dict[int, tuple[str, float]] = {}  # to whom, until when
        self.of_key: dict[str, list[int]] = {"a": [], "b": []}
        self.follows: dict[int, list[int]] = {}  # the jobs of its key that were stored before it
        self.overtaken: dict[int, int] = {}  # by which later job of its key
        self.how = {"within": self.rng.choice((2, 8)), "attempts": self.rng.choice((1, 2, 5))}
        self.how["ahead"] = self.rng.choice((1, 1, 4))
        self.working = self.rng.choice((0.2, 0.5))

    async def act(self, host: Host, rng: Random) -> None:
        queue = host.api.queue(self.queue, scope=self.scope)
        if rng.random() < self.working:
            with anyio.move_on_after(log_uniform(rng, 0.01, 5)):
                await self._work(host, queue, rng)
        else:
            await self._put(host, queue, rng)

    async def _put(self, host: Host, queue: Any, rng: Random) -> None:
        jobs, outcome = [next(self.numbers) for _ in range(rng.choice((1, 1, 3)))], Outcome()
        self.puts |= dict.fromkeys(jobs, outcome)
        self.producers |= dict.fromkeys(jobs, self.identity_of(host))
        if key := rng.choice(("", "", *self.of_key)):
            stored = [job for job in self.of_key[key] if self.puts[job].is_done]
            self.follows |= {job: stored + jobs[:at] for at, job in enumerate(jobs)}
            self.of_key[key] += jobs
        await self.attempt(rng, partial(queue.put, *jobs, key=key), outcome)

    async def _work(self, host: Host, queue: Any, rng: Random) -> None:
        try:
            async with queue.work(**self.how) as jobs:
                async for job in jobs:
                    await self._do(host, job, rng)
        except InvalidInputError:
            raise
        except MpregError:
            pass

    async def _do(self, host: Host, job: Any, rng: Random) -> None:
        number = job.payload
        self._require_intact(job)
        if job.left_s > 0:
            self._require_open(number, host.name)
            self.require(
                number not in self.overtaken, f"job {number} came after {self.overtaken.get(number)} of its key"
            )
            self.overtaken |= dict.fromkeys(self.follows.get(number, ()), number)
            other, until_s = self.leased.get(number, ("", 0))
            self.require(until_s <= self.now_s, f"{host.name} got job {number}, which {other} has until {until_s}")
            self.leased[number] = (host.name, self.now_s + job.left_s)
        mine = self.leased.get(number)
        try:
            await anyio.sleep(log_uniform(rng, 0.001, 1))
            if rng.random() < 0.2 and (await self.attempt(rng, job.extend)).is_done and self.leased.get(number) is mine:
                mine = self.leased[number] = (host.name, self.now_s + job.left_s)
                await anyio.sleep(log_uniform(rng, 0.001, 1))
        finally:
            if self.leased.get(number) is mine:
                self.leased.pop(number, None)
        if (choice := rng.random()) < 0.6:
            self.acks.setdefault(number, []).append(outcome := Outcome())
            await self.attempt(rng, job.ack, outcome)
        elif choice < 0.9:
            await self.attempt(rng, partial(job.nak, rng.choice((0, 1))))

    def _require_intact(self, job: Any) -> None:
        self.require(job.identity == self.producers[job.payload], f"job {job.payload} claims {job.identity}")

    def _require_open(self, number: int, where: str) -> None:
        self.require(not self.puts[number].is_void, f"{where} got job {number} after {self.puts[number].error!r}")
        self.require(
            not any(ack.is_done for ack in self.acks.get(number, ())), f"{where} got job {number} after its ack"
        )

    async def check(self, client: Any) -> None:
        left: list[int] = []
        for name in (self.queue, f"{self.queue}.dead"):
            with anyio.CancelScope() as idle:
                async with client.queue(name, scope=self.scope).work(attempts=100) as jobs:
                    idle.deadline = anyio.current_time() + 20
                    async for job in jobs:
                        self._require_open(job.payload, name)
                        self.require(job.payload not in left, f"job {job.payload} is stored twice")
                        self._require_intact(job)
                        left.append(job.payload)
                        await job.ack()
                        idle.deadline = anyio.current_time() + 20
        if self.trouble.wrong_clocks:  # a delay counts by the clock that was wrong, and so may last for days
            left += await self._delayed()
        lost = [n for n, put in self.puts.items() if put.is_done and n not in left and n not in self.acks]
        expire = "plugins.options.queues.max_age" in self.federation.plan.settings  # dead letters, too
        self.require(not lost or expire, f"the jobs {lost} are lost")

    async def _delayed(self) -> list[int]:
        """A hub lists them, because the auditor is no operator."""
        hub = self.federation.deciders[0]
        shown = hub.process.spawn(partial(hub.api._queue_channel.ask, Show(self.queue, self.scope, 100)))
        while not shown.done():
            await anyio.sleep(0.1)
        return [int(job.payload) for job in shown.result().jobs if job.state == "delayed"]


class OperatedQueues(Queues):
    """The same for jobs with ids, delays and headers, while operators show, requeue and purge them, and workers stop.

    A job keeps its headers, only a dead letter has a failure, and a purge deletes no other job than the one it names.
    """

    queue = "orders"

    async def act(self, host: Host, rng: Random) -> None:
        if not self.puts or self.identity_of(host) is not None or rng.random() < 0.7:
            await super().act(host, rng)
            return
        channel, dead, number = host.api._queue_channel, f"{self.queue}.dead", rng.choice(list(self.puts))
        if (choice := rng.random()) < 0.5:
            await self.attempt(rng, partial(channel.remove, Remove(dead, self.scope, requeues=True)))
        elif choice < 0.7:
            self.acks.setdefault(number, [])  # it may be gone
            purge = Remove(rng.choice((self.queue, dead)), self.scope, id=str(number))
            await self.attempt(rng, partial(channel.remove, purge))
        elif (shown := await self.attempt(rng, partial(channel.ask, Show(dead, self.scope, 20)))).is_done:
            for job in shown.result.jobs:
                self.require(job.reason and job.id.encode() == job.payload, f"a dead letter is shown as {job}")

    async def _put(self, host: Host, queue: Any, rng: Random) -> None:
        number = next(self.numbers)
        self.puts[number], self.producers[number] = Outcome(), self.identity_of(host)
        put = partial(queue.put, number, id=str(number), delay=rng.choice((0, 0, 3)), headers={"number": str(number)})
        if not (await self.attempt(rng, put, self.puts[number])).is_void and rng.random() < 0.3:
            await self.attempt(rng, put)

    async def _do(self, host: Host, job: Any, rng: Random) -> None:
        if rng.random() < 0.1:
            for jobs in list(host.api._queue_channel._sources):
                if jobs._take is job._take:
                    jobs.stop()
        await super()._do(host, job, rng)

    def _require_intact(self, job: Any) -> None:
        super()._require_intact(job)
        self.require(job.headers == {"number": str(job.payload)}, f"job {job.payload} has the headers {job.headers}")
        is_dead = job._take.queue != self.queue
        self.require(is_dead == (job.failure is not None), f"job {job.payload} in {job._take.queue}: {job.failure}")
