"""Polled reply bodies: produced in parts, no faster than the caller reads them.

The caller fetches each part by its number, a window of them at once, and moves the window when it has the first. So the
server keeps only a window of parts, and a part may be fetched twice.
"""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import aclosing

import anyio
from anyio.abc import TaskGroup

from mpreg_client.bodies.compat.messages import AHEAD, Part
from mpreg_client.bodies.parts import pieces
from mpreg_client.wire.parts import IDLE_S
from mpreg_core.errors import HandlerError, InvalidInputError, MpregError, PayloadTooLargeError, RequestTimeoutError
from mpreg_core.limits import BODY_BYTES_MAX


class Outgoing:
    """The server's side of a reply body: the parts that may still be fetched, by number."""

    def __init__(self) -> None:
        self._parts: dict[int, Part] = {}
        self._made = 0
        self._wanted = -1
        self._changed = anyio.Event()
        self._error: MpregError | None = None

    async def fill(self, name: str, body: AsyncIterator[bytes]) -> None:
        """Produce parts on demand, until the caller has requested the last one.

        Raises `PayloadTooLargeError`, `HandlerError` for a part that is not in bytes, and `RequestTimeoutError` if none
        is asked for.
        """
        size = 0
        async with aclosing(pieces(body, HandlerError)) as parts:
            async for data in parts:
                size += len(data)
                if size > BODY_BYTES_MAX:
                    raise PayloadTooLargeError(f"expected a reply of at most {BODY_BYTES_MAX} bytes")
                await self._wait_for_demand(AHEAD)
                self._put(Part(name, self._made, data))
        self._put(Part(name, self._made, last=True))
        await self._wait_for_demand(1)

    async def give(self, number: int) -> Part:
        """Wait for a part, and return it. A number past the end returns the last part.

        A caller that has part N asks for parts up to N + `AHEAD`. Raises `InvalidInputError` for any other number.
        """
        first, last_made = max(0, self._wanted - AHEAD + 1), self._made - 1
        if not first <= number <= last_made + AHEAD:
            raise InvalidInputError(f"expected the number of a part from {first} to {last_made + AHEAD}, got {number}")
        self._wanted = max(self._wanted, number)
        for gone in [each for each in self._parts if each <= self._wanted - AHEAD]:
            if not self._parts[gone].last:
                del self._parts[gone]
        self._wake()
        while number not in self._parts:
            if self._error is not None:
                raise self._error
            last = self._parts.get(self._made - 1)
            if last is not None and last.last and number >= last.number:
                return last
            await self._changed.wait()
        return self._parts[number]

    def fail(self, error: MpregError) -> None:
        """Abort the reply with an error."""
        self._error = error
        self._wake()

    async def _wait_for_demand(self, ahead: int) -> None:
        """Wait until the producer is at most `ahead` parts beyond the last requested one."""
        while self._made > self._wanted + ahead:
            with anyio.move_on_after(IDLE_S) as scope:
                await self._changed.wait()
            if scope.cancelled_caught:
                raise RequestTimeoutError(
                    f"the caller did not fetch part {self._wanted + 1} of the reply within {IDLE_S:g} s"
                )

    def _put(self, part: Part) -> None:
        self._parts[part.number] = part
        self._made += 1
        self._wake()

    def _wake(self) -> None:
        changed, self._changed = self._changed, anyio.Event()
        changed.set()


class Fetcher:
    """The caller's side of a reply body."""

    def __init__(self, fetch: Callable[[int], Awaitable[Part]], tasks: TaskGroup) -> None:
        self._fetch = fetch
        self._tasks = tasks
        self._received: dict[int, Part] = {}
        self._asked = self._next = 0
        self._changed = anyio.Event()
        self._error: MpregError | None = None

    async def receive(self) -> bytes | None:
        """Return the next part, or None at the end. Raises the error that the reply ended with."""
        while self._asked < self._next + AHEAD:
            self._tasks.start_soon(self._ask, self._asked)
            self._asked += 1
        while self._next not in self._received:
            if self._error is not None:
                raise self._error
            self._changed = anyio.Event()
            await self._changed.wait()
        part = self._received.pop(self._next)
        self._next += 1
        return None if part.last else part.data

    async def _ask(self, number: int) -> None:
        try:
            self._received[number] = await self._fetch(number)
        except MpregError as error:
            self._error = error
        self._changed.set()
