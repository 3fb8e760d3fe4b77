"""The fields of a JSON body that decide its route. All else is checked for its syntax, and makes no object."""

import msgspec
from msgspec import Raw, Struct

from mpreg_core import DECODE_ERRORS
from mpreg_route_openai.errors import invalid

ABSENT = Raw()

VALUES_MAX, NAME_BYTES_MAX = 2_000_000, 8 * 1024
"""Bounds on the values in a body, and on a model's name or a key. With them, no body delays other requests for long."""

_NOT_BEFORE_VALUE = bytes(it for it in range(256) if it not in b",[{")


class Fields(Struct, gc=False):
    """A request of any kind. Its parts are left as JSON, because the server judges them."""

    model: Raw = ABSENT
    prompt_cache_key: Raw = ABSENT
    tools: Raw = ABSENT
    instructions: Raw = ABSENT
    messages: Raw = ABSENT
    input: Raw = ABSENT
    prompt: Raw = ABSENT


_decode, _decode_text = msgspec.json.Decoder(Fields).decode, msgspec.json.Decoder(str).decode


def fields_of(body: bytes) -> Fields:
    """Decode a body. Raises `ApiError`."""
    if len(body) > VALUES_MAX and (count := len(body.translate(None, _NOT_BEFORE_VALUE))) > VALUES_MAX:
        raise invalid(f"expected at most {VALUES_MAX} commas and opening brackets in the body, got {count}")
    try:
        try:
            return _decode(body)
        except msgspec.DecodeError:  # JavaScript writes half a surrogate pair if it has cut a text within an emoji
            return _decode(body.replace(b"\\ud", b"\\u0").replace(b"\\uD", b"\\u0"))
    except RecursionError:
        raise invalid("expected a JSON object as the body, got one that is nested too deeply") from None
    except DECODE_ERRORS as error:
        raise invalid(f"expected a JSON object as the body: {error!s:.200}") from None


def name_in(field: Raw) -> str | None:
    """Return a field's value if that is a short text, and not empty."""
    try:
        return (_decode_text(field) or None) if 0 < len(field) <= NAME_BYTES_MAX else None
    except DECODE_ERRORS:
        return None
