"""The caller's end of a call with parts: opens it, and resumes it on another path if that is interrupted."""

import random
import time
from functools import partial
from itertools import count
from math import inf
from typing import Protocol

import anyio
from anyio.abc import TaskGroup
from msgspec import structs

from mpreg_client.middleware.chain import bypass
from mpreg_client.parts.channel import Channel
from mpreg_client.parts.duplex import Duplex
from mpreg_client.parts.messages import LAST_SEGMENT, STOP_S, Address, End, Resume, segment_of
from mpreg_client.runtime.background import spawn_detached
from mpreg_client.runtime.call_path import CallPath, Opening, is_interruption
from mpreg_client.runtime.loops import call_in, current_event_loop
from mpreg_client.runtime.nesting import parent_of, priority_of
from mpreg_client.runtime.silence import Silence
from mpreg_client.runtime.traces import current_trace
from mpreg_client.wire.outcomes import explain_timeout
from mpreg_client.wire.parts import GO_AWAY, INTERRUPTED, KEEPALIVE_S
from mpreg_client.wire.payload import encode_payload
from mpreg_client.wire.reasons import Reason, reason_of
from mpreg_core.api.messages import MessagesApi, Reply
from mpreg_core.backoff import Backoff
from mpreg_core.errors import (
    ConflictError,
    ForbiddenError,
    InvalidInputError,
    MpregError,
    UnauthenticatedError,
    UnavailableError,
)

RESUME_S, AFTER_HUB_S, AFTER_INSTANCE_S = 20.0, 5.0, 0.5
"""Time to resume a call. It is shorter if the lost node is the instance's hub, or the instance itself."""

BLOCKED_S = 65.0
"""Time from the last word of a silent instance until its call fails. Its hub keeps its session for 60 s."""

ATTEMPT_S, ATTEMPT_S_MIN = 3.0, 1.0
PAUSE_S = Backoff(0.02, 1.0)

MOVES_S = Backoff(1.0, 16.0)
"""Least time between two moves away from a draining hub, which may be on every path."""


class NoItemError(Exception):
    """No item has come within the reader's timeout."""


class Carrier(Protocol):
    """Sends the request of a path, and returns its reply."""

    async def __call__(self, it: Opening, path: CallPath, /) -> Reply: ...


def carrier_of(caller: MessagesApi) -> Carrier:
    """Return the carrier of a client or node. Raises `InvalidInputError` for any other `MessagesApi`."""
    carrier: Carrier | None = getattr(caller, "_open_call", None)
    if carrier is None:
        raise InvalidInputError(
            f"expected a client or an embedded node, got a {type(caller).__name__}, which cannot carry the parts of a "
            "stream or a body: pass the client itself, and use `add_middleware` to see or change its calls"
        )
    return carrier


