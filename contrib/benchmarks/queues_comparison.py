"""mpreg's queues beside RabbitMQ's quorum queues and NATS JetStream: jobs that three processes keep, in one run.

    python contrib/benchmarks/queues_comparison.py --security tls     # as deployed
    python contrib/benchmarks/queues_comparison.py                    # all rows

Each job of 128 bytes is put, given to a worker and acknowledged. One Python program is producer and worker, and waits
for every answer. It is connected to the leader, if there is one. By the answer, a quorum of three has the job or its
acknowledgement. With mpreg and RabbitMQ, it is on their disks; nats-server syncs its files every two minutes. A run
ends when its last job is done.

AMQP has no answer to an acknowledgement. So RabbitMQ's worker does not wait for one, and its nodes can sync an
acknowledgement together with the next job. Its client is aio-pika, because pika's blocking connection has only one
confirmed job in flight.

Needs `apt-get install nats-server`, rabbitmq-server from conda-forge, and `pip install nats-py aio-pika`.
"""

import argparse
import asyncio
import itertools
import sys
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).parent))

import uvloop
from three_nodes.comparison import SECURITY, add_engines, compare, parser_of
from three_nodes.hubs import Setup
from three_nodes.load import WARM_UP_S, together
from three_nodes.mpreg import Mpreg
from three_nodes.nats_servers import NatsServers
from three_nodes.rabbitmq import RabbitNodes
from three_nodes.trio import START_S, free_ports

JOB = b"v" * 128
SECONDS = 5.0
FETCHED = 256
IN_FLIGHT = (1, 16, 128)

type Step = Callable[[], Awaitable[object]]

_names = (f"bench-{number}" for number in itertools.count())


class MpregQueues(Mpreg):
    """Three global hubs."""

    async def work(self, in_flight: int, seconds: float) -> float:
        """Jobs a second, in a new queue."""
        async with self.client(self.ids[await self.leader()]) as client:
            queue = client.queue(next(_names))
            jobs = queue.work(ahead=FETCHED)

            async def finish() -> None:
                await (await anext(jobs)).ack()

            return await measured(partial(queue.put, JOB), finish, in_flight, seconds)


class JetStream(NatsServers):
    """Three servers, and streams of three replicas."""

    async def start(self) -> None:
        """Connect to each server."""
        ports = free_ports(3)
        routes = [f"nats://127.0.0.1:{port}" for port in ports]
        for each, port in enumerate(ports):
            cluster = {"name": "bench", "routes": routes, **self.listener("127.0.0.1", port)}
            await self.serve({"jetstream": {"store_dir": str(self.folder / f"n{each}")}, "cluster": cluster})
        self._contexts = {f"n{each}": (await self.connect(url)).jetstream() for each, url in enumerate(self.urls)}

    async def work(self, in_flight: int, seconds: float) -> float:
        """Jobs a second, in a new stream."""
        name = next(_names)
        stream = self._contexts[await self._add_stream(name)]
        pull = await stream.pull_subscribe(name, "workers")
        fetched: asyncio.Queue[Any] = asyncio.Queue(FETCHED)

        async def fetch() -> None:
            while True:
                with suppress(TimeoutError):
                    for message in await pull.fetch(FETCHED, timeout=1):
                        await fetched.put(message)

        async def finish() -> None:
            await (await fetched.get()).ack_sync()

        fetching = asyncio.create_task(fetch())
        try:
            return await measured(partial(stream.publish, name, JOB), finish, in_flight, seconds)
        finally:
            fetching.cancel()
            await asyncio.gather(fetching, return_exceptions=True)
            await stream.delete_stream(name)

    async def _add_stream(self, name: str) -> str:
        """Return the name of the stream's leader. It fails until the servers have elected one of themselves."""
        from nats.errors import Error
        from nats.js.api import RetentionPolicy

        async with asyncio.timeout(START_S):
            while True:
                with suppress(Error, TimeoutError):
                    adding = self._contexts["n0"].add_stream(
                        name=name, subjects=[name], num_replicas=3, retention=RetentionPolicy.WORK_QUEUE
                    )
                    if leader := (await asyncio.wait_for(adding, 1)).cluster.leader:
                        return str(leader)
                await asyncio.sleep(0.1)


