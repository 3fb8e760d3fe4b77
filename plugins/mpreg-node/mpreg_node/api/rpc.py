"""How a node answers the services that every node has: calls and answers are Structs."""

from collections.abc import Awaitable, Callable, Iterable, Iterator
from typing import Any, TypeAlias, TypeVar

import msgspec

from mpreg_client.wire.services import to_json
from mpreg_core.api.messages import Handler, Json, Request
from mpreg_core.errors import InvalidInputError

Answering: TypeAlias = Callable[[Any], Awaitable[object]]
T = TypeVar("T")

ANSWER_BYTES_MAX = 200 * 1024
"""An answer ends with the item that reaches this size. The largest item has 256 KiB, and an answer may have 512."""


def answering(kind: type[msgspec.Struct], answer: Answering) -> Handler:
    """A handler for calls of this kind."""

    async def handler(request: Request) -> Json:
        return to_json(await answer(decode_call(request, kind)))

    return handler


def decode_call(request: Request, kind: type[Any]) -> Any:
    """Raises `InvalidInputError`."""
    try:
        return msgspec.convert(request.payload, kind)
    except msgspec.ValidationError as error:
        raise InvalidInputError(f"{request.service}: {error}") from error


def fitting(
    items: Iterable[T], size_of: Callable[[T], int] = lambda item: len(msgspec.json.encode(item))
) -> Iterator[T]:
    """The first items, as many as fit into an answer."""
    size = 0
    for item in items:
        yield item
        size += size_of(item)
        if size >= ANSWER_BYTES_MAX:
            return