class OutgoingCall(Duplex):
    """A call. It has an `address` once an instance has accepted it. Its user must `close` it, unless it `is_over`.

    It ends with the instance's `End`, with an `error`, or with the `reply` of a handler that has no parts.
    """

    def __init__(self, caller: MessagesApi, opening: Opening) -> None:
        super().__init__(Channel("", opening.credit, 0, time.monotonic()))
        self.address: Address | None = None
        self.reply: Reply | None = None
        self.error: Exception | None = None
        self._carry = carrier_of(caller)
        self._opening = opening
        self._loop = current_event_loop()
        self._scope = anyio.CancelScope()
        self._tasks: TaskGroup
        self._requests: dict[CallPath, anyio.CancelScope] = {}  # in flight, the oldest first
        self._attempts = count(1)
        self._read_until_s = inf
        self._why_lost, self._is_silent = "its instance has ended, or can no longer be reached", False
        self._is_resuming, self._may_reopen = False, opening.idempotent
        self._give_up_s, self._move_s, self._moves = inf, 0.0, 0

    @property
    def where(self) -> str:
        """The node of the instance, once it is known."""
        return "" if self.address is None else self.address.node

    @property
    def ending(self) -> End | None:
        """How the handler has ended, once that is known."""
        return self.channel.receiver.end

    async def open(self) -> None:
        """Wait until an instance has accepted the call, or has replied. Raises the errors of `request`."""
        it, parent, begun_s = self._opening, parent_of(self._opening.service), time.monotonic()
        timeout_s = it.timeout_s if parent is None else parent.timeout_for(it.timeout_s)
        self._opening = structs.replace(
            it,
            timeout_s=timeout_s,
            trace=it.trace or current_trace(),
            priority=priority_of(it.service, it.priority),
            is_inherited=it.priority is None,
        )
        spawn_detached(self._run)
        try:
            while self.address is None and not self.is_over:
                await self.changed()
            if self.address is None and self.error is not None:
                raise self.error
        except BaseException as error:
            self.close(End())
            explain_timeout(error, it.service, timeout_s, time.monotonic() - begun_s)
            if parent is not None:
                parent.on_error(error)
            raise

    async def receive(self, timeout_s: float = inf) -> bytes | None:
        """Return the next item, or None at the end. Raises the error that follows the items, or `NoItemError`."""
        silence = Silence(timeout_s, time.monotonic())
        while (item := self.take()) is None and not self.is_over:
            if silence.is_too_long(time.monotonic()):
                raise NoItemError
            if silence.check_s < self._read_until_s:
                self._read_until_s = silence.check_s
                self._alarm.wake()
            await self.changed()
        if item is None and self.error is not None:
            raise self.error
        return item

    def close(self, reset: End) -> None:
        """Cancel the handler. A `reset` with a code counts against the instance."""
        if not self.is_over:
            call_in(self._loop, self._close, reset)  # the garbage collector may run in any thread

    def _close(self, reset: End) -> None:
        if self.address is None:
            self._scope.cancel()
        self.abort(reset)

    async def wait_closed(self) -> None:
        """Wait a moment until the instance knows of `close`, also if this task is cancelled."""
        with anyio.move_on_after(STOP_S, shield=True):
            while not self.is_over:
                await self.changed()

    async def _run(self) -> None:
        bypass.set(True)  # middleware wraps the whole call, and none of its requests
        try:
            with self._scope:
                async with anyio.create_task_group() as self._tasks:
                    self._begin(self._opening)
                    while True:
                        if self.channel.reset is not None:
                            self._scope.deadline = min(self._scope.deadline, anyio.current_time() + STOP_S)
                        await self.flush()
                        await self.sleep_until(self._next_wake_s())
        finally:
            self._finish(self._broken("the caller has stopped"))

    def _next_wake_s(self) -> float:
        """Also wake a reader whose time is up. A timer for each item would cost as much as the item."""
        now_s = time.monotonic()
        if now_s >= self._read_until_s:
            self._read_until_s = inf
            self._wake_waiters()
        return min(self._read_until_s, self.channel.due_s if self.path else now_s + KEEPALIVE_S)

    def _finish(self, failure: Exception | None) -> None:
        """End the call. `failure` counts unless one of the two ends has said how it ends."""
        if not self.is_over:
            if (end := self.ending or self.channel.reset) is not None:
                failure = end.error(self.where) if end.code else None
            self.is_over, self.error, self.path = True, failure, None
            self._scope.cancel()
            self.notify()

    def _broken(self, why: str) -> MpregError:
        return UnavailableError(why, where=self.where, definite=False)

    # paths

    def _begin(self, opening: Opening) -> CallPath:
        path = CallPath()
        path.on_part, self._requests[path] = partial(self._on_part, path), anyio.CancelScope()
        self._tasks.start_soon(self._request, opening, path)
        return path

    async def _request(self, opening: Opening, path: CallPath) -> None:
        try:
            with self._requests[path]:
                self._on_reply(path, await self._carry(opening, path))
        except MpregError as error:
            self._on_failure(path, error)
        except Exception as error:  # of a wrong argument
            self._finish(error)
        finally:
            del self._requests[path]
            self.notify()

    def _on_part(self, path: CallPath, payload: bytes) -> None:
        if payload == GO_AWAY:
            self._move(path)
            return
        if self.is_over or (path is not self.path and path is not next(reversed(self._requests), None)):
            return
        try:
            segment = segment_of(payload)
        except InvalidInputError as error:
            self.close(End(error.code, error.message))
            return
        if segment.call != self.channel.call:  # the first instance, or the next one after a retry
            if segment.address is None or self._is_committed:
                return
            self._start_over(segment.call)
        if path is not self.path:
            self._switch_to(path)
        if segment.address is not None:
            self.address, self.peer = segment.address, (segment.address.path, segment.address.instance)
        self.on_segment(segment)

    @property
    def _is_committed(self) -> bool:
        return bool(self.channel.receiver.received or self.channel.sender.spent)

    def _start_over(self, call: str) -> None:
        before, self.channel = self.channel, Channel(call, self._opening.credit, 0, time.monotonic())
        self.channel.sender.end = before.sender.end
        if before.reset is not None:
            self.channel.abort(before.reset)

    def _switch_to(self, path: CallPath) -> None:
        """The instance ends the former path, unless a hub on it no longer works."""
        if self.path is not None:
            self._requests[self.path].deadline = anyio.current_time() + STOP_S
        self.path = path
        self.notify()

    def _on_reply(self, path: CallPath, reply: Reply) -> None:
        if LAST_SEGMENT in reply.headers:
            self._on_part(path, encode_payload(reply.payload))
            self._on_failure(path, End(INTERRUPTED.code).error())
        elif self._is_committed:
            self._finish(self._broken("expected more parts, got a reply"))
        else:
            self.reply = reply
            self._finish(None)

    def _on_failure(self, path: CallPath, error: MpregError) -> None:
        is_current, is_last = path is self.path, self.path is None and len(self._requests) == 1
        if self.address is None:
            error.definite = error.definite and not self.channel.call  # an instance had it before it was opened again
            self._finish(self._broken(error.message) if error.code == INTERRUPTED.code else error)
        elif is_current and (not is_interruption(error) or self.ending or self.channel.reset):
            error.definite = error.definite and not self._is_committed
            self._finish(error)
        elif is_current:
            self.path, self._give_up_s = None, time.monotonic() + self._time_to_resume(error, self.address)
            self._wait_if_silent(error)
            self._start_resuming()
        elif is_last and isinstance(error, ConflictError):
            self._give_up_s, self._why_lost = 0.0, error.message
        elif is_last and _is_final(error):
            error.definite = False
            self._finish(error)

    def _wait_if_silent(self, error: MpregError) -> None:
        """A hub also interrupts a call whose instance is only blocked. It is worth a wait, unless it can start anew."""
        heard_s = self.channel.heard_s
        self._is_silent = error.code == INTERRUPTED.code and time.monotonic() - heard_s > 2 * KEEPALIVE_S
        if self._is_silent and not self._can_reopen:
            self._give_up_s = max(self._give_up_s, heard_s + BLOCKED_S)

    @staticmethod
    def _time_to_resume(error: MpregError, address: Address) -> float:
        if error.where != address.node or reason_of(error.message) is Reason.REPLY_DROPPED:
            return RESUME_S
        return AFTER_HUB_S if address.instance else AFTER_INSTANCE_S

    def _move(self, path: CallPath) -> None:
        """Try to resume the call on another path, while the current one still works."""
        if path is self.path and time.monotonic() >= self._move_s:
            self._move_s, self._moves = time.monotonic() + MOVES_S.delay(self._moves), self._moves + 1
            self._start_resuming()

    def _start_resuming(self) -> None:
        if not (self._is_resuming or self._scope.cancel_called):
            self._is_resuming = True
            self._tasks.start_soon(self._resume)

    async def _resume(self) -> None:
        """Send requests until the call has a path. A client may have moved, so every other one names no node."""
        for tries in count():
            assert self.address is not None
            target = None if tries % 2 and self.address.instance else self.address.node
            left_s = ATTEMPT_S if self.path else min(ATTEMPT_S, max(ATTEMPT_S_MIN, self._give_up_s - time.monotonic()))
            resume = Resume(self.channel.call, next(self._attempts))
            opening = Opening(self.address.service, resume, left_s, self._opening.credit, target)
            due_s = time.monotonic() + left_s
            path = self._begin(structs.replace(opening, priority=self._opening.priority, is_inherited=True))
            while path in self._requests and path is not self.path:
                await self.changed()
            if self.path is path or (self.path is not None and tries):
                break
            if self.path is None and min(time.monotonic(), due_s) >= self._give_up_s:  # this process may have paused
                self._give_up()
                break
            await anyio.sleep(PAUSE_S.delay(tries) * random.uniform(0.5, 1.0))
        self._is_resuming = False

    @property
    def _can_reopen(self) -> bool:
        return self._may_reopen and not (self._is_committed or self.is_closed)

    def _give_up(self) -> None:
        """Fail, or open the call once more if the retry rule allows it."""
        if self._can_reopen:
            self._may_reopen, self.address = False, None
            self._begin(self._opening)
        elif self._is_silent:
            silent = f"its instance has sent nothing for {time.monotonic() - self.channel.heard_s:.0f} s"
            self._finish(self._broken(f"{silent}: it is cut off, or a handler holds its event loop or the GIL"))
        else:
            self._finish(self._broken(self._why_lost))


def _is_final(error: MpregError) -> bool:
    """True if the caller has lost its access, or its client is closed."""
    is_closed = isinstance(error, UnavailableError) and not error.retryable
    return is_closed or isinstance(error, ForbiddenError | UnauthenticatedError)
