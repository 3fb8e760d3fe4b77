"""The caller of a streamed body: a payload too large for one request, sent in parts with flow control."""

import time
from collections.abc import AsyncIterator, Iterable, Iterator
from contextlib import aclosing, asynccontextmanager, contextmanager, nullcontext

import anyio
import msgspec

from mpreg_client.bodies.parts import BODY_FOLLOWS, WINDOW_BYTES, Open, check_body, opening, pieces
from mpreg_client.bodies.replies import ReplyBody
from mpreg_client.middleware.chain import middleware_of
from mpreg_client.parts.caller import OutgoingCall
from mpreg_client.parts.messages import End
from mpreg_client.runtime.call_path import Opening
from mpreg_client.wire.arguments import check_timeout
from mpreg_client.wire.payload import carry, decode_payload
from mpreg_core.api.messages import Body, Json, MessagesApi, Reply
from mpreg_core.errors import (
    HandlerError,
    InvalidInputError,
    MpregError,
    NoRouteError,
    NotFoundError,
    RequestTimeoutError,
)


async def request_body(
    asker: MessagesApi,
    service: str,
    body: AsyncIterator[bytes] | Iterable[bytes] | bytes,
    payload: Body = None,
    *,
    target: str | None = None,
    timeout: float = 60.0,
    priority: int | None = None,
    wait_for_ready: bool = False,
) -> Reply:
    """Send a request with a body of up to 64 MiB, streamed in parts, to a service of `serving_body`.

    It also raises the errors of `Client.request`.

    :param asker: a client or an embedded node.
    :param service: the name of the service.
    :param body: bytes, or an iterator or async iterator of bytes.
    :param payload: a small payload beside the body, which the handler gets as `Request.payload`.
    :param target: the id of a node or an instance that must serve the request.
    :param timeout: the deadline for the whole exchange, in seconds.
    :param priority: as in `Client.request`.
    :param wait_for_ready: as in `Client.request`.
    :returns: the `Reply`.
    :raises InvalidInputError: the service replied with a body; use `reply_body`.

    Example::

        async def size(request: Request, parts: AsyncIterator[bytes]) -> int:
            return sum([len(part) async for part in parts])

        async with serving_body(client, "files.size", size):
            reply = await request_body(client, "files.size", bytes(1_000_000))
            assert reply.payload == 1_000_000
    """
    async with reply_body(
        asker, service, payload, body, target=target, timeout=timeout, priority=priority, wait_for_ready=wait_for_ready
    ) as answer:
        if not answer.ended:
            message = f"{service} replies with a body in parts: call it with mpreg_client.reply_body"
            raise InvalidInputError(message, definite=False)  # its handler ran
        return answer.reply


@asynccontextmanager
async def reply_body(
    asker: MessagesApi,
    service: str,
    payload: Body = None,
    body: AsyncIterator[bytes] | Iterable[bytes] | bytes = (),
    *,
    target: str | None = None,
    timeout: float = 60.0,
    priority: int | None = None,
    wait_for_ready: bool = False,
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
    :param priority: as in `Client.request`.
    :param wait_for_ready: as in `Client.request`.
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
    check_timeout(timeout)
    begin: Json = msgspec.to_builtins(Open(True, *carry(payload)))
    wrapper = middleware_of(asker).opening(service, payload, None)
    operation = wrapper.operation
    headers, trace = (operation.headers, operation.trace) if operation else (None, "")
    request = Opening(
        opening(service),
        begin,
        timeout,
        WINDOW_BYTES,
        target,
        headers=headers,
        trace=trace,
        priority=priority,
        wait_for_ready=wait_for_ready,
    )
    try:
        exchange = Exchange(OutgoingCall(asker, request), service, timeout)
        async with aclosing(pieces(body, InvalidInputError)) as parts, aclosing(exchange):
            await exchange.open()
            answer = await exchange.send(parts)
            if operation is not None:
                operation.result = answer.reply
            yield answer
    except (MpregError, anyio.get_cancelled_exc_class()) as error:
        wrapper.end(error)
        raise
    finally:
        wrapper.end()


class Exchange:
    """The caller's side of one request body and its reply."""

    def __init__(self, call: OutgoingCall, service: str, timeout_s: float) -> None:
        self._call, self._service, self._timeout_s = call, service, timeout_s
        self._begun_s = time.monotonic()

    async def open(self) -> None:
        """Wait until a handler reads the body, or has answered."""
        call = self._call
        try:
            await call.open()
        except (NoRouteError, NotFoundError) as error:
            if error.definite:
                advice = "may be a service that takes no body: call such a service with `request`"
                error.message += f"; {self._service} {advice}"
            raise
        await self._wait_for_credit()
        if call.reply is not None:
            message = "expected a response from mpreg_client.serving_body, got the reply of a plain handler"
            raise HandlerError(message, where=call.reply.served_by)

    async def send(self, parts: AsyncIterator[bytes]) -> ReplyBody:
        """Send the body, and return the reply. The parts after an early reply are read and dropped."""
        call = self._call
        async for part in parts:
            if await self._wait_for_credit():
                await call.send(part)
            else:
                await anyio.lowlevel.checkpoint()
        await anyio.lowlevel.checkpoint_if_cancelled()
        call.end(End())
        if (head := await self.receive()) is None or (it := call.address) is None:
            raise HandlerError("expected a response from mpreg_client.serving_body, got none", where=call.where)
        took_s, is_body = round(time.monotonic() - self._begun_s, 6), head == BODY_FOLLOWS
        reply = Reply(None if is_body else decode_payload(head), it.path[-1], it.path, took_s, it.instance)
        if not is_body:
            await self.receive()  # the outcome
        return ReplyBody(reply, self.receive if is_body else None)

    async def receive(self) -> bytes | None:
        """Return the next item of the reply, or None at its end."""
        with nullcontext() if self._call.is_over else self._in_time():
            item = await self._call.receive()
        if item is None and self._call.ending is None:
            raise InvalidInputError("the reply was cancelled: read it within the `async with`", definite=False)
        return item

    async def aclose(self) -> None:
        """Cancel the handler, unless it has ended."""
        self._call.close(End())
        await self._call.wait_closed()

    async def _wait_for_credit(self) -> bool:
        """Return False if the handler reads no more. Raises its error."""
        call = self._call
        with self._in_time():
            while not (call.is_over or call.channel.receiver.received):
                if call.may_send() and not call.is_closed:
                    return True
                await call.changed()
        if call.error is not None and not call.channel.receiver.received:
            raise call.error
        return False

    @contextmanager
    def _in_time(self) -> Iterator[None]:
        """Raise `RequestTimeoutError` at the deadline. It counts against the instance if the caller was waiting."""
        message = f"the exchange with {self._service!r} did not end in {self._timeout_s:g} s; raise `timeout`"
        if (left_s := self._begun_s + self._timeout_s - time.monotonic()) > 0:
            with anyio.move_on_after(left_s):
                yield
                return
            self._call.close(End(RequestTimeoutError.code, message))
        raise RequestTimeoutError(message, where=self._call.where, definite=False)
