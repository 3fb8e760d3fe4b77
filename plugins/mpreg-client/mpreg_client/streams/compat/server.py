"""The server of polled streams: runs a handler with `yield` for each caller, and answers the polls."""

from functools import partial
from uuid import uuid4

import anyio
from msgspec import msgpack

from mpreg_client.compat.polling import request_part
from mpreg_client.middleware.chain import MiddlewareChain, handling
from mpreg_client.parts.messages import STOP_S
from mpreg_client.runtime.background import DelayedTask, spawn_detached
from mpreg_client.runtime.handler_call import failure_of, stops_task
from mpreg_client.runtime.nesting import OpenCall, running_call
from mpreg_client.runtime.slots import Slots
from mpreg_client.streams.compat.buffer import ItemBuffer
from mpreg_client.streams.compat.messages import POLL_S, Cancel, Hold, KeepAlive, Poll
from mpreg_client.streams.producer import Producer
from mpreg_client.streams.protocol import STREAM
from mpreg_client.wire.error_details import details_of
from mpreg_client.wire.parts import IDLE_S
from mpreg_core.api.messages import MessagesApi, Request, Response
from mpreg_core.errors import DeclinedError, HandlerError, MpregError, RequestTimeoutError, UnavailableError
from mpreg_core.limits import REQUEST_TIMEOUT_S_MAX

FIRST_ITEM_S = 0.05
"""Time that the opening request waits for an item. An error until then is its own, so circuit breakers see it."""

HOLD_S = REQUEST_TIMEOUT_S_MAX * 0.8
"""A `Hold` returns after this time, and is sent again."""

REMEMBERED_MAX = 256
"""Most ended streams that are kept, for `IDLE_S`: the last poll may be repeated."""


class OpenStream:
    """One run of a handler. `error` is what it has raised."""

    def __init__(self) -> None:
        self.id = uuid4().hex  # a capability: only the caller gets it
        self.buffer = ItemBuffer()
        self.idle = anyio.CancelScope(deadline=anyio.current_time() + IDLE_S)
        self.held, self.over = anyio.Event(), anyio.Event()
        self.error: MpregError | None = None


class PolledStreams:
    """The polled streams of one service at one client or node. `follow` handles the service `parts`."""

    def __init__(
        self, server: MessagesApi, parts: str, producer: Producer, chain: MiddlewareChain, slots: Slots
    ) -> None:
        self.parts = parts
        self._slots = slots
        self._server = server
        self._produce = producer.run
        self._chain = chain
        self._open: dict[str, OpenStream] = {}
        self._ended: dict[str, tuple[OpenStream, DelayedTask]] = {}  # the oldest first

    def __len__(self) -> int:
        return len(self._open)

    async def open(self, request: Request) -> Response:
        """Start the handler, and reply with its first items."""
        if not self._slots.try_acquire():
            raise DeclinedError(f"{self._slots.limit} streams are open at this instance; raise its `concurrency`")
        stream = OpenStream()
        self._open[stream.id] = stream
        spawn_detached(partial(self._run, request, stream))
        try:
            batch = await stream.buffer.take(0, FIRST_ITEM_S)
            if not batch.is_last:
                await stream.held.wait()
        except BaseException:
            stream.buffer.abort(RequestTimeoutError.code, "the caller stopped waiting")
            raise
        if stream.error is not None and batch.is_last and not batch.items:
            raise stream.error
        return Response(msgpack.encode(batch), {STREAM: f"{stream.id} {self.parts}"})

    async def _run(self, request: Request, stream: OpenStream) -> None:
        vars(request)["call"] = OpenCall(stream.buffer.closed.is_set)
        running_call.set(None)  # the stream outlives the call that opened it
        spawn_detached(partial(self._hold, request.path[-1], stream))
        try:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(self._handle, request, stream)
                try:
                    with stream.idle:
                        await stream.buffer.closed.wait()
                finally:
                    stream.buffer.abort(RequestTimeoutError.code, f"the stream's caller was silent for {IDLE_S:g} s")
                tasks.cancel_scope.cancel()
        finally:
            del self._open[stream.id]
            self._slots.release()
            stream.over.set()
        self._ended[stream.id] = stream, DelayedTask(IDLE_S, partial(self._forget, stream.id))
        if len(self._ended) > REMEMBERED_MAX:
            await self._forget(next(iter(self._ended)))

    async def _forget(self, stream_id: str) -> None:
        self._ended.pop(stream_id)[1].cancel()

    async def _handle(self, request: Request, stream: OpenStream) -> None:
        try:
            with handling(self._chain.layers(), request):
                await self._produce(request, stream.buffer.put)
        except BaseException as error:  # user code: the caller gets the error
            if stops_task(error):
                raise
            code, details, message, *_ = failure_of(error, request.service, request.trace)
            stream.error = error if isinstance(error, MpregError) else HandlerError(message)
            stream.buffer.end(code, message, details_of(details).retry_after_ms, details)
        else:
            stream.buffer.end()

    async def _hold(self, node: str, stream: OpenStream) -> None:
        """Keep a `Hold` in flight. If it fails, the caller cannot reach the stream either."""
        try:
            while not stream.over.is_set():
                await request_part(self._server, self.parts, node, Hold(stream.id), REQUEST_TIMEOUT_S_MAX)
        except MpregError as error:
            stream.buffer.abort(UnavailableError.code, f"the instance lost its hub: {error.message}")
        finally:
            stream.held.set()

    async def follow(self, message: Poll | KeepAlive | Cancel | Hold) -> bytes | None:
        """Handle a later request for a stream."""
        stream = self._open.get(message.stream) or self._ended.get(message.stream, (None,))[0]
        if stream is None:
            if isinstance(message, Poll):
                raise UnavailableError("the stream is no longer open at its instance; open another one")
        elif isinstance(message, Hold):
            await _wait_until_over(stream)
        elif isinstance(message, Cancel):
            stream.buffer.abort(UnavailableError.code, "the caller has closed the stream")
        else:
            stream.idle.deadline = anyio.current_time() + IDLE_S
            if isinstance(message, Poll):
                return msgpack.encode(await stream.buffer.take(message.received, POLL_S))
        return None

    async def wait_idle(self) -> None:
        """Wait until no stream is open."""
        while self._open:
            await next(iter(self._open.values())).over.wait()


async def _wait_until_over(stream: OpenStream) -> None:
    """Handle a `Hold`. It is cancelled like any handler when the program stops, and takes the stream with it."""
    stream.held.set()
    try:
        with anyio.move_on_after(HOLD_S):
            await stream.over.wait()
    except anyio.get_cancelled_exc_class():
        stream.buffer.abort(UnavailableError.code, "the instance has stopped, or lost its hub")
        with anyio.move_on_after(STOP_S, shield=True):
            await stream.over.wait()
        raise
