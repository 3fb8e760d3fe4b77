"""The failure modes of a request, and whether a handler may have begun by then: the one table of `definite`.

An error is definite if the request certainly had no effect. That holds until a handler may have begun, and never again:
a handler may have done its work although its program, its node or the return path is lost. If a request has several
attempts, one that may have run is enough. Every place that ends a request names its row here, and
`tests/unit/features/requests/test_endings.py` plays each row.
"""

from contextlib import suppress

from msgspec import Struct

from mpreg_client.wire.error_details import details_of
from mpreg_client.wire.frames import Answer, Done
from mpreg_client.wire.payload import decode_payload
from mpreg_client.wire.reasons import Reason
from mpreg_client.wire.service_errors import service_error
from mpreg_core.errors import (
    ApplicationOverloadedError,
    BudgetSpentError,
    ConflictError,
    ExistsError,
    ForbiddenError,
    HandlerError,
    InvalidInputError,
    MpregError,
    NoQuorumError,
    NoReceiversError,
    NoRouteError,
    NotFoundError,
    OverloadedError,
    PayloadTooLargeError,
    ProposalError,
    RequestError,
    RequestTimeoutError,
    UnauthenticatedError,
    UnavailableError,
    WrongFederationError,
    WrongVersionError,
)
from mpreg_core.limits import DRAIN_RETRY_MS
from mpreg_core.names import INTERNAL, PARTS


class Ending(Struct, frozen=True):
    """One row. `code` is what the caller gets, `delivered` says that a handler may have begun, `when` is for people.

    `retry_after_ms` is when the same request is worth another try; 0 if that is not known.
    """

    code: str
    delivered: bool
    when: str
    retry_after_ms: int = 0

    @property
    def definite(self) -> bool:
        """True if certainly nothing happened."""
        return not self.delivered


# before delivery to a handler

NOT_SENT = Ending("timeout", False, "the client found no hub in time to send the request to")
NO_WAY = Ending("no_route", False, "no route to a healthy instance or to the target is known")
HOPS_SPENT = Ending("budget_spent", False, "the request exceeded the hop limit")
TIME_SPENT = Ending("timeout", False, "the deadline passed before a route was found")
FULL = Ending("overloaded", False, "a node on the route, or the instance, has too many requests in flight")
DRAINING = Ending(
    "unavailable", False, "the node that serves it is draining and accepts no new requests", DRAIN_RETRY_MS
)
NOT_SERVED = Ending("not_found", False, "the chosen node or program no longer serves it")
NOT_CONNECTED = Ending("unavailable", False, "the endpoint of a registered instance refused the connection")
REFUSED = Ending("forbidden", False, "the balancer of the service has refused the request")
NO_BALANCER = Ending("unavailable", False, "the service requires a balancer that is missing at a node, or has failed")
UNSUPPORTED = Ending("wire", False, "the plugin that calls a registered instance cannot pass the headers on")

# after delivery

NODE_LOST = Ending("no_route", True, "a node on the route was lost after the request had been sent to it")
INSTANCE_LOST = Ending("unavailable", True, Reason.INSTANCE_LOST.value)
HUB_LOST = Ending("unavailable", True, Reason.HUB_LOST.value)
NODE_STOPPED = Ending("unavailable", True, "the program's own node stopped before the answer came")
REPLY_DROPPED = Ending("overloaded", True, Reason.REPLY_DROPPED.value, 1_000)
NO_ANSWER = Ending("timeout", True, "no answer came in time after the request had been sent")
HANDLER_FAILED = Ending("handler_failed", True, "the handler raised an exception, or an error of mpreg with its code")

ENDINGS = tuple(row for row in vars().values() if isinstance(row, Ending))

ERRORS: dict[str, type[MpregError]] = {
    error.code: error
    for error in (
        BudgetSpentError, ConflictError, ExistsError, ForbiddenError, HandlerError, InvalidInputError, NoQuorumError,
        NoReceiversError, NoRouteError, NotFoundError, OverloadedError, PayloadTooLargeError, ProposalError,
        RequestError, RequestTimeoutError, UnauthenticatedError, UnavailableError, WrongFederationError,
        WrongVersionError,
    )
}  # fmt: skip
"""The error classes of replies, by code."""

EARLY_S = 0.05
"""Hubs report a timeout up to so long before the caller's deadline."""


def explain_timeout(error: BaseException, service: str, timeout_s: float, took_s: float) -> None:
    """Add the service and the duration to a request's timeout. One that comes early is a handler's own error."""
    if (
        isinstance(error, RequestTimeoutError)
        and took_s > timeout_s - EARLY_S
        and not service.startswith((INTERNAL, PARTS))
    ):
        error.message = f"no reply from {service!r} in {round(timeout_s, 3):g} s: {error.message}"
        error.args = (error.message,)


def error_in(answer: Answer | Done, hub: str) -> MpregError:
    """Return the error in a reply. A `Done` comes from the `hub` itself, which did nothing."""
    if isinstance(answer, Done):
        return error_of(answer.code, answer.message, hub)
    details = details_of(answer.payload)
    if details.classes:
        return service_error(details, answer.message, answer.where)
    is_busy = details.status and answer.code == FULL.code
    error = error_of(
        answer.code,
        answer.message,
        answer.where,
        delivered=answer.delivered,
        retry_after_ms=answer.retry_after_ms,
        kind=ApplicationOverloadedError if is_busy else None,
    )
    if details.status and isinstance(error, HandlerError):
        error.status = details.status
        with suppress(HandlerError):  # the error stands without a malformed body
            error.body = decode_payload(details.body)
    return error


def effective_code(code: str, status: int, *, is_declared: bool = False) -> str:
    """Return the code by which retries and circuit breakers judge an error.

    An application's 4xx blames the request. It travels as `handler_failed`, which is the code that callers expect.
    An error that the service has declared blames nobody, so it has the empty code of a success.
    """
    if is_declared:
        return ""
    return InvalidInputError.code if code == HANDLER_FAILED.code and 400 <= status < 500 else code


def error_at(ending: Ending, where: str, message: str = "") -> MpregError:
    """Return the error for an ending. `message` replaces the table's text."""
    return error_of(ending.code, message or ending.when, where, delivered=ending.delivered)


def error_of(
    code: str,
    message: str,
    where: str,
    *,
    delivered: bool = False,
    retry_after_ms: int = 0,
    kind: type[MpregError] | None = None,
) -> MpregError:
    """A failure as an error; `where` is the node that gave up. The table above says when one is definite."""
    error = (kind or ERRORS.get(code, RequestError))(message or code, where=where)
    error.code = code
    error.definite = not delivered
    if retry_after_ms > 0:
        error.retry_after_s = retry_after_ms / 1000
    return error
