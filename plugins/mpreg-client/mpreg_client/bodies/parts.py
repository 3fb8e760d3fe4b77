"""A request with a body is a call with parts in both directions: first the request's bytes, and then the reply's."""

from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import AsyncExitStack, aclosing
from typing import Any

from msgspec import Struct

from mpreg_core.api.messages import Body, Request
from mpreg_core.errors import HandlerError, InvalidInputError
from mpreg_core.names import BODY

PART_BYTES = 256 * 1024
WINDOW_BYTES = 4 * PART_BYTES
"""The credit by which the sender of a body may be ahead of its reader."""

BODY_FOLLOWS = b""
"""The first item of a reply is this, or else its whole payload."""

type BodyHandler = Callable[[Request, AsyncIterator[bytes]], Awaitable[Body | AsyncIterator[bytes]]]

_BYTES = bytes | bytearray | memoryview


class Open(Struct, omit_defaults=True, forbid_unknown_fields=True):
    """Begins a body. It has the payload of the handler's request, as `carry` splits it."""

    body_follows: bool
    payload: Any
    payload_base64: bytes | None = None

    @property
    def whole(self) -> Body:
        """The payload."""
        return self.payload if self.payload_base64 is None else self.payload_base64


def opening(service: str) -> str:
    """Return the internal service that opens bodies for `service`. It exists only if `service` takes bodies."""
    return f"{BODY}{service}"


def check_body(body: object) -> None:
    """Raise `InvalidInputError` for a body that is certainly not in bytes. An iterator shows its parts only later."""
    if isinstance(body, str) or not isinstance(body, _BYTES | AsyncIterator | Iterable):
        raise InvalidInputError(f"expected a body in bytes or an iterator over its parts, got {type(body).__name__}")
    if isinstance(body, Sequence) and not isinstance(body, _BYTES):
        for part in body:
            if not isinstance(part, _BYTES):
                raise InvalidInputError(_not_bytes(part))


def _not_bytes(part: object) -> str:
    return f"expected the parts of a body in bytes, got {type(part).__name__}"


async def pieces(
    body: AsyncIterator[bytes] | Iterable[bytes] | bytes, wrong: type[HandlerError | InvalidInputError]
) -> AsyncGenerator[bytes]:
    """Yield the body in parts of a size that fits. Raises `wrong` for a part that is not in bytes."""
    async with aclosing(_chunks(body)) as chunks:
        async for chunk in chunks:
            if not isinstance(chunk, _BYTES):
                raise wrong(_not_bytes(chunk), definite=False)  # the handler begins before the first part is made
            for at in range(0, len(chunk), PART_BYTES):
                yield bytes(chunk[at : at + PART_BYTES])


async def _chunks(body: AsyncIterator[bytes] | Iterable[bytes] | bytes) -> AsyncGenerator[bytes]:
    if isinstance(body, _BYTES):
        yield bytes(body)
    elif isinstance(body, AsyncIterator):
        async with AsyncExitStack() as stack:
            if isinstance(body, AsyncGenerator):
                await stack.enter_async_context(aclosing(body))
            async for chunk in body:
                yield chunk
    else:
        for chunk in body:
            yield chunk
