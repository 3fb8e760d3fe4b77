"""The protocol of streamed bodies: part size, flow-control window and messages."""

from collections.abc import AsyncGenerator, AsyncIterator, Iterable, Iterator, Sequence
from contextlib import AsyncExitStack, aclosing, contextmanager
from typing import Any
from uuid import uuid4

from msgspec import Struct

from mpreg_core.api.messages import Body
from mpreg_core.errors import HandlerError, InvalidInputError, first_of
from mpreg_core.names import BODY, PARTS, SERVICE_CHARACTERS_MAX

PART_BYTES = 256 * 1024
AHEAD = 4
"""The window: most parts in flight, and most parts buffered for a reader. Both ends must use the same number."""

_BYTES = bytes | bytearray | memoryview

IDLE_S = 30.0
"""Idle timeout: a body is aborted if its next part is neither sent nor fetched for this long."""

STOP_S = 1.0
"""Time for one end to tell the other that it aborts."""


class Carried(Struct, omit_defaults=True):
    """A payload inside of a JSON object, as `carry` splits it."""

    payload: Any
    payload_base64: bytes | None = None

    @property
    def whole(self) -> Body:
        """The payload."""
        return self.payload if self.payload_base64 is None else self.payload_base64


class Open(Carried, kw_only=True, forbid_unknown_fields=True):
    """Begins a body; the payload is what the handler's request has."""

    body_follows: bool


def opening(service: str) -> str:
    """Return the internal service that opens bodies for `service`. It exists only if `service` takes bodies."""
    return f"{BODY}{service}"


def parts_of(service: str) -> str:
    """Return a new name for the parts of one server's bodies: others at its node may serve the same service.

    It ends with `service`, whose grants then apply, unless it would be too long.
    """
    name = f"{PARTS}{uuid4().hex[-16:]}"
    return f"{name}.{service}" if 0 < len(service) < SERVICE_CHARACTERS_MAX - len(name) else name


class Opened(Struct):
    """The response to `Open`: where to send the parts."""

    body: str
    parts: str


class Part(Struct, tag="part", forbid_unknown_fields=True):
    """One part, in base64 on the wire. The `last` one has no data; that of a request is answered by `Ended`."""

    body: str
    number: int
    data: bytes = b""
    last: bool = False


class Ended(Carried):
    """The handler returned: a payload, or a body to `Fetch`."""

    body_follows: bool = False


class Fetch(Struct, tag="fetch", forbid_unknown_fields=True):
    """Requests a part of the reply. With `stop`, it aborts the exchange instead."""

    body: str
    number: int
    stop: bool = False


class Stay(Struct, tag="stay", forbid_unknown_fields=True):
    """A request that stays in flight until the body and its reply are complete.

    It is under way all that time, so every node and client on the way counts the body as running work: one that drains
    waits for it.
    """

    body: str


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


@contextmanager
def unwrapped() -> Iterator[None]:
    """Unwrap an error from the exception groups of the tasks around it."""
    try:
        yield
    except BaseExceptionGroup as group:
        raise first_of(group) from None
