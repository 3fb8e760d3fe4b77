"""Streams and bodies, with headers that a middleware adds."""

from collections import Counter
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, contextmanager, suppress
from functools import partial
from operator import countOf
from random import Random
from typing import Any

import anyio

from mpreg_client import DeclinedError, Operation, Request, Response, reply_body, serving_body
from mpreg_client.wire.parts import IDLE_S
from mpreg_core import MpregError, UnavailableError
from swarm.federation import Host
from swarm.slots import gauge
from swarm.workloads.workload import Workload


class Streams(Workload):
    """A stream has all its items in order, or a prefix and an error. Its handler runs once, and ends.

    An idempotent one may run again, but has the items of one run. No instance exceeds its `concurrency`, and the hubs
    free each slot once. A body comes back whole.

    The headers of requests and replies arrive on any route.
    """

    def prepare(self) -> None:
        self.runs: Counter[int] = Counter()
        self.running: dict[tuple[int, int], tuple[Host, int]] = {}
        self.limit = self.rng.choice((None, 1, 3))

    async def run(self, host: Host, rng: Random) -> None:
        @contextmanager
        def sign(operation: Operation) -> Iterator[None]:
            if operation.kind == "request" and operation.name in ("rows", "mirror"):
                operation.headers["number"] = str(operation.payload[0])
            yield

        async def mirror(request: Request) -> Response:
            return Response(None, request.headers)

        async def rows(asked: tuple[int, int, float], request: Request) -> AsyncIterator[tuple[int, int]]:
            number, total, pause_s = asked
            await anyio.sleep(rng.choice((0, 0, 0.2)))
            if rng.random() < 0.1:
                raise DeclinedError
            run = self.runs[number] = self.runs[number] + 1
            self.require(run == 1 or _is_idempotent(number), f"the handler of stream {number} ran twice")
            self.require(request.headers == {"number": str(number)}, f"stream {number} had {request.headers}")
            self.running[number, run] = here = host, host.life
            at_once = countOf(self.running.values(), here)
            self.require(at_once <= (self.limit or at_once), f"{host.name} runs {at_once} streams")
            try:
                for row in range(total):
                    if rng.random() < 0.1 / total:
                        raise UnavailableError("its database is away")
                    yield run, row
                    await anyio.sleep(pause_s)
            finally:
                del self.running[number, run]

        async def copy(request: Request, body: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
            return _slowly([part async for part in body])

        host.api.add_middleware(sign)
        async with AsyncExitStack() as stack:
            if rng.random() < 0.5:
                with suppress(MpregError):
                    await host.api.serve("rows", rows, concurrency=self.limit)
                    await host.api.serve("mirror", mirror)
                    await stack.enter_async_context(serving_body(host.api, "copy", copy, concurrency=self.limit))
            await super().run(host, rng)

    async def act(self, host: Host, rng: Random) -> None:
        number = next(self.numbers)
        total, pause_s = rng.choice([(0, 0), (3, 0.5), (5, 0.01), (2, 2), (600, 0), (12, 1)])
        got: list[list[int]] = []

        async def read() -> None:
            asked = number, total, pause_s
            async with host.api.stream("rows", asked, timeout=5, idempotent=_is_idempotent(number)) as rows:
                async for row in rows:
                    got.append(row)

        async def copy() -> None:
            sent = [rng.randbytes(rng.choice((1, 20_000))) for _ in range(rng.randrange(4))]
            async with reply_body(host.api, "copy", None, _slowly(sent), timeout=10) as parts:
                self.require([part async for part in parts] == sent, f"the body {number} came back changed")

        outcome = await self.attempt(rng, read)
        expected = [[got and got[0][0], row] for row in range(total if outcome.is_done else len(got))]
        is_right = got == expected and not (outcome.is_void and self.runs[number])
        self.require(is_right, f"{host.name} got {got} of the {total} items of stream {number}: {outcome}")
        if rng.random() < 0.3:
            await self.attempt(rng, copy)
            self.check_slots()
        outcome = await self.attempt(rng, partial(host.api.request, "mirror", [number], idempotent=True))
        if outcome.is_done:
            self.require(outcome.result.headers == {"number": str(number)}, f"{host.name} got {outcome.result}")

    async def check(self, client: Any) -> None:
        def running() -> list[tuple[int, int]]:
            return [number for number, (host, life) in self.running.items() if host.life == life]

        await anyio.sleep(IDLE_S + 1 if running() else 0)
        self.require(not running(), f"the handlers of the streams {running()} still run")
        self.check_slots()
        with anyio.move_on_after(IDLE_S + 1):
            while any(hub.look(partial(gauge, service="rows")) for hub in self.federation.hubs if hub.is_running):
                await anyio.sleep(1)
            return
        self.require(False, "a hub counts a stream that no handler runs")


def _is_idempotent(number: int) -> bool:
    return number % 3 == 0


async def _slowly(parts: list[bytes]) -> AsyncIterator[bytes]:
    for part in parts:
        yield part
        await anyio.sleep(0.3)
