"""What a handler's signature says: whether it can be served, whether it streams, and the type that it takes."""

import inspect
import typing
from collections.abc import Callable
from functools import partial
from typing import Any

from mpreg_client.values.annotations import NOT_EVALUATED, evaluated, is_union, name_of, remedy_for, text_of
from mpreg_client.values.decoding import read
from mpreg_client.values.marks import marks_of
from mpreg_client.values.models import is_field_info
from mpreg_client.values.typed import RefusedPayloadError, check_type
from mpreg_core.api.messages import Request
from mpreg_core.errors import InvalidInputError
from mpreg_core.signatures import signature_of


def check_handler(handler: object) -> None:
    """Raise `InvalidInputError` for a handler that is no async function, perhaps below its decorators.

    It would block the event loop, and nobody could cancel it. Other objects that can be called are taken as they are.
    """
    function = _innermost(handler)
    is_plain = inspect.isfunction(function) or inspect.ismethod(function)
    if function is None or (is_plain and not _is_async(function)):
        hint = "write `async def`, and call what blocks with `anyio.to_thread.run_sync`"
        raise InvalidInputError(f"expected an async function that takes a request, got {handler!r:.80}: {hint}")
    check_takes_request(handler)


def check_plain_handler(handler: object) -> None:
    """Raise `InvalidInputError` for a handler that a thread cannot call: no function, or an async one."""
    function = _innermost(handler)
    if function is None or _is_async(function):
        hint = "write `def`, or use the async client"
        raise InvalidInputError(f"expected a plain function that takes a request, got {handler!r:.80}: {hint}")
    check_takes_request(handler)


def is_streaming(handler: object) -> bool:
    """True for a handler with `yield`, perhaps below decorators. An `async def` around it returns one payload."""
    function = _innermost(handler)
    function = function if inspect.isroutine(function) else type(function).__call__
    has_yield = inspect.isasyncgenfunction(function) or inspect.isgeneratorfunction(function)
    return has_yield and not inspect.iscoroutinefunction(handler)


def is_async(handler: object) -> bool:
    """True for an `async def`, perhaps below decorators."""
    return _is_async(handler) or _is_async(_innermost(handler))


def _is_async(function: object) -> bool:
    return inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function)


def _innermost(handler: object) -> object:
    """The function below partials and decorators; None if it cannot be called."""
    while isinstance(handler, partial):
        handler = handler.func
    return inspect.unwrap(handler) if callable(handler) else None


def takes_request_second(handler: Any) -> bool:
    """True if a handler requires a second argument that is annotated as `Request`, or else is named `request`."""
    try:
        signature_of(handler, follow_wrapped=False).bind(None, None)
        _, second, *_ = signature_of(handler).parameters.values()
    except TypeError, ValueError:
        return False
    if second.default is not second.empty or second.kind not in (second.POSITIONAL_ONLY, second.POSITIONAL_OR_KEYWORD):
        return False
    if second.annotation is second.empty:
        return second.name == "request"
    return second.annotation is Request or text_of(second.annotation).strip("'").rpartition(".")[2] == "Request"


def check_takes_request(handler: Any) -> None:
    """Raise `InvalidInputError` for a function that cannot be called with a request: each call of it would fail."""
    try:
        signature = signature_of(handler, follow_wrapped=False)
    except ValueError:  # written in C
        return
    try:
        signature.bind(*(None, None) if takes_request_second(handler) else (None,))
    except TypeError as error:
        message = f"expected a function that takes one argument, the request, got {handler!r:.80}: {error}"
        raise InvalidInputError(f"{message}; or take the payload, and then `request: Request`") from None


def taking_requests[T](handler: Callable[..., T]) -> Callable[[Request], T]:
    """Adapt a handler to take a `Request`. Raises `InvalidInputError` for an annotation that cannot be read."""
    kind, has_second = taken_by(handler), takes_request_second(handler)
    is_untyped = kind in (Any, inspect.Parameter.empty, object)
    if (is_untyped or kind is Request) and not has_second:
        return handler
    if not is_untyped:
        check_type(kind)

    def typed(request: Request) -> T:
        try:
            payload = request.payload if is_untyped else read(request.payload, kind, marks_of(request))
        except (ValueError, TypeError) as error:
            raise RefusedPayloadError(f"{request.service} takes a value of type {name_of(kind)}: {error}") from None
        return handler(payload, request) if has_second else handler(payload)

    return typed


def taken_by(handler: Any) -> Any:
    """The annotation of a handler's first unbound parameter. No other annotation needs to be readable."""
    function = handler if inspect.isroutine(handler) or isinstance(handler, partial) else type(handler).__call__
    try:
        parameters = list(signature_of(handler).parameters.values())
    except TypeError, ValueError:  # written in C
        return Any
    if not parameters:
        return Any
    kind = parameters[0].annotation
    if is_field_info(parameters[0].default) and kind is not inspect.Parameter.empty:
        kind = typing.Annotated[kind, parameters[0].default]
    if not (isinstance(kind, str | typing.ForwardRef) or typing.get_args(kind)):  # a string may also be inside it
        return kind
    while isinstance(function, partial):
        function = function.func
    function = inspect.unwrap(function)
    try:
        found = evaluated(kind, function)
    except NOT_EVALUATED as error:
        if "Request" in text_of(kind) and (not typing.get_args(kind) or is_union(kind)):
            return Request
        message = f"expected a type that can be read now, got {text_of(kind)!r} for {parameters[0].name}: {error}"
        raise InvalidInputError(f"{message}; {remedy_for(error)}") from None
    is_annotated = isinstance(kind, str) and typing.get_origin(found) is typing.Annotated
    return found.__origin__ if is_annotated and found.__origin__ in (Request, Any) else found
