"""The caller of a polled body.

An ordinary request opens the body, and so picks the instance. The parts are idempotent requests to a private service at
that instance. Each is answered when the receiver has room, and a fixed window of them is in flight: that is the
end-to-end flow control. The response to the last part has the handler's result. If that is a body itself, its parts are
fetched in the same way.

One more request, `Stay`, is in flight while the body is open. So every node and client on the route counts the body as
running work: one that drains waits for it, and lets its parts pass.
"""

import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

import anyio
import msgspec

from mpreg_client.bodies.compat.messages import AHEAD, Ended, Fetch, Opened, Part, Stay
from mpreg_client.bodies.replies import ReplyBody
from mpreg_client.compat.polling import request_part
from mpreg_client.parts.messages import STOP_S
from mpreg_client.runtime.background import run_shielded, unwrapped
from mpreg_core.api.messages import MessagesApi, Reply
from mpreg_core.errors import (
    HandlerError,
    MpregError,
)


@asynccontextmanager
async def polled_exchange(
    asker: MessagesApi, opened: Reply, body: AsyncIterator[bytes], begun_s: float, timeout_s: float
) -> AsyncIterator[ReplyBody]:
    """Send the body of a request whose opening has had a reply, and keep it open until the context ends."""
    with unwrapped():
        async with anyio.create_task_group() as tasks:
            exchange = Exchange(asker, opened, begun_s, timeout_s)
            tasks.start_soon(exchange.stay)
            try:
                reply, is_body = await exchange.send(body)
                yield ReplyBody(reply, exchange.fetch if is_body else None, tasks)
            finally:
                if not exchange.is_over:
                    await run_shielded(exchange.stop)
            tasks.cancel_scope.cancel()


class Exchange:
    """The caller's side of one request body and its reply body."""

    def __init__(self, asker: MessagesApi, reply: Reply, begun_s: float, timeout_s: float) -> None:
        opened = _read(reply, Opened)
        self.is_over = False  # if not, the server must be told to abort
        self._requester = asker
        self._begun = begun_s
        self._timeout_s = timeout_s
        self._body, self._parts, self._server = opened.body, opened.parts, reply.served_by

    async def stay(self) -> None:
        """Keep a `Stay` request in flight until the exchange is over."""
        with suppress(MpregError):  # the requests for parts report the error
            await self._ask(Stay(self._body))

    async def send(self, parts: AsyncIterator[bytes]) -> tuple[Reply, bool]:
        """Send the whole body. Return the reply, and whether a reply body follows."""
        under_way = anyio.Semaphore(AHEAD)

        async def send_and_release(part: Part) -> None:
            try:
                await self._ask(part)
            finally:
                under_way.release()

        number = 0
        with unwrapped():
            async with anyio.create_task_group() as tasks:
                async for data in parts:
                    await under_way.acquire()
                    tasks.start_soon(send_and_release, Part(self._body, number, data))
                    number += 1
        reply = await self._ask(Part(self._body, number, last=True))
        ended = _read(reply, Ended)
        self.is_over = not ended.body_follows
        seconds = round(time.monotonic() - self._begun, 6)
        return Reply(ended.whole, reply.served_by, reply.path, seconds, reply.instance), ended.body_follows

    async def fetch(self, number: int) -> Part:
        """Fetch one part of the reply body."""
        part = _read(await self._ask(Fetch(self._body, number)), Part)
        self.is_over = self.is_over or part.last
        return part

    async def stop(self) -> None:
        """Tell the server to abort the exchange."""
        with anyio.move_on_after(STOP_S, shield=True), suppress(MpregError):
            await self._ask(Fetch(self._body, 0, stop=True))

    async def _ask(self, message: Part | Fetch | Stay) -> Reply:
        left_s = self._begun + self._timeout_s - time.monotonic()
        try:
            return await request_part(self._requester, self._parts, self._server, message, left_s)
        except MpregError as error:
            self.is_over = True
            error.definite = False  # the handler started with the first part
            raise


def _read[T](reply: Reply, kind: type[T]) -> T:
    try:
        return msgspec.convert(reply.payload, kind)
    except msgspec.ValidationError as error:
        why = f"expected a response from mpreg_client.serving_body, got something else: {error}"
        raise HandlerError(why, where=reply.served_by) from None
