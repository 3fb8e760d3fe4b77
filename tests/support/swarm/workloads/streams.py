"""Streams, with headers that a middleware adds."""

from collections import Counter
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from random import Random
from typing import Any

import anyio

from mpreg_client import Operation, Request, Response
from mpreg_client.bodies.parts import IDLE_S
from mpreg_core import MpregError
from swarm.federation import Host
from swarm.workloads.workload import Workload


class Streams(Workload):
    """A stream has all its items in order, or a prefix and an error. Its handler runs once, and ends.

    The headers of requests and replies arrive on any route.
    """

    def prepare(self) -> None:
        self.runs: Counter[int] = Counter()
        self.running: dict[int, tuple[Host, int]] = {}

    async def run(self, host: Host, rng: Random) -> None:
        @contextmanager
        def sign(operation: Operation) -> Iterator[None]:
            if operation.kind == "request" and operation.name in ("rows", "mirror"):
                operation.headers["number"] = str(operation.payload[0])
            yield

        async def mirror(request: Request) -> Response:
            return Response(None, request.headers)

        async def rows(asked: tuple[int, int, float], request: Request) -> AsyncIterator[int]:
            number, total, pause_s = asked
            self.runs[number] += 1
            self.require(self.runs[number] == 1, f"the handler of stream {number} ran twice")
            self.require(request.headers == {"number": str(number)}, f"stream {number} had {request.headers}")
            self.running[number] = host, host.life
            try:
                for row in range(total):
                    yield row
                    await anyio.sleep(pause_s)
            finally:
                del self.running[number]

        host.api.add_middleware(sign)
        if rng.random() < 0.5:
            with suppress(MpregError):
                await host.api.serve("rows", rows)
                await host.api.serve("mirror", mirror)
        await super().run(host, rng)

    async def act(self, host: Host, rng: Random) -> None:
        number, (total, pause_s) = next(self.numbers), rng.choice([(0, 0), (3, 0.5), (5, 0.01), (2, 2), (300, 0)])
        got: list[int] = []

        async def read() -> None:
            async with host.api.stream("rows", (number, total, pause_s), timeout=5) as rows:
                async for row in rows:
                    got.append(row)

        outcome = await self.attempt(rng, read)
        is_right = got == [*range(total if outcome.is_done else len(got))] and not (outcome.is_void and got)
        self.require(is_right, f"{host.name} got {got} of the {total} items of stream {number}")
        outcome = await self.attempt(rng, partial(host.api.request, "mirror", [number], idempotent=True))
        if outcome.is_done:
            self.require(outcome.result.headers == {"number": str(number)}, f"{host.name} got {outcome.result}")

    async def check(self, client: Any) -> None:
        def running() -> list[int]:
            return [number for number, (host, life) in self.running.items() if host.life == life]

        await anyio.sleep(IDLE_S + 1 if running() else 0)
        self.require(not running(), f"the handlers of the streams {running()} still run")
