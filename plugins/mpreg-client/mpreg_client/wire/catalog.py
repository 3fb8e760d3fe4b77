"""The catalog's calls. A response may be larger than one reply, so it is fetched in parts."""

from collections.abc import Awaitable, Callable

import msgspec

from mpreg_client.wire.services import CATALOG_PART
from mpreg_core.api.catalog import InstanceStatus
from mpreg_core.errors import ProtocolError, UnavailableError
from mpreg_core.frames.codec import DECODE_ERRORS
from mpreg_core.frames.numbers import Natural
from mpreg_core.names import Name

SERVICES_LISTED = 500
"""Services in one page of the catalog, unless the caller says otherwise."""

ANSWER_BYTES_MAX = 256 * 1024 * 1024


class CatalogCall(msgspec.Struct, omit_defaults=True):
    """The arguments of `NodeApi.catalog`."""

    name: Name = ""
    tags: tuple[str, ...] = ()
    region: Name = ""
    status: InstanceStatus | None = None
    after: Name = ""
    limit: int = SERVICES_LISTED


class PartCall(msgspec.Struct):
    """The part of an answer that begins at `offset`."""

    answer: Name
    offset: Natural


class Part(msgspec.Struct, array_like=True):
    """A part of an answer of `size` bytes, which the node keeps for a moment under the name `answer`."""

    answer: Name
    size: Natural
    data: bytes


type CallService = Callable[[str, msgspec.Struct], Awaitable[object]]
"""Calls a service of one node, and returns the payload of the reply."""


async def fetch[T](call_service: CallService, service: str, call: msgspec.Struct, kind: type[T]) -> T:
    """Fetch all parts of a response, and decode it. Raises what `call_service` raises, and `ProtocolError`."""
    part = _decode(await call_service(service, call), Part)
    data = bytearray(part.data)
    while part.data and len(data) < part.size <= ANSWER_BYTES_MAX:
        part = _decode(await call_service(CATALOG_PART, PartCall(part.answer, len(data))), Part)
        data += part.data
    if len(data) != part.size:
        raise UnavailableError(f"expected an answer of {part.size} bytes, got {len(data)}; retry with a smaller limit")
    return _decode(data, kind)


def _decode[T](payload: object, kind: type[T]) -> T:
    try:
        if not isinstance(payload, bytes | bytearray):
            raise msgspec.DecodeError("it is JSON")
        return msgspec.msgpack.decode(payload, type=kind)
    except DECODE_ERRORS as error:
        raise ProtocolError(f"expected a part of the catalog, got other bytes: {error}") from None
