"""The instance's end of calls with parts. A handler runs in a task of its own, so it outlasts the path of its call."""

import time
from collections.abc import Awaitable, Callable
from functools import partial
from uuid import uuid4

import anyio
import msgspec
from msgspec import msgpack, structs

from mpreg_client.middleware.chain import MiddlewareChain, handling
from mpreg_client.parts.channel import Channel
from mpreg_client.parts.duplex import Duplex
from mpreg_client.parts.messages import LAST_SEGMENT, STOP_S, Address, End, Resume, parts_of, segment_of
from mpreg_client.runtime.background import DelayedTask, run_contained, spawn_detached
from mpreg_client.runtime.call_path import ServedPath
from mpreg_client.runtime.calls import TASK_ENDED
from mpreg_client.runtime.handler_call import failure_of, stops_task
from mpreg_client.runtime.nesting import OpenCall, running_call, running_calls, without_deadline
from mpreg_client.runtime.silence import Silence
from mpreg_client.runtime.slots import Slots
from mpreg_client.values.typed import RefusedPayloadError
from mpreg_client.wire.error_details import details_of
from mpreg_client.wire.parts import GO_AWAY, IDLE_S, INTERRUPTED, service_of
from mpreg_core.api.messages import Payload, Request, Response
from mpreg_core.errors import (
    ConflictError,
    DeclinedError,
    InvalidInputError,
    MpregError,
    UnavailableError,
)
from mpreg_core.limits import STREAMS_OPEN_MAX

ACCEPT_S = 0.05
"""A call is accepted with its first item, or after this time. A quick one thus needs only one part."""

AFTER_CANCEL_S, AFTER_HUB_S = 0.75, 10.0
"""Time for the caller to resume after its own connection has ended, and after that of the instance has."""

CLEANUP_S = 0.1
"""Time for a cancelled handler to end before its call does."""

ENDED_BYTES_MAX, ENDED_OVERHEAD_BYTES, ITEM_OVERHEAD_BYTES = 8 * 1024 * 1024, 4_096, 64
"""Ended calls are kept for `IDLE_S` within this bound: their last parts may have been lost."""

STOPPED = End(UnavailableError.code, "the instance has stopped")
ABANDONED = End(UnavailableError.code, "the instance has lost its caller")

type CallHandler = Callable[[Request, IncomingCall], Awaitable[Payload]]
"""Sends and receives the items of a call. Middleware sees what it returns."""


def _served_path() -> ServedPath:
    """Return the path of the request that the current handler runs for. Raises `RefusedPayloadError` if it has none."""
    call = running_call.get()
    if call is None or call.path is None:
        raise RefusedPayloadError(
            "expected a call that takes parts, got a plain request: streams and bodies cannot be polled, so call with "
            "a client or a node itself, and without MPREG_COMPAT=polled-streams"
        )
    return call.path


