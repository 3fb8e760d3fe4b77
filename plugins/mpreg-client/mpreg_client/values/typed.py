"""Typed payloads: conversion to a Struct, a dataclass or a pydantic model.

On the wire they are JSON. A handler says by the annotation of its parameter what it takes: `async def pay(order:
Order)`. pydantic is never imported here: its models bring what is needed.
"""

import inspect
import typing
from collections.abc import Callable
from functools import partial
from types import SimpleNamespace
from typing import Any, TypeVar

import msgspec
from msgspec.structs import replace

from mpreg_client.wire.arguments import takes_request_second
from mpreg_core.api.messages import Request
from mpreg_core.api.state import ANYTHING, StateEntry
from mpreg_core.errors import InvalidInputError, ReplyTypeError, in_words

T = TypeVar("T")


class _UnreadableTypeError(Exception):
    """JSON cannot be read as this type."""


class RefusedPayloadError(InvalidInputError):
    """A payload is not of the type that the handler takes: the handler did not run."""


def read(payload: Any, kind: Any) -> Any:
    """Convert a received payload to a type.

    Raises `ValueError`, whatever the type's own code raises, and `TypeError` if nothing can be read as this type.
    """
    if isinstance(payload, bytes) or kind is bytes:
        if isinstance(payload, bytes) and kind in (bytes, Any):
            return payload
        raise ValueError(f"expected {'JSON' if isinstance(payload, bytes) else 'bytes'}, got {payload!r:.80}")
    try:
        return msgspec.convert(payload, kind, str_keys=True, dec_hook=_read_model)
    except (ValueError, TypeError):
        raise
    except _UnreadableTypeError as error:
        raise TypeError(str(error)) from None
    except Exception as error:  # the type's own code, as `__post_init__`
        raise ValueError(in_words(error)) from error


def _read_model(kind: Any, payload: Any) -> Any:
    """A pydantic model, by its rules for JSON."""
    validate = getattr(kind, "model_validate_json", None)
    if validate is None:
        raise _UnreadableTypeError(f"mpreg cannot decode JSON as {kind}")
    return validate(msgspec.json.encode(payload))


def typed_value(value: Any, kind: Any, where: str) -> Any:
    """Convert the value of a key, or the payload of a job, to a type. Raises `InvalidInputError`."""
    try:
        return read(value, kind)
    except ValueError as error:
        message = f"expected a value of type {name_of(kind)}, got {value!r:.80}: {error}"
        raise InvalidInputError(message, where=where) from None
    except TypeError as error:
        raise InvalidInputError(f"expected a type that JSON can be read as, got {kind!r:.80}: {error}") from None


def read_reply(service: str, payload: Any, kind: type[T], where: str) -> T:
    """The payload of a reply. Raises `ReplyTypeError`."""
    try:
        found: T = read(payload, kind)
        return found
    except (ValueError, TypeError) as error:
        message = f"{service} answered, but not with a value of type {name_of(kind)}: {error}"
        raise ReplyTypeError(message, where=where) from None


def name_of(kind: Any) -> str:
    """Return a type's name for an error message."""
    return kind.__name__ if isinstance(kind, type) and not typing.get_args(kind) else str(kind)


def taking_requests(handler: Callable[..., T]) -> Callable[[Request], T]:
    """Adapt a handler to take a `Request`. Raises `InvalidInputError` for an annotation that cannot be read."""
    kind, has_second = taken_by(handler), takes_request_second(handler)
    is_untyped = kind in (Any, inspect.Parameter.empty, object)
    if (is_untyped or kind is Request) and not has_second:
        return handler

    def typed(request: Request) -> T:
        try:
            payload = request.payload if is_untyped else read(request.payload, kind)
        except (ValueError, TypeError) as error:
            raise RefusedPayloadError(f"{request.service} takes a value of type {name_of(kind)}: {error}") from None
        return handler(payload, request) if has_second else handler(payload)

    return typed


def taken_by(handler: Any) -> Any:
    """The annotation of a handler's first unbound parameter. No other annotation needs to be readable."""
    function = handler if inspect.isroutine(handler) or isinstance(handler, partial) else type(handler).__call__
    try:
        parameters = list(inspect.signature(handler).parameters.values())
    except (TypeError, ValueError):  # written in C
        return Any
    if not parameters:
        return Any
    kind = parameters[0].annotation
    if not isinstance(kind, str):
        return kind
    while isinstance(function, partial):
        function = function.func
    function = inspect.unwrap(function)
    first = SimpleNamespace(__annotations__={"it": kind}, __type_params__=getattr(function, "__type_params__", ()))
    try:
        return typing.get_type_hints(first, getattr(function, "__globals__", {}))["it"]
    except (NameError, AttributeError, TypeError) as error:
        if "Request" in kind:
            return Request
        message = f"expected a type that can be read now, got {kind!r} for {parameters[0].name}: {error}"
        raise InvalidInputError(f"{message}; import it outside of `if TYPE_CHECKING`") from None


def typed_entry(entry: StateEntry, kind: Any) -> StateEntry:
    """An entry whose value is of a type. Raises `InvalidInputError`."""
    return entry if kind is ANYTHING else replace(entry, value=typed_value(entry.value, kind, entry.key))
