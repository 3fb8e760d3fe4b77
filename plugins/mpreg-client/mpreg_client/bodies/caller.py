"""The caller of a streamed body: a payload too large for one request, sent in parts with flow control.

An ordinary request opens the body, and so picks the instance. The parts are idempotent requests to a private service at
that instance. Each is answered when the receiver has room, and a fixed window of them is in flight: that is the
end-to-end flow control. The response to the last part has the handler's result. If that is a body itself, its parts are
fetched in the same way.

One more request, `Stay`, is in flight while the body is open. So every node and client on the route counts the body as
running work: one that drains waits for it, and lets its parts pass.
"""

import random
import time
from collections.abc import AsyncIterator, Iterable
from contextlib import aclosing, asynccontextmanager, suppress
from typing import TypeVar

import anyio
import msgspec
from anyio.abc import TaskGroup

from mpreg_client.bodies.parts import (
    AHEAD,
    STOP_S,
    Ended,
    Fetch,
    Open,
    Opened,
    Part,
    Stay,
    check_body,
    opening,
    pieces,
    unwrapped,
)
from mpreg_client.bodies.replies import ReplyBody
from mpreg_client.runtime.background import run_shielded, spawn_detached
from mpreg_client.traces import current_trace
from mpreg_client.wire.payload import carry
from mpreg_client.wire.reasons import Reason, reason_of
from mpreg_core.api.messages import Body, Json, MessagesApi, Reply
from mpreg_core.backoff import Backoff
from mpreg_core.errors import (
    HandlerError,
    InvalidInputError,
    MpregError,
    NoRouteError,
    NotFoundError,
    OverloadedError,
    UnavailableError,
)

T = TypeVar("T")

RESEND_S = Backoff(0.05, 1.0)
"""Delay before a part is resent after backpressure."""


async def request_body(
    asker: MessagesApi,
    service: str,
    body: AsyncIterator[bytes] | Iterable[bytes] | bytes,
    payload: Body = None,
    *,
    target: str | None = None,
    timeout: float = 60.0,
) -> Reply:
    """Send a request with a body of up to 64 MiB, streamed in parts, to a service of `serving_body`.

    It also raises the errors of `Client.request`.

    :param asker: a client or an embedded node.
    :param service: the name of the service.
    :param body: bytes, or an iterator or async iterator of bytes.
    :param payload: a small payload beside the body, which the handler gets as `Request.payload`.
    :param target: the id of a node or an instance that must serve the request.
    :param timeout: the deadline for the whole exchange, in seconds.
    :returns: the `Reply`.
    :raises InvalidInputError: the service replied with a body; use `reply_body`.

    Example::

        async def size(request: Request, parts: AsyncIterator[bytes]) -> int:
            return sum([len(part) async for part in parts])

        async with serving_body(client, "files.size", size):
            reply = await request_body(client, "files.size", bytes(1_000_000))
            assert reply.payload == 1_000_000
    """
    check_body(body)
    async with _exchange(asker, service, payload, target, timeout) as exchange:
        reply, is_body = await exchange.send(body)
        if is_body:
            message = f"{service} replies with a body in parts: call it with mpreg_client.reply_body"
            raise InvalidInputError(message, definite=False)  # its handler ran
        return reply


@asynccontextmanager
async def reply_body(
    asker: MessagesApi,
    service: str,
    payload: Body = None,
    body: AsyncIterator[bytes] | Iterable[bytes] | bytes = (),
    *,
    target: str | None = None,
    timeout: float = 60.0,
) -> AsyncIterator[ReplyBody]:
    """Send a request to a service of `serving_body`, and stream its reply while the context is open.

    The service sends only a little more than you have read. It raises the errors of `Client.request`, also during
    iteration if the handler fails midway.

    :param asker: a client or an embedded node.
    :param service: the name of the service.
    :param payload: a small payload, which the handler gets as `Request.payload`.
    :param body: a request body, as in `request_body`.
    :param target: the id of a node or an instance that must serve the request.
    :param timeout: the deadline for the whole exchange, including your reading, in seconds.
    :returns: a context manager that yields the `ReplyBody`.

    Example::

        async def echo(request: Request, parts: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
            async def reply() -> AsyncIterator[bytes]:
                yield request.payload.encode()

            return reply()

        async with serving_body(client, "files.echo", echo), reply_body(client, "files.echo", "hello") as body:
            assert b"".join([part async for part in body]) == b"hello"
    """
    check_body(body)
    async with _exchange(asker, service, payload, target, timeout) as exchange:
        reply, is_body = await exchange.send(body)
        yield ReplyBody(reply, exchange.fetch if is_body else None, exchange.tasks)


