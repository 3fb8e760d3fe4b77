"""From a value to JSON. What JSON would falsify for every receiver is refused."""

import re
from collections.abc import Awaitable, Iterable
from math import isfinite
from typing import Any

import msgspec

from mpreg_client.values.annotations import SCALARS, fields_of
from mpreg_client.values.hooks import BYTES, hooks_of
from mpreg_client.values.model_json import marked
from mpreg_client.values.models import adapter_of, field_of, has_schema, is_secret
from mpreg_client.values.secrets import MaskedError, check_unmasked

NOT_ENCODED = (TypeError, ValueError, OverflowError, RecursionError, msgspec.MsgspecError)
"""What the functions of this module raise."""

TOO_DEEP = "it is nested too deeply, or contains itself; flatten it"

_ROWS = (list, tuple, set, frozenset)
_DONE = SCALARS | {msgspec.Raw}
_NO_NUMBER = "JSON cannot hold NaN or an infinity; send None or a string instead"
_NAN_PACKED = re.compile(rb"\xcb[\x7f\xff][\xf0-\xff]")
"""MessagePack's prefix of a float whose exponent has all bits set. Other values may have these bytes, too."""


class _BareSecretError(TypeError):
    """A secret outside of a model. Its argument is that secret."""


def _encode_other(value: Any) -> Any:
    """Return what msgspec encodes in place of an object that it does not know."""
    if hasattr(value, "model_dump_json"):
        return model_json(value)
    if hooks := hooks_of(type(value)):
        sent = hooks.encode(value)
        check_plain(sent if hooks.sent_as is Any else msgspec.to_builtins(sent, enc_hook=_checked), True, [])
        return sent
    if is_secret(value):
        raise _BareSecretError(value)
    if has_schema(type(value)):
        return msgspec.Raw(adapter_of(type(value)).dump_json(value))
    hint = await_hint(value) or "; convert it, or call `register_type`"
    raise TypeError(f"mpreg cannot send objects of type {type(value).__name__}{hint}")


encode_json = msgspec.json.Encoder(enc_hook=_encode_other).encode


def plain_other(value: object) -> Any:
    """The `enc_hook` for `msgspec.to_builtins`."""
    return msgspec.json.decode(encode_json(value))


def model_json(value: Any) -> msgspec.Raw:
    """Return the JSON of a pydantic model. It has the aliases, as in FastAPI."""
    if "table" in value.model_config and (missing := type(value).model_fields.keys() - vars(value).keys()):
        raise ValueError(
            f"{type(value).__name__}.{min(missing)} is not loaded, as after a commit; refresh the row first"
        )
    text: bytes = value.model_dump_json(by_alias=True).encode()
    style = value.model_config.get("ser_json_inf_nan", "null")  # of NaN and the infinities: null, constants or strings
    if style == "constants" or (style == "null" and b"null" in text):
        check_plain(value.model_dump(mode="json"), True, [])
    check_unmasked(value, text)
    return msgspec.Raw(marked(value, text))


def explain(error: Exception, value: object) -> str:
    """Return why a value was not encoded."""
    if isinstance(error, _BareSecretError):
        return str(MaskedError(_path_to(error.args[0], value), error.args[0]))
    return TOO_DEEP if isinstance(error, RecursionError) else str(error)


def _path_to(wanted: object, value: object) -> str:
    found, seen = [(type(value).__name__, value)], set()
    for path, it in found:
        if it is wanted and it is not value:
            return path
        if id(it) not in seen:
            seen.add(id(it))
            fields = {each.name: field_of(it, each.name) for each in fields_of(type(it)) or ()}
            inside = it.items() if isinstance(it, dict) else enumerate(it) if isinstance(it, _ROWS) else fields.items()
            found += [(f"{path}.{key}", each) for key, each in inside]
    return "the value"


def await_hint(value: object) -> str:
    """Return the end of an error message about a value, if the program has forgotten to await it."""
    if not isinstance(value, Awaitable):
        return ""
    name = getattr(value, "__qualname__", "").rpartition("<locals>.")[2]
    return f"; an `await` is missing before {f'`{name}(...)`' if name else 'it'}"


def may_hold_nan(value: object) -> bool:
    """False if a value certainly holds neither NaN nor an infinity. MessagePack has them, and is made much faster
    than a walk through the value."""
    try:
        return _NAN_PACKED.search(msgspec.msgpack.encode(value, enc_hook=_checked)) is not None
    except (TypeError, ValueError, OverflowError):  # JSON can hold more than MessagePack
        return True


def check_plain(value: object, numbers: bool, objects: list[object]) -> None:
    """Raise `TypeError` for bytes in lists and dicts, and with `numbers` also `ValueError` for NaN and infinities.

    Whatever is no plain collection is added to `objects`. Bytes in one are no error: its type reads them from base64.
    """
    if isinstance(value, dict):
        inside: Iterable[object] = [*value, *value.values()]
    elif isinstance(value, list):
        inside = value
    elif isinstance(value, _ROWS):
        inside = value
        objects += [value] if hasattr(value, "_fields") else ()
    elif isinstance(value, BYTES):
        raise TypeError("JSON cannot hold bytes; put them into base64 yourself")
    else:
        if isinstance(value, float) and not isfinite(value):
            raise ValueError(_NO_NUMBER)
        if type(value) not in _DONE:
            objects.append(value)
            if numbers:
                check_plain(msgspec.to_builtins(value, enc_hook=_checked), True, [])
        return
    if numbers and float in set(map(type, inside)) and not all(isfinite(x) for x in inside if type(x) is float):
        raise ValueError(_NO_NUMBER)
    if not SCALARS.issuperset(map(type, inside)):  # most values hold nothing else
        for item in inside:
            if type(item) not in SCALARS:
                check_plain(item, numbers, objects)


def _checked(other: object) -> None:
    """In place of an object whose numbers `_encode_other` checks."""
