"""Helpers for internal services, whose calls and responses are Structs."""

from collections.abc import Awaitable, Callable, Iterable, Iterator
from typing import Any

import msgspec

from mpreg_client.wire.services import to_json
from mpreg_core.api.messages import Handler, Json, Request
from mpreg_core.errors import InvalidInputError

type Answering = Callable[[Any], Awaitable[object]]

ANSWER_BYTES_MAX = 200 * 1024
"""A page ends with the item that reaches this size. The largest item has 256 KiB, and a response may have 512."""


def answering(kind: type[msgspec.Struct], answer: Answering) -> Handler:
    """Return a handler that decodes calls of this type, and encodes the result of `answer`."""

    async def handler(request: Request) -> Json:
        return to_json(await answer(decode_call(request, kind)))

    return handler


def decode_call(request: Request, kind: type[Any]) -> Any:
    """Decode a request's payload. Raises `InvalidInputError`."""
    try:
        return msgspec.convert(request.payload, kind)
    except msgspec.ValidationError as error:
        raise InvalidInputError(f"{request.service}: {error}") from error


def fitting[T](
    items: Iterable[T], size_of: Callable[[T], int] = lambda item: len(msgspec.json.encode(item))
) -> Iterator[T]:
    """Yield the first items that fit into one response."""
    size = 0
    for item in items:
        yield item
        size += size_of(item)
        if size >= ANSWER_BYTES_MAX:
            return
