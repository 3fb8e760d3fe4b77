"""One call of a handler: its `contextvars` context, and its result as a code, a payload and a message."""

import asyncio
import logging
from collections.abc import Mapping
from contextvars import copy_context
from math import inf

import anyio

from mpreg_client.runtime.awaiters import current_task
from mpreg_client.runtime.calls import EXPIRED, HandlerTask, Ran
from mpreg_client.runtime.nesting import ExpiredError, RunningCall, handled_request, running_call, running_calls
from mpreg_client.runtime.signatures import taking_requests
from mpreg_client.runtime.traces import trace_id_of
from mpreg_client.values.marks import MARK, keep_marks
from mpreg_client.values.typed import RefusedPayloadError
from mpreg_client.wire.error_details import RETRY_AFTER_MS_MAX, ErrorDetails
from mpreg_client.wire.frames import RequestEnvelope
from mpreg_client.wire.payload import decode_payload, encode_payload
from mpreg_client.wire.service_errors import details_for
from mpreg_core.api.headers import NO_HEADERS, decode_headers, encode_headers
from mpreg_core.api.messages import Handler, Request, Response
from mpreg_core.errors import (
    DeclinedError,
    HandlerError,
    InvalidInputError,
    MpregError,
    ServiceError,
    first_of,
    in_words,
)
from mpreg_core.limits import ERROR_CHARACTERS_MAX, NAME_CHARACTERS_MAX, REQUEST_BYTES_MAX
from mpreg_core.names import INTERNAL
from mpreg_core.sockets import running_asyncio_loop

logger = logging.getLogger("mpreg.handlers")


class Served:
    """A handler, and the context in which it was given.

    Each call runs in a copy of that context: it sees the context variables that were set before the handler was given,
    and none that its caller or another call has set.
    """

    __slots__ = ("context", "handler")

    def __init__(self, handler: Handler) -> None:
        self.handler = taking_requests(handler)
        self.context = copy_context()
        if handled_request in self.context:  # another handler has called `serve`
            self.context.run(handled_request.set, None)


async def outcome_of(
    handler: Handler,
    call: str,
    service: str,
    envelope: RequestEnvelope,
    path: tuple[str, ...],
    deadline_s: float = inf,
    pooled: HandlerTask | None = None,
) -> Ran:
    """Run a handler: an empty code and its answer, or an error's code and message.

    What a handler did before it raised is not known, whatever it raised: the error may come from a call of its own.
    Only the node's own services do one thing each, so their errors say whether it took effect.
    `DeclinedError` is the handler's own word that it did nothing: no request raises it.
    """
    task, parts = (None, None) if pooled is None else (pooled.task, pooled.path)
    running_call.set(running := RunningCall(deadline_s, task or current_task(), parts, envelope.priority, pooled))
    running_calls[running] = service
    try:
        try:
            payload = decode_payload(envelope.payload)
        except HandlerError as error:  # the caller's fault
            raise RefusedPayloadError(error.message) from None
        headers = decode_headers(envelope.headers) if envelope.headers else NO_HEADERS
        request = Request(
            call, service, payload, path[0], path, envelope.client, envelope.trace, envelope.identity, headers,
            envelope.priority,
        )  # fmt: skip
        vars(request)["call"] = running
        if MARK in envelope.payload:
            keep_marks(request, envelope.payload)
        given = await handler(request)
    except BaseException as error:
        if stops_task(error):
            raise
        return failure_of(error, service, envelope.trace, was_retried=running.was_retried(error))
    finally:
        running.is_over, running.task, running.priority, running.pooled = True, None, 0, None
        running_calls.pop(running, None)
    response = given if type(given) is Response else None
    try:
        answer = encode_payload(given if response is None else response.payload)
        if len(answer) > REQUEST_BYTES_MAX:
            too_large = f"expected a reply of at most {REQUEST_BYTES_MAX} bytes, got {len(answer)} once encoded"
            return "payload_too_large", b"", too_large, True
        return ("", answer, "", True) if response is None else with_headers(answer, response.headers)
    except InvalidInputError as error:
        return "handler_failed", b"", sendable(f"the handler's reply: {error.message}"), True
    except (Exception, SystemExit) as error:  # serializers are user code too
        unsent = ValueError(f"its reply cannot be encoded: {in_words(error)}")
        return failure_of(unsent.with_traceback(error.__traceback__), service, envelope.trace)


def failure_of(error: BaseException, service: str, trace: str, *, was_retried: bool = False) -> Ran:
    """Return the result of a handler that has raised. An exception that is no `MpregError` is logged."""
    if isinstance(error, ExpiredError):
        return EXPIRED
    if isinstance(error, RefusedPayloadError):
        return error.code, b"", sendable(error.message), False
    if isinstance(error, BaseExceptionGroup) and error.split(ServiceError)[1] is None:
        error = first_of(error)
    if isinstance(error, ServiceError):
        try:
            return ServiceError.code, details_for(error).encode(), sendable(str(error)), True
        except Exception as unsent:  # `__str__` is user code
            error = ValueError(f"a {type(error).__name__} cannot be sent: {unsent}").with_traceback(error.__traceback__)
    if isinstance(error, MpregError):
        may_have_run = not (isinstance(error, DeclinedError) or (error.definite and service.startswith(INTERNAL)))
        details = ErrorDetails(_retry_after_ms(error.retry_after_s), may_have_run and was_retried).encode()
        return sendable(error.code, NAME_CHARACTERS_MAX), details, sendable(error.message), may_have_run
    about = {"event": "HandlerFailed", "service": service}
    if trace:
        about["trace_id"] = trace_id_of(trace)
    logger.error("the handler of %s failed", service, exc_info=error, extra=about)
    details = ErrorDetails(was_retried=was_retried).encode()
    return "handler_failed", details, sendable(f"the handler of {service} raised {in_words(error)}"), True


def with_headers(answer: bytes, headers: Mapping[str, str]) -> Ran:
    """Return a success with headers, or an error if they are invalid."""
    try:
        block = encode_headers(headers)
    except InvalidInputError as error:
        return "handler_failed", b"", sendable(f"the handler's reply: {error.message}"), True
    return "", answer, "", True, block


def _retry_after_ms(given_s: object) -> int:
    """Return a handler's `retry_after_s` within the bounds of the wire. Anything but a positive number is unknown."""
    if isinstance(given_s, int | float) and given_s > 0:
        return max(1, round(min(given_s * 1000, RETRY_AFTER_MS_MAX)))
    return 0


def sendable(text: str, characters_max: int = ERROR_CHARACTERS_MAX) -> str:
    """Return an error text as a frame can carry it: truncated, and without lone surrogates."""
    whole = (
        text[:characters_max].encode(errors="backslashreplace").decode()
    )  # an escaped surrogate takes six characters
    return whole[:characters_max]


def stops_task(error: BaseException) -> bool:
    """True for Ctrl-C and for the cancellation of the current task. Everything else is an error of the user code.

    A `CancelledError` may also come from another task: the user code awaited it, and somebody cancelled it. Then the
    current task is not cancelled.
    """
    if isinstance(error, Exception | SystemExit):  # a handler must not end the process
        return False
    if isinstance(error, BaseExceptionGroup):
        return any(map(stops_task, error.exceptions))
    return isinstance(error, KeyboardInterrupt) or _is_cancelled()


def _is_cancelled() -> bool:
    try:
        if anyio.current_effective_deadline() == -inf:
            return True
    except RuntimeError:  # the event loop is gone, and Python closes its coroutines
        return True
    task = asyncio.current_task() if running_asyncio_loop() is not None else None
    return task is not None and task.cancelling() > 0