class QuorumQueues(RabbitNodes):
    """Three nodes, and quorum queues of three replicas. The node that declares a queue leads it."""

    async def work(self, in_flight: int, seconds: float) -> float:
        """Jobs a second, in a new queue."""
        from aio_pika import DeliveryMode, Message

        async with await self.connect(self.ports[0]) as connection:
            producer, worker = await connection.channel(publisher_confirms=True), await connection.channel()
            await worker.set_qos(prefetch_count=FETCHED)
            arguments = {"x-queue-type": "quorum", "x-quorum-initial-group-size": 3}
            queue = await worker.declare_queue(next(_names), durable=True, arguments=arguments)
            for port in self.ports[1:]:  # this fails at a node that has formed a cluster of its own
                async with await self.connect(port) as other:
                    await (await other.channel()).declare_queue(queue.name, passive=True)
            fetched: asyncio.Queue[Any] = asyncio.Queue()
            consumer = await queue.consume(fetched.put)

            async def put() -> None:
                await producer.default_exchange.publish(Message(JOB, delivery_mode=DeliveryMode.PERSISTENT), queue.name)

            async def finish() -> None:
                await (await fetched.get()).ack()

            try:
                return await measured(put, finish, in_flight, seconds)
            finally:
                await queue.cancel(consumer)
                await queue.delete(if_unused=False, if_empty=False)


PEERS = {peer.name: peer for peer in (QuorumQueues, JetStream)}


async def measured(put: Step, finish: Step, in_flight: int, seconds: float) -> float:
    """The rate of jobs that were put, done and acknowledged, after a warm-up."""
    await _rate(put, finish, in_flight, WARM_UP_S)
    return await _rate(put, finish, in_flight, seconds)


async def _rate(put: Step, finish: Step, in_flight: int, seconds: float) -> float:
    begun, counts = time.perf_counter(), {"put": 0, "done": 0}

    async def produce() -> None:
        while time.perf_counter() < begun + seconds:
            await put()
            counts["put"] += 1

    async def work() -> None:
        while True:
            await finish()
            counts["done"] += 1

    workers = asyncio.gather(together(work() for _ in range(in_flight)))
    try:
        await together(produce() for _ in range(in_flight))
        async with asyncio.timeout(START_S):
            while counts["done"] < counts["put"]:
                if (await asyncio.wait([workers], timeout=0.005))[0]:
                    workers.result()
        return counts["done"] / (time.perf_counter() - begun)
    finally:
        workers.cancel()
        await asyncio.gather(workers, return_exceptions=True)


async def measure(in_flight: int, seconds: float, make: MpregQueues | QuorumQueues | JetStream) -> dict[str, float]:
    """One run."""
    return {"jobs a second": await make.work(in_flight, seconds)}


async def compare_all(options: argparse.Namespace) -> None:
    """One table for each kind of security."""
    rows = {f"{count} in flight": partial(measure, count, options.seconds) for count in options.in_flight}
    for security in options.security:
        is_secure = security == "tls"
        peers = [PEERS[name](is_secure=is_secure) for name in options.peers]
        makes = [*peers, *(MpregQueues(Setup(is_secure, engine)) for engine in options.engines)]
        await compare(f"jobs, {SECURITY[security]}", makes, rows, options)


def main() -> None:
    """Parse, measure, print."""
    parser = parser_of(__doc__, (), SECONDS)
    add_engines(parser, IN_FLIGHT)
    parser.add_argument("--peers", nargs="*", choices=PEERS, default=list(PEERS), help="(default: both)")
    uvloop.run(compare_all(parser.parse_args()))


if __name__ == "__main__":
    main()
