"""The caller of a stream: opens it, polls for its items, and cancels it if the program leaves early."""

from collections import deque
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Generic, Self

import anyio
import msgspec
from msgspec import Struct, msgpack

from mpreg_client.bodies.caller import request_part
from mpreg_client.bodies.parts import IDLE_S, STOP_S
from mpreg_client.middleware import MiddlewareChain, OpenOperation, bypass
from mpreg_client.runtime.background import DelayedTask, run_shielded, spawn_detached
from mpreg_client.streams.protocol import POLL_S, STREAM, Batch, Cancel, KeepAlive, Poll
from mpreg_client.typed import read_reply
from mpreg_client.wire.outcomes import error_of
from mpreg_client.wire.payload import decode_payload
from mpreg_core.api.headers import check_headers
from mpreg_core.api.messages import MessagesApi, Payload, Reply, RequestOptions, T
from mpreg_core.api.state import ANYTHING
from mpreg_core.errors import HandlerError, InvalidInputError, MpregError, RequestTimeoutError
from mpreg_core.limits import REQUEST_TIMEOUT_S_MAX


class StreamCall(Struct, frozen=True):
    """The arguments of `Federation.stream`. `routing` has those that choose the instance."""

    service: str
    payload: Payload
    kind: Any
    timeout_s: float | None
    headers: Mapping[str, str] | None
    routing: RequestOptions


class Stream(Generic[T]):
    """The items of a handler with `yield`, from `Federation.stream`: an async iterator, and a context manager.

    The handler is cancelled when an `async with` around the stream ends, or when the stream is no longer referenced.

    Example::

        async def count(up_to: int) -> AsyncIterator[int]:
            for number in range(up_to):
                yield number

        await client.serve("numbers", count)
        async with client.stream("numbers", 1_000_000, item=int) as numbers:
            assert await anext(numbers) == 0
    """

    def __init__(self, caller: MessagesApi, chain: MiddlewareChain, call: StreamCall) -> None:
        self._caller, self._chain, self._call = caller, chain, call
        self._operation: OpenOperation | None = None
        self._remote: _Remote | None = None  # while the handler may have more
        self._items: deque[bytes] = deque()
        self._error: MpregError | None = None  # it follows the items
        self._received, self._where = 0, ""
        self._lock = anyio.Lock(fast_acquire=True)

    async def __aenter__(self) -> Self:
        async with self._lock:
            await self._open()
        return self

    async def __aexit__(self, *error: object) -> None:
        remote, self._remote = self._remote, None
        try:
            if remote is not None:
                await run_shielded(remote.cancel)
        finally:
            self._close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        async with self._lock:
            await self._open()
            try:
                if not self._items:
                    await self._poll()
                if self._items:
                    item: Any = decode_payload(self._items.popleft())
                    call = self._call
                    typed: T = item if call.kind is ANYTHING else read_reply(call.service, item, call.kind, self._where)
                    return typed
                if self._error is not None:
                    raise self._error
            except MpregError as error:
                self._close(error)
                raise
        self._close()
        raise StopAsyncIteration

    def _close(self, error: BaseException | None = None) -> None:
        remote, self._remote, self._error = self._remote, None, None
        self._items.clear()
        if remote is not None:
            remote.is_open = False
            spawn_detached(remote.cancel)
        if self._operation is not None:
            self._operation.end(error)

    __del__ = _close

    async def _open(self) -> None:
        if self._operation is not None:
            return
        call = self._call
        self._operation = opened = OpenOperation(
            self._chain.sending("request", call.service, call.payload, call.headers)
        )
        operation, token = opened.operation, bypass.set(True)  # the middleware wraps the whole stream
        try:
            how: RequestOptions = {
                **call.routing,
                "headers": {**check_headers(operation.headers if operation else call.headers), STREAM: "1"},
                "trace": operation.trace if operation else "",
                "timeout": min(call.timeout_s or REQUEST_TIMEOUT_S_MAX, REQUEST_TIMEOUT_S_MAX),
            }
            reply = await self._caller.request(call.service, call.payload, **how)
            if STREAM not in reply.headers:
                message = f"{call.service} has replied with one payload: call it with `request`, or let it `yield`"
                raise InvalidInputError(message, where=reply.served_by, definite=False)
            stream_id, _, parts = reply.headers[STREAM].partition(" ")
            self._where = reply.served_by
            self._remote = _Remote(stream_id, partial(request_part, self._caller, parts, reply.served_by))
            self._add(reply)
        except BaseException as error:
            self._close(error)
            self._operation = None  # else the next iteration would end as if there were no items
            raise
        finally:
            bypass.reset(token)

    async def _poll(self) -> None:
        """Wait for items, or for the end."""
        call = self._call
        with anyio.move_on_after(call.timeout_s):
            while not self._items and self._remote is not None:
                try:
                    self._add(await self._remote.request(Poll(self._remote.id, self._received), 2 * POLL_S))
                except MpregError as error:
                    message = f"the stream of {call.service} broke after {self._received} items: {error.message}"
                    raise error_of(error.code, message, error.where, delivered=True) from None
            return
        message = f"{call.service} sent no item in {call.timeout_s:g} s; raise `timeout`, or set it to None"
        raise RequestTimeoutError(message, where=self._where, definite=False)

    def _add(self, reply: Reply) -> None:
        if self._remote is None:  # another task has closed the stream
            return
        try:
            batch = msgpack.decode(reply.payload, type=Batch)
        except (msgspec.DecodeError, TypeError, UnicodeDecodeError) as error:
            raise HandlerError(f"expected items of a stream, got something else: {error}", where=self._where) from None
        self._items += batch.items
        self._received += len(batch.items)
        if batch.is_last:
            self._remote.keepalive.cancel()
            self._remote = None
        if batch.code:
            wait_ms = batch.retry_after_ms
            self._error = error_of(batch.code, batch.message, self._where, delivered=True, retry_after_ms=wait_ms)


class _Remote:
    """The stream at its server. This does not refer to the `Stream`, so that one which is dropped gets collected."""

    def __init__(self, stream_id: str, request: Callable[[Struct, float], Awaitable[Reply]]) -> None:
        self.id, self.request, self.is_open = stream_id, request, True
        self.keepalive = DelayedTask(POLL_S, self._keep_alive)

    async def _keep_alive(self) -> None:
        while self.is_open:  # an error ends this too, and the next poll reports it
            await self.request(KeepAlive(self.id), IDLE_S - POLL_S)
            await anyio.sleep(POLL_S)

    async def cancel(self) -> None:
        self.keepalive.cancel()
        with anyio.move_on_after(STOP_S, shield=True), suppress(MpregError):
            await self.request(Cancel(self.id), STOP_S)
