"""The encoding of the payloads of requests, replies and messages: JSON text, or a marker followed by raw bytes.

No JSON text begins with the marker, so the two forms are never confused.
"""

from collections.abc import Callable

import msgspec

from mpreg_client.values.annotations import SCALARS
from mpreg_client.values.changes import check_unchanged, may_change
from mpreg_client.values.encoding import (
    NOT_ENCODED,
    TOO_DEEP,
    check_plain,
    encode_json,
    explain,
    is_object,
    may_hold_nan,
)
from mpreg_client.values.exclusions import without_excluded
from mpreg_client.values.hooks import BYTES, hooks_of
from mpreg_client.values.marks import unmarked
from mpreg_client.wire.call_form import split_form
from mpreg_core.api.messages import Body, Json, Payload
from mpreg_core.errors import HandlerError, InvalidInputError
from mpreg_core.limits import REQUEST_BYTES_MAX

JSON_TYPE, BYTES_TYPE = "application/json", "application/octet-stream"
"""The media types of both forms, for HTTP."""

_MARK = b"\0"
_decode_json: Callable[[bytes], Json] = msgspec.json.Decoder().decode
_EXACT, _PLAIN = SCALARS - {float}, frozenset((dict, list))


def encode_payload(payload: Payload) -> bytes:
    """Encode a payload for the wire. Raises `InvalidInputError` if it is neither JSON nor bytes.

    That error is a `ChangedValueWarning` if its own class would read it as another value.
    """
    if isinstance(payload, BYTES):
        return _MARK + payload
    try:
        if (cls := type(payload)) in _EXACT:
            return encode_json(payload)
        if cls in _PLAIN:
            text = encode_json(payload)
        elif is_object(cls) or (isinstance(payload, tuple) and hasattr(cls, "_fields")):
            if b"null" in (text := encode_json(sent := without_excluded(payload))) and may_hold_nan(sent):
                check_plain(msgspec.to_builtins(sent, enc_hook=lambda checked: None), True, [])
            if may_change(payload):
                check_unchanged([payload])
            return text
        elif (hooks := hooks_of(cls)) and hooks.sent_as is bytes:
            return _MARK + bytes(hooks.encode(payload))
        else:
            text = encode_json(payload)
        objects: list[object] = []
        check_plain(payload, b"null" in text and may_hold_nan(payload), objects)
        if objects:
            check_unchanged(objects)
            if (sent := without_excluded(payload)) is not payload:
                return encode_json(sent)
    except NOT_ENCODED as error:
        raise InvalidInputError(f"expected a payload of JSON or of bytes alone: {explain(error, payload)}") from None
    return text


def with_form(payload: bytes, form: bytes) -> bytes:
    """Append an encoded `CallForm` to JSON, if it fits into a request. Bytes are always the value of one parameter."""
    return payload if payload.startswith(_MARK) or len(payload) + len(form) > REQUEST_BYTES_MAX else payload + form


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
        return _decode_json(payload)
    except RecursionError:
        raise HandlerError(f"expected JSON, got {payload[:40]!r}: {TOO_DEEP}") from None
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise HandlerError(f"expected JSON, got {payload[:40]!r}: {error}") from error


def carry(payload: Body) -> tuple[Json, bytes | None]:
    """A payload for two fields of a JSON object: `payload`, and `payload_base64` if it is bytes.

    Raises `InvalidInputError` as `encode_payload` does.
    """
    if isinstance(payload, BYTES):
        return None, bytes(payload)
    sent: Json = msgspec.to_builtins(decode_payload(encode_payload(payload)))  # the bytes of a hook become base64
    return sent, None


def to_content(payload: bytes) -> tuple[str, bytes]:
    """A payload as an HTTP body: its media type and content."""
    return (BYTES_TYPE, payload[1:]) if payload.startswith(_MARK) else (JSON_TYPE, unmarked(split_form(payload)[0]))


def from_content(media_type: str, content: bytes) -> bytes:
    """The payload in an HTTP body. Only `application/octet-stream` says that it is bytes. Raises `HandlerError`."""
    if media_type.partition(";")[0].strip().lower() == BYTES_TYPE:
        return _MARK + content
    payload = content or b"null"
    decode_payload(payload)
    return payload
