"""The requests of a handler: they inherit its deadline and priority, and if one fails, no layer above retries."""

import os
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from math import inf

import anyio
from msgspec import Struct

from mpreg_client.runtime.awaiters import is_awaited_by
from mpreg_client.runtime.call_path import ServedPath
from mpreg_client.runtime.calls import HandlerTask
from mpreg_client.wire.arguments import check_priority
from mpreg_core.api.messages import Request
from mpreg_core.errors import MpregError, OverloadedError, RequestError, ServiceError
from mpreg_core.names import INTERNAL, PARTS


class ExpiredError(Exception):
    """The deadline passed while a call waited for its thread: the handler did not run."""


class RunningCall(Struct, gc=False, eq=False):
    """A call whose handler has started. Its tasks and threads share this through their context."""

    deadline_s: float
    task: object = None
    """The task of an async handler, while it runs."""
    path: ServedPath | None = None
    """Set if the caller takes parts."""
    priority: int = 0
    """That of the request while its handler runs, and then 0."""
    pooled: HandlerTask | None = None
    """Tells any thread whether the call is cancelled."""
    is_over: bool = False
    has_failed_request: bool = False

    @property
    def left_s(self) -> float:
        """As `Request.left_s`."""
        return max(0.0, self.deadline_s - time.monotonic())

    @property
    def is_caller_gone(self) -> bool:
        """As `Request.is_caller_gone`."""
        pooled = self.pooled
        return self.is_over or not self.left_s or (pooled is not None and pooled.is_cancelled)

    def timeout_for(self, timeout_s: float) -> float:
        """Return the timeout of a nested request. After the deadline, a handler no longer works for its caller."""
        if isinstance(sys.exception(), anyio.get_cancelled_exc_class()):  # the handler cleans up
            return timeout_s
        if self.task is not None and not is_awaited_by(self.task):  # background work may outlive the handler
            return timeout_s
        left_s = self.left_s
        return min(left_s, timeout_s) if left_s else timeout_s

    def on_error(self, error: BaseException) -> None:
        """Record that a nested request has failed, or was cancelled."""
        if not isinstance(error, MpregError) or _was_load(error):
            self.has_failed_request = True

    def was_retried(self, error: BaseException | None) -> bool:
        """Return True if the handler raised this after a nested request had failed.

        A thread pool does not pass the context on, so the chain of exceptions counts too.
        """
        seen = set()
        while error is not None and id(error) not in seen:
            if isinstance(error, RequestError) and error.where and _was_load(error):
                return True
            seen.add(id(error))
            error = error.__cause__ or error.__context__
        return self.has_failed_request


class OpenCall:
    """Answers for the `Request` of a stream or a body, which has no deadline. Any thread may call `is_closed`."""

    left_s = inf

    def __init__(self, is_closed: Callable[[], bool]) -> None:
        self._is_closed = is_closed

    @property
    def is_caller_gone(self) -> bool:
        """As `Request.is_caller_gone`."""
        return self._is_closed()


running_call: ContextVar[RunningCall | None] = ContextVar("running_call", default=None)

handled_request: ContextVar[Request | None] = ContextVar("handled_request", default=None)
"""The result of `current_request`."""

running_calls: dict[RunningCall, str] = {}
"""The calls that run in any thread of this process, and their services."""

if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=running_calls.clear)


def parent_of(service: str) -> RunningCall | None:
    """Return the call whose handler sends a request, if it still runs.

    Keys, locks, jobs and the parts of a body have their own timeouts: a lock must be released after the deadline too.
    """
    call = running_call.get()
    return None if call is None or call.is_over or str(service).startswith((INTERNAL, PARTS)) else call


def priority_of(service: str, given: int | None) -> int:
    """Return the priority of a request: the given one, else that of its handler. Raises `InvalidInputError`."""
    if given is not None:
        return check_priority(given)
    call = running_call.get()
    return call.priority if call is not None and call.priority and not str(service).startswith(INTERNAL) else 0


@contextmanager
def without_deadline(priority: int) -> Iterator[None]:
    """Run a handler that outlasts the request which has opened it. Its requests inherit only the priority."""
    call = RunningCall(inf, priority=priority, is_over=True)
    running_call.set(call if priority else None)
    try:
        yield
    finally:
        call.priority = 0


def enter_thread() -> None:
    """Note that the current call goes on in a thread. Raises `ExpiredError` if its deadline has passed."""
    call = running_call.get()
    if call is not None:
        call.task = None
        if call.deadline_s <= time.monotonic():
            raise ExpiredError


def _was_load(error: MpregError) -> bool:
    """Return True if a retry from above would add load. If there was no route, another instance may have one."""
    return not (error.definite or isinstance(error, ServiceError)) or isinstance(error, OverloadedError)
