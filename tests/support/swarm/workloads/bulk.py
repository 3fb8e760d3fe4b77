"""Frames so large that connections are multiplexed."""

from collections import defaultdict
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, suppress
from functools import partial
from random import Random
from typing import Any
from zlib import crc32

import anyio

from mpreg_client import Request, request_body, serving_body
from mpreg_client.wire.parts import IDLE_S
from mpreg_core import MpregError
from swarm.federation import Host
from swarm.workloads.workload import Workload

SIZES = (8, 3_000, 20_000, 150_000)


class Bulk(Workload):
    """Items, bodies and requests of mixed sizes arrive whole, once and in order. In the end, no subflow stays open."""

    def prepare(self) -> None:
        self.runs: defaultdict[bytes, int] = defaultdict(int)

    async def run(self, host: Host, rng: Random) -> None:
        async def blocks(number: int) -> AsyncIterator[bytes]:
            for block in _blocks(number):
                yield block

        async def checksum(request: Request, body: AsyncIterator[bytes]) -> int:
            return crc32(b"".join([part async for part in body]))

        async def reverse(request: Request) -> bytes:
            self.runs[name := request.payload[:8]] += 1
            self.require(self.runs[name] == 1, f"the request {name.hex()} ran twice")
            return request.payload[::-1]

        async with AsyncExitStack() as stack:
            if rng.random() < 0.4:
                with suppress(MpregError):
                    await host.api.serve("blocks", blocks)
                    await host.api.serve("reverse", reverse)
                    await stack.enter_async_context(serving_body(host.api, "checksum", checksum))
            await super().run(host, rng)

    async def act(self, host: Host, rng: Random) -> None:
        blocks = _blocks(number := next(self.numbers))

        async def read() -> None:
            async with host.api.stream("blocks", number, timeout=10) as stream:
                self.require([it async for it in stream] == blocks, f"the stream {number} came changed")

        async def upload() -> None:
            reply = await request_body(host.api, "checksum", blocks, timeout=10)
            self.require(reply.payload == crc32(b"".join(blocks)), f"the body {number} came changed")

        async def ask(block: bytes) -> None:
            reply = await host.api.request("reverse", block)
            self.require(reply.payload == block[::-1], f"a request of {number} came back changed")

        async with anyio.create_task_group() as tasks:
            for work in rng.choice(([read], [upload], [partial(ask, it) for it in blocks])):
                tasks.start_soon(self.attempt, rng, work)
        await anyio.sleep(rng.uniform(0, 4))

    async def check(self, client: Any) -> None:
        def busy() -> list[str]:
            hubs = (hub for hub in self.federation.hubs if hub.is_running)
            return [hub.name for hub in hubs if hub.look(lambda it: it._driver.transport.stats()["subflows_open"])]

        with anyio.move_on_after(2 * IDLE_S):
            while busy():
                await anyio.sleep(1)
        self.require(not busy(), f"{busy()} keep subflows on quiet links")


def _blocks(number: int) -> list[bytes]:
    rng = Random(number)
    return [rng.randbytes(8) * (rng.choice(SIZES) // 8) for _ in range(rng.randint(1, 10))]