class IncomingCall(Duplex):
    """One run of a handler. `error` is what it has raised. `attempt` is that of the last `Resume`."""

    def __init__(self, credit: int) -> None:
        super().__init__(Channel(uuid4().hex, 0, credit, time.monotonic()))
        self.scope = anyio.CancelScope()
        self.error: MpregError | None = None
        self.is_running = self.has_slot = True
        self.attempt = 0

    @property
    def is_committed(self) -> bool:
        """True once no other instance can take the call."""
        return bool(self.channel.sender.spent or self.channel.receiver.granted or self.attempt)

    async def wait_for_item(self, window: int, timeout_s: float) -> bool:
        """Wait for the caller's next item or its end. The first call gives the caller its credit."""
        receiver = self.channel.receiver
        if not receiver.window:
            receiver.window = window
            self.notify()
        if not receiver.items:
            self._on_wait()
        # a cancelled body must not look complete
        return await self._wait_for(lambda: not self.is_closed and bool(receiver.items or receiver.end), timeout_s)

    async def wait_for_credit(self, timeout_s: float) -> bool:
        """Wait until `send` need not wait."""
        return await self._wait_for(lambda: self.may_send() or self.is_closed, timeout_s)

    async def _wait_for(self, is_done: Callable[[], bool], timeout_s: float) -> bool:
        silence = Silence(timeout_s, time.monotonic())
        while not is_done():
            if silence.is_too_long(now_s := time.monotonic()):
                return False
            with anyio.move_on_after(silence.check_s - now_s):
                await self.changed()
        return True

    def notify(self) -> None:
        super().notify()
        if self.channel.reset is not None:
            self.scope.cancel()

    async def serve(self, path: ServedPath, address: Address) -> Response:
        """Carry the call on a path, and return or raise the outcome of that request."""
        channel, self.path = self.channel, path
        self.notify()  # a former path ends
        channel.address, path.on_part = address, partial(self._on_part, path)
        channel.on_path(time.monotonic(), is_resumed=self.attempt > 0)
        if not self.attempt:
            await self._alarm.sleep(ACCEPT_S)
        path.is_open, silence = True, Silence(IDLE_S, channel.heard_s)
        while self.path is path:
            if self.error is not None and not self.is_committed:  # hubs may try another instance
                raise self.error
            silence.on_heard(channel.heard_s)
            if silence.is_too_long(time.monotonic()):
                self.abort(ABANDONED)
            await self.flush()
            if channel.reset is not None or channel.is_flushed:
                return await self._outcome()
            if self.path is path:
                await self.sleep_until(min(channel.due_s, silence.check_s))
        raise End(INTERRUPTED.code, INTERRUPTED.when).error()

    async def _outcome(self) -> Response:
        """A caller that has left is no error. Without an item, its call is no success either."""
        channel = self.channel
        await self.wait_for_handler(CLEANUP_S)
        end = channel.reset or channel.sender.end or End()
        if end is ABANDONED or (channel.reset is not None and not (end.code or channel.sender.spent)):
            end = End(INTERRUPTED.code, INTERRUPTED.when)
        if end.code:
            raise end.error()
        return Response(msgpack.encode(channel.summary([])), {LAST_SEGMENT: "1"})

    async def wait_for_handler(self, within_s: float) -> None:
        """Wait until the handler has ended, also if this task is cancelled."""
        if self.is_running:
            with anyio.move_on_after(within_s, shield=True):
                while self.is_running:
                    await self.changed()

    def _on_part(self, path: ServedPath, payload: bytes) -> None:
        if path is not self.path:
            return
        if payload == GO_AWAY:
            self._announce_move(path)
            return
        try:
            segment = segment_of(payload)
        except InvalidInputError as error:
            self.abort(End(error.code, error.message))
        else:
            if segment.call == self.channel.call:
                self.on_segment(segment)

    def _announce_move(self, path: ServedPath) -> None:
        if path.is_open and self.channel.address is not None:
            segment = self.channel.summary([])
            segment.address = self.channel.address = structs.replace(self.channel.address, node=path.next_hub)
            path.send(segment.encode(), False)
            path.send(GO_AWAY, False)


