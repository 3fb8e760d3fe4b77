"""The server of streamed bodies: gives a handler the parts of its request, and sends those of its reply."""

from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing, asynccontextmanager, suppress
from functools import partial
from itertools import count
from typing import Any

import anyio
import msgspec

from mpreg_client.bodies.parts import BODY_FOLLOWS, WINDOW_BYTES, BodyHandler, Open, opening, pieces
from mpreg_client.bodies.requests import run_handler
from mpreg_client.middleware.chain import MiddlewareChain, bypass, middleware_of
from mpreg_client.parts.messages import STOP_S
from mpreg_client.parts.server import CallServer, IncomingCall
from mpreg_client.runtime.background import run_shielded
from mpreg_client.runtime.shared_limit import LimitTable
from mpreg_client.runtime.slots import Slots
from mpreg_client.wire.parts import IDLE_S
from mpreg_client.wire.payload import encode_payload
from mpreg_core.api.messages import Body, MessagesApi, Payload, Request
from mpreg_core.errors import (
    HandlerError,
    InvalidInputError,
    PayloadTooLargeError,
    RequestTimeoutError,
    UnavailableError,
)
from mpreg_core.limits import BODIES_OPEN_MAX, BODY_BYTES_MAX, REQUEST_BYTES_MAX


class BodyServer:
    """The bodies of one service at one server. `open` handles the service."""

    def __init__(
        self, service: str, handler: BodyHandler, chain: MiddlewareChain, limit: int, shared: Slots | None
    ) -> None:
        self._handler = handler
        self._bypass = bypass.get()
        self.calls = CallServer(service, self._exchange, chain, limit, shared, is_set=True)

    async def open(self, request: Request) -> Payload:
        """Run the handler."""
        bypass.set(self._bypass)
        try:
            opened = msgspec.convert(request.payload, Open)
        except msgspec.ValidationError as error:
            why = f"{request.service} takes a body in parts: call it with mpreg_client.request_body ({error})"
            raise InvalidInputError(why) from None
        fields: dict[str, Any] = msgspec.structs.asdict(request) | {"payload": opened.whole}
        return await self.calls.open(Request(**fields), request.left_s)

    async def _exchange(self, request: Request, call: IncomingCall) -> Payload:
        upload = Upload(call)
        result = await run_handler(self._handler, request, upload.read())
        upload.check_size()  # the handler may have caught that error
        if not isinstance(result, AsyncIterator):
            await call.send(_encode_reply(result))
            return result
        await _send_body(call, result)
        return None


class Upload:
    """The body of a request, as its parts arrive."""

    def __init__(self, call: IncomingCall) -> None:
        self._call = call
        self._size = 0

    async def read(self) -> AsyncGenerator[bytes]:
        """Yield the parts. Raises `RequestTimeoutError` if the next one does not come, and `PayloadTooLargeError`."""
        for number in count():
            if not await self._call.wait_for_item(WINDOW_BYTES, IDLE_S):
                raise RequestTimeoutError(f"no part {number} of the body came in {IDLE_S:g} s")
            if (part := self._call.take()) is None:
                return
            self._size += len(part)
            self.check_size()
            yield part

    def check_size(self) -> None:
        """Raise `PayloadTooLargeError` if too much has come."""
        if self._size > BODY_BYTES_MAX:
            raise PayloadTooLargeError(f"expected a body of at most {BODY_BYTES_MAX} bytes")


def _encode_reply(result: Body) -> bytes:
    try:
        encoded = encode_payload(result)
    except InvalidInputError as error:
        raise HandlerError(f"the handler's reply: {error.message}") from None
    if len(encoded) > REQUEST_BYTES_MAX:
        raise PayloadTooLargeError(f"expected a reply of at most {REQUEST_BYTES_MAX} bytes, got {len(encoded)}")
    return encoded


async def _send_body(call: IncomingCall, body: AsyncIterator[bytes]) -> None:
    size = 0
    await call.send(BODY_FOLLOWS)
    async with aclosing(pieces(body, HandlerError)) as parts:
        async for part in parts:
            if (size := size + len(part)) > BODY_BYTES_MAX:
                raise PayloadTooLargeError(f"expected a reply of at most {BODY_BYTES_MAX} bytes")
            if not await call.wait_for_credit(IDLE_S):
                raise RequestTimeoutError(f"the caller did not fetch parts of the reply for {IDLE_S:g} s")
            if not await call.send(part):
                return


@asynccontextmanager
async def serving_body(
    server: MessagesApi,
    service: str,
    handler: BodyHandler,
    *,
    concurrency: int | None = None,
    drain_timeout: float = 30.0,
) -> AsyncIterator[None]:
    """Serve a service with streamed bodies of up to 64 MiB while the context is open.

    :param server: a client or an embedded node.
    :param service: the name of the service.
    :param handler: an async function that takes the `Request` and an async iterator over the parts of its body. It
        returns the reply's payload, or an iterator over the parts of a reply body, which is closed if the caller goes
        away. If that is a generator over the request's body, the rest of the body is read into memory first.
    :param concurrency: the most bodies that are open at once. Further ones wait, or go to another instance.
    :param drain_timeout: seconds to wait for open bodies when the context ends. After an exception, it does not wait.
    :returns: a context manager.

    Example::

        async def count_lines(request: Request, parts: AsyncIterator[bytes]) -> int:
            return sum([len(part.splitlines()) async for part in parts])

        async with serving_body(client, "files.lines", count_lines):
            assert (await request_body(client, "files.lines", b"one line")).payload == 1
    """
    limits = server._handlers.limits if hasattr(server, "_handlers") else LimitTable()
    _, shared = limits.split(concurrency)
    limit = concurrency or BODIES_OPEN_MAX
    bodies = BodyServer(service, handler, middleware_of(server), limit, shared)
    offered = (opening(service), service)  # a plain request gets an error that says why
    try:
        await server.serve(bodies.calls.parts, bodies.calls.resume)
        await _offer(server, service, bodies, limit)
        yield
        await _withdraw(server, *offered)
        with anyio.move_on_after(drain_timeout):
            await bodies.calls.wait_idle()
    finally:
        try:
            await run_shielded(partial(_withdraw, server, *offered, bodies.calls.parts))
        finally:
            await bodies.calls.close()


async def _offer(server: MessagesApi, service: str, bodies: BodyServer, limit: int) -> None:
    token = bypass.set(True)  # `CallServer` applies the middleware to the whole call, and not to its first path
    try:
        await server.serve(opening(service), bodies.open, concurrency=limit)
        await server.serve(service, bodies.open)
    finally:
        bypass.reset(token)


async def _withdraw(server: MessagesApi, *services: str) -> None:
    with anyio.move_on_after(STOP_S, shield=True), suppress(UnavailableError, RequestTimeoutError):
        for each in services:
            await server.stop_serving(each)