@asynccontextmanager
async def _exchange(
    asker: MessagesApi, service: str, payload: Body, target: str | None, timeout_s: float
) -> AsyncIterator["Exchange"]:
    """Open a body, and keep it open until the context ends."""
    with unwrapped():
        async with anyio.create_task_group() as tasks:
            exchange = Exchange(asker, timeout_s, tasks)
            await exchange.open(service, payload, target)
            tasks.start_soon(exchange.stay)
            try:
                yield exchange
            finally:
                if not exchange.is_over:
                    await run_shielded(exchange.stop)
            tasks.cancel_scope.cancel()


class Exchange:
    """The caller's side of one request body and its reply body."""

    def __init__(self, asker: MessagesApi, timeout_s: float, tasks: TaskGroup) -> None:
        self.tasks = tasks
        self.is_over = False  # if not, the server must be told to abort
        self._requester = asker
        self._begun = time.monotonic()
        self._timeout_s = timeout_s
        self._body = self._parts = self._server = ""

    async def open(self, service: str, payload: Body, target: str | None) -> None:
        """Find the server. If this is cancelled, a body that is opened within `STOP_S` is stopped."""
        scope, is_over, errors, trace = anyio.CancelScope(), anyio.Event(), list[Exception](), current_trace()

        async def ask() -> None:
            try:
                with scope:
                    await self._open(service, payload, target, trace)
            except Exception as error:
                errors.append(error)
            is_over.set()

        async def abandon() -> None:
            scope.deadline = anyio.current_time() + STOP_S
            await is_over.wait()
            if self._body:
                await self.stop()

        spawn_detached(ask)
        try:
            await is_over.wait()
        except anyio.get_cancelled_exc_class():
            spawn_detached(abandon)
            raise
        if errors:
            raise errors.pop()

    async def _open(self, service: str, payload: Body, target: str | None, trace: str) -> None:
        begin: Json = msgspec.to_builtins(Open(*carry(payload), body_follows=True))
        try:
            answer = await self._requester.request(
                opening(service), begin, target=target, timeout=self._timeout_s, trace=trace
            )
        except (NoRouteError, NotFoundError) as error:
            error.message += f"; {service} may be a service that takes no body: call such a service with `request`"
            raise
        opened = _read(answer, Opened)
        self._body, self._parts, self._server = opened.body, opened.parts, answer.served_by

    async def stay(self) -> None:
        """Keep a `Stay` request in flight until the exchange is over."""
        with suppress(MpregError):  # the requests for parts report the error
            await self._ask(Stay(self._body))

    async def send(self, body: AsyncIterator[bytes] | Iterable[bytes] | bytes) -> tuple[Reply, bool]:
        """Send the whole body. Return the reply, and whether a reply body follows."""
        under_way = anyio.Semaphore(AHEAD)

        async def send_and_release(part: Part) -> None:
            try:
                await self._ask(part)
            finally:
                under_way.release()

        number = 0
        with unwrapped():
            async with anyio.create_task_group() as tasks, aclosing(pieces(body, InvalidInputError)) as parts:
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


async def request_part(asker: MessagesApi, parts: str, node: str, message: msgspec.Struct, timeout_s: float) -> Reply:
    """Send a request to the private service of an open body or stream. After backpressure, it is sent again."""
    sent, pause_s, begun_s = msgspec.to_builtins(message), RESEND_S.first, time.monotonic()
    while True:
        left_s = max(0.001, timeout_s - (time.monotonic() - begun_s))
        try:
            return await asker.request(parts, sent, target=node, timeout=left_s, idempotent=True)
        except MpregError as error:
            if not _is_backpressure(error) or pause_s >= left_s:
                raise
        await anyio.sleep(pause_s * random.uniform(0.5, 1.0))
        pause_s = RESEND_S.after(pause_s)


def _read(reply: Reply, kind: type[T]) -> T:
    try:
        return msgspec.convert(reply.payload, kind)
    except msgspec.ValidationError as error:
        why = f"expected a response from mpreg_client.serving_body, got something else: {error}"
        raise HandlerError(why, where=reply.served_by) from None


def _is_backpressure(error: MpregError) -> bool:
    """True if a part was refused as overloaded on its way, and not by the handler itself."""
    return isinstance(error, OverloadedError | UnavailableError) and (
        error.definite or reason_of(error.message) is Reason.REPLY_DROPPED
    )
