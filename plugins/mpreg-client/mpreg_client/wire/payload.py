"""The encoding of the payloads of requests, replies and messages: JSON text, or a marker followed by raw bytes.

No JSON text begins with the marker, so the two forms are never confused.
"""

import re
from collections.abc import Awaitable, Iterable
from math import isfinite
from typing import Any

import msgspec

from mpreg_core.api.messages import Body, Json, Payload
from mpreg_core.errors import HandlerError, InvalidInputError

JSON_TYPE, BYTES_TYPE = "application/json", "application/octet-stream"
"""The media types of both forms, for HTTP."""

_MARK = b"\0"
_BYTES = (bytes, bytearray, memoryview)
_ROWS = (list, tuple, set, frozenset)
_SCALARS = frozenset({str, int, float, bool, type(None)})
_EXACT = _SCALARS - {float}
_DONE = _SCALARS | {msgspec.Raw}
_NO_NUMBER = "JSON cannot hold NaN or an infinity; send None or a string instead"
_NAN_PACKED = re.compile(rb"\xcb[\x7f\xff][\xf0-\xff]")
"""MessagePack's prefix of a float whose exponent has all bits set. Other values may have these bytes, too."""
_NO_JSON = (msgspec.MsgspecError, RecursionError, UnicodeDecodeError)


def encode_payload(payload: Payload) -> bytes:
    """Encode a payload for the wire. Raises `InvalidInputError` if it is neither JSON nor bytes."""
    if isinstance(payload, _BYTES):
        return _MARK + payload
    try:
        text = msgspec.json.encode(payload, enc_hook=model_json)
        if type(payload) not in _EXACT:
            check_json(payload, text)
    except (TypeError, ValueError, OverflowError, RecursionError, msgspec.MsgspecError) as error:
        raise InvalidInputError(f"expected a payload of JSON or of bytes alone: {error}") from None
    return text


def model_json(value: Any) -> msgspec.Raw:
    """A pydantic model, which msgspec does not know. Its JSON has the aliases: pydantic reads it by them."""
    if not hasattr(value, "model_dump_json"):
        raise TypeError(f"mpreg cannot send objects of type {type(value).__name__}{await_hint(value)}")
    text: bytes = value.model_dump_json(by_alias=True).encode()
    style = value.model_config.get("ser_json_inf_nan", "null")  # of NaN and the infinities: null, constants or strings
    if style == "constants" or (style == "null" and b"null" in text):
        check_plain(value.model_dump(mode="json"), numbers=True)
    return msgspec.Raw(text)


def await_hint(value: object) -> str:
    """Return the end of an error message about a value, if the program has forgotten to await it."""
    if not isinstance(value, Awaitable):
        return ""
    name = getattr(value, "__qualname__", "").rpartition("<locals>.")[2]
    return f"; an `await` is missing before {f'`{name}(...)`' if name else 'it'}"


def check_json(value: object, text: bytes) -> None:
    """Raise `TypeError` or `ValueError` if `text`, a value's JSON, does not say all that the value does.

    Bytes would arrive as base64 text, and NaN and the infinities as null.
    """
    check_plain(value, numbers=b"null" in text and _may_hold_nan(value))


def _may_hold_nan(value: object) -> bool:
    """False if a value certainly holds neither NaN nor an infinity. MessagePack has them, and is made much faster
    than a walk through the value."""
    try:
        return _NAN_PACKED.search(msgspec.msgpack.encode(value, enc_hook=_checked)) is not None
    except (TypeError, ValueError, OverflowError):  # JSON can hold more than MessagePack
        return True


def check_plain(value: object, *, numbers: bool) -> None:
    """Raise `TypeError` for bytes in lists and dicts, and with `numbers` also `ValueError` for NaN and infinities.

    Bytes in an object, as in a dataclass, are no error: its type reads them from base64.
    """
    if isinstance(value, dict):
        inside: Iterable[object] = [*value, *value.values()]
    elif isinstance(value, _ROWS):
        inside = value
    elif isinstance(value, _BYTES):
        raise TypeError("JSON cannot hold bytes; put them into base64 yourself")
    else:
        if isinstance(value, float) and not isfinite(value):
            raise ValueError(_NO_NUMBER)
        if numbers and type(value) not in _DONE:
            check_plain(msgspec.to_builtins(value, enc_hook=_checked), numbers=True)
        return
    if numbers and float in set(map(type, inside)) and not all(isfinite(x) for x in inside if type(x) is float):
        raise ValueError(_NO_NUMBER)
    if not _SCALARS.issuperset(map(type, inside)):  # most values hold nothing else
        for item in inside:
            if type(item) not in _SCALARS:
                check_plain(item, numbers=numbers)


def _checked(model: object) -> None:
    """In place of a pydantic model, whose numbers `model_json` has checked."""


def is_payload(payload: bytes) -> bool:
    """True if a message's payload can be decoded by every receiver."""
    try:
        decode_payload(payload)
    except HandlerError:
        return False
    return True


def decode_payload(payload: bytes) -> Body:
    """Raises `HandlerError` if it is neither JSON text nor marked bytes."""
    if payload.startswith(_MARK):
        return payload[1:]
    try:
        decoded: Json = msgspec.json.decode(payload)
    except _NO_JSON as error:
        raise HandlerError(f"expected JSON, got {payload[:40]!r}: {error}") from error
    return decoded


def carry(payload: Body) -> tuple[Json, bytes | None]:
    """A payload for two fields of a JSON object: `payload`, and `payload_base64` if it is bytes.

    Raises `InvalidInputError` as `encode_payload` does.
    """
    if isinstance(payload, _BYTES):
        return None, bytes(payload)
    encode_payload(payload)
    return payload, None


def to_content(payload: bytes) -> tuple[str, bytes]:
    """A payload as an HTTP body: its media type and content."""
    return (BYTES_TYPE, payload[1:]) if payload.startswith(_MARK) else (JSON_TYPE, payload)


def from_content(media_type: str, content: bytes) -> bytes:
    """The payload in an HTTP body. Only `application/octet-stream` says that it is bytes. Raises `HandlerError`."""
    if media_type.partition(";")[0].strip().lower() == BYTES_TYPE:
        return _MARK + content
    payload = content or b"null"
    decode_payload(payload)
    return payload