class CallServer:
    """The calls of one service at one instance. `parts` is the private service at which they are resumed.

    The hub keeps the `limit`. `slots` also count the calls that it does not know of now. Unless the limit `is_set` by
    the program, a handler that cannot be cancelled, as in a thread, loses its slot when its caller leaves.
    """

    def __init__(
        self,
        service: str,
        handler: CallHandler,
        chain: MiddlewareChain,
        limit: int,
        shared: Slots | None,
        *,
        is_set: bool,
    ) -> None:
        self.parts = parts_of(service)
        self.slots = shared or Slots()
        self.slots.resize(limit)
        self._handler, self._chain, self._is_set = handler, chain, is_set
        self._calls: dict[str, IncomingCall] = {}
        self._ended: dict[str, tuple[int, DelayedTask]] = {}  # the size and the timer of each; the oldest first
        self._ended_bytes = self._without_slot = 0
        self.is_closed = False

    async def open(self, request: Request, wait_s: float) -> Response:
        """Start the handler for a request without a deadline. `wait_s` is the time that its opening has left."""
        path = _served_path()
        if not (self.slots.try_acquire() or await self._wait_for_slot(request.path[-1], wait_s)):
            raise DeclinedError(f"{self.slots.limit} streams are open at this instance; raise its `concurrency`")
        if self.is_closed:
            self.slots.release()
            raise DeclinedError(STOPPED.message)
        call = IncomingCall(path.credit)
        self._calls[call.channel.call] = call
        if (running := running_call.get()) is not None:
            running_calls[running] = self.parts
        spawn_detached(partial(run_contained, partial(self._run, request, call)))
        return await self._serve(call, request, path)

    async def _wait_for_slot(self, hub: str, wait_s: float) -> bool:
        """If the hub of a lost path still sends calls, it has told that path's caller that the instance was lost."""
        for call in self._calls.values():
            address = call.channel.address
            if call.path is None and not call.is_closed and address is not None and address.node == hub:
                DelayedTask(AFTER_CANCEL_S, partial(self._abandon, call, call.attempt))
        return await self.slots.wait(wait_s)

    async def resume(self, request: Request) -> Response:
        """Handle the service `parts`: move a call to the path of a `Resume`."""
        path = _served_path()
        try:
            resume = msgspec.convert(request.payload, Resume)
        except msgspec.ValidationError as error:
            raise InvalidInputError(f"expected a call to resume: {error}") from None
        if (call := self._calls.get(resume.call)) is None:
            raise ConflictError("the caller was away for too long, so the instance has cancelled the handler")
        if resume.attempt <= call.attempt or path.next_hub:
            raise DeclinedError("the call or its instance has a newer connection")
        call.attempt = resume.attempt
        return await self._serve(call, request, path)

    async def _serve(self, call: IncomingCall, request: Request, path: ServedPath) -> Response:
        call.peer = *request.path, request.client
        try:
            return await call.serve(path, Address(self.parts, request.path[-1], path.instance, tuple(request.path)))
        except anyio.get_cancelled_exc_class():
            if call.path is path:
                call.path = None
                call.notify()
                await self._on_path_lost(call, path)
            raise
        finally:
            if call.path is path:
                call.path = None
                self._on_end(call)

    async def _on_path_lost(self, call: IncomingCall, path: ServedPath) -> None:
        if path.is_open and (path.is_cancelled or path.instance) and not call.is_closed:
            wait_s = AFTER_CANCEL_S if path.is_cancelled else AFTER_HUB_S
            DelayedTask(wait_s, partial(self._abandon, call, call.attempt))
        else:
            await self._abandon(call, call.attempt, CLEANUP_S if path.is_cancelled else STOP_S)

    async def _abandon(self, call: IncomingCall, attempt: int, cleanup_s: float = CLEANUP_S) -> None:
        if call.attempt == attempt:
            call.abort(ABANDONED)
            await call.wait_for_handler(cleanup_s)
            self._on_end(call)

    async def _run(self, request: Request, call: IncomingCall) -> None:
        vars(request)["call"] = OpenCall(lambda: call.is_closed)
        end = End(UnavailableError.code, TASK_ENDED[2])  # unless the call is aborted
        try:
            with without_deadline(request.priority), call.scope, handling(self._chain.layers(), request) as operation:
                operation._is_stream = True
                operation.result = await self._handler(request, call)
                if call.has_refused_item:  # the handler was closed at a `yield`, which is no success for middleware
                    await anyio.lowlevel.checkpoint_if_cancelled()
                end = End()
        except BaseException as error:  # user code: the caller gets the error
            if stops_task(error):
                raise
            code, details, message, *_ = failure_of(error, service_of(request.service), request.trace)
            end = End(code, message, details_of(details).retry_after_ms, details)
            call.error = error if isinstance(error, MpregError) else end.error()
        finally:
            call.is_running = False
            call.channel.receiver.items.clear()
            call.end(end)
            if call.has_slot:
                self.slots.release()
            else:
                self._without_slot -= 1

    def _on_end(self, call: IncomingCall) -> None:
        """Keep a call for a while if its caller may want to resume it."""
        name, sender = call.channel.call, call.channel.sender
        if call.is_running and call.has_slot and not self._is_set and self._without_slot < STREAMS_OPEN_MAX:
            call.has_slot, self._without_slot = False, self._without_slot + 1
            self.slots.release()
        self._forget(name)
        call.is_over, call.error = True, None
        call.channel.receiver.items.clear()
        call.notify()
        if call.channel.reset is None:
            size = ENDED_OVERHEAD_BYTES + sender.tail_bytes + ITEM_OVERHEAD_BYTES * len(sender.in_flight)
            self._calls[name], self._ended[name] = call, (size, DelayedTask(IDLE_S, partial(self._expire, name)))
            self._ended_bytes += size
        while self._ended_bytes > ENDED_BYTES_MAX:
            self._forget(next(iter(self._ended)))

    async def _expire(self, name: str) -> None:
        self._forget(name)

    def _forget(self, name: str) -> None:
        self._calls.pop(name, None)
        if name in self._ended:
            size, timer = self._ended.pop(name)
            self._ended_bytes -= size
            timer.cancel()

    async def wait_idle(self) -> None:
        """Wait until no call is open."""
        while calls := [it for it in self._calls.values() if not it.is_over]:
            for call in calls:
                while not call.is_over:
                    await call.changed()
            await anyio.sleep(CLEANUP_S)  # a queued call may be on its way to the free slot

    async def close(self) -> None:
        """Abort the open calls, and wait a moment for their handlers. Queued calls move on."""
        self.is_closed = True
        calls = [it for it in self._calls.values() if not it.is_over]
        for call in calls:
            call.abort(STOPPED)
        with anyio.move_on_after(STOP_S, shield=True):
            for call in calls:
                while call.is_running or call.path is not None:
                    await call.changed()
        for name in tuple(self._ended):
            self._forget(name)
