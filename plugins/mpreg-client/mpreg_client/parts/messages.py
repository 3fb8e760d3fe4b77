"""The messages between the two ends of a call. Fields are only appended."""

from typing import Annotated
from uuid import uuid4

from msgspec import Meta, Struct, msgpack

from mpreg_client.wire.error_details import details_of
from mpreg_client.wire.frames import ErrorText, Path
from mpreg_client.wire.outcomes import error_of
from mpreg_client.wire.payload import encode_payload
from mpreg_client.wire.service_errors import service_error
from mpreg_core.errors import InvalidInputError, MpregError
from mpreg_core.frames.codec import DECODE_ERRORS
from mpreg_core.names import PARTS, SERVICE_CHARACTERS_MAX, Name

LAST_SEGMENT = "mpreg-last-segment"
"""This header marks a reply whose payload is a `Segment`. By it, the caller notices that parts were lost."""

STOP_S = 1.0
"""Time for one end to tell the other that it aborts."""


class End(Struct, frozen=True, array_like=True):
    """The end of one direction, with an error if there is a `code`. `details` are its `ErrorDetails`."""

    code: Name = ""
    message: ErrorText = ""
    retry_after_ms: int = 0
    details: bytes = b""

    def error(self, where: str = "") -> MpregError:
        """Return the error. The handler has run."""
        if (details := details_of(self.details)).classes:
            return service_error(details, self.message, where)
        return error_of(self.code, self.message, where, delivered=True, retry_after_ms=self.retry_after_ms)


class Address(Struct, frozen=True, array_like=True):
    """Where to resume a call: the private `service` of its instance at `node`. The others are as in `Reply`."""

    service: Name
    node: Name
    instance: Name
    path: Annotated[Path, Meta(min_length=1)]


class Segment(Struct, array_like=True):
    """The content of a part.

    - `call` is a random name that the instance has chosen. Only who knows it can resume the call.
    - `number` is that of the first of the `items`, or else of the next item. An `end` follows them.
    - `received` acknowledges items. `credit` is the total cost up to which the peer may begin another one.
    - `epoch` grows whenever the sender goes back. `gap_in` is the peer's last epoch in which an item was missing.
    - If it `is_probe`, the peer responds at once. A `reset` aborts both directions.
    - If it `is_blocked`, all items are sent, and the next one waits for credit.
    """

    call: Name
    number: int = 0
    items: list[bytes] = []
    end: End | None = None
    received: int = 0
    credit: int = 0
    epoch: int = 1
    gap_in: int = 0
    is_probe: bool = False
    reset: End | None = None
    address: Address | None = None
    is_blocked: bool = False

    def encode(self) -> bytes:
        """Return the payload of a part. It has the form of a program's bytes, so that recordings redact it."""
        return encode_payload(msgpack.encode(self))


class Resume(Struct):
    """The payload of the request that resumes a call. A later one has a higher `attempt`."""

    call: str
    attempt: int


_decoder = msgpack.Decoder(Segment)


def segment_of(payload: bytes) -> Segment:
    """Decode the payload of a part. Raises `InvalidInputError`."""
    try:
        return _decoder.decode(memoryview(payload)[1:])
    except DECODE_ERRORS as error:
        raise InvalidInputError(f"expected a part of a stream, got something else: {error}") from None


def parts_of(service: str) -> str:
    """Return a new name for the private service of one instance: others at its node may serve the same service.

    It ends with `service`, whose grants then apply, unless it would be too long.
    """
    name = f"{PARTS}{uuid4().hex[-16:]}"
    return f"{name}.{service}" if 0 < len(service) < SERVICE_CHARACTERS_MAX - len(name) else name
