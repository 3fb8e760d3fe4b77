"""From a value to JSON. What JSON would falsify for every receiver is refused."""

import re
from collections import deque
from collections.abc import Awaitable, Callable, Iterable
from math import isfinite
from typing import Any

import msgspec

from mpreg_client.values.annotations import SCALARS, by_class, fields_of
from mpreg_client.values.exclusions import without_excluded
from mpreg_client.values.hooks import BYTES, hooks_of
from mpreg_client.values.model_json import marked
from mpreg_client.values.models import adapter_of, field_of, has_schema, is_secret, writing_of
from mpreg_client.values.secrets import MaskedError, check_unmasked
from mpreg_client.values.standard import standard_hooks
from mpreg_core.errors import in_words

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
        sent = without_excluded(hooks.encode(value))
        check_plain(sent if hooks.sent_as is Any else msgspec.to_builtins(sent, enc_hook=_checked), True, [])
        return sent
    if is_secret(value):
        raise _BareSecretError(value)
    if has_schema(type(value)):
        return msgspec.Raw(adapter_of(type(value)).dump_json(value))
    if hooks := standard_hooks(type(value)):
        if may_hold_nan(sent := without_excluded(hooks.enc_hook(value))):
            check_plain(sent, True, [])
        return sent
    hint = await_hint(value) or "; convert it, or call `register_type`"
    raise TypeError(f"mpreg cannot send objects of type {type(value).__name__}{hint}")


encode_json = msgspec.json.Encoder(enc_hook=_encode_other).encode


def plain_other(value: object) -> Any:
    """The `enc_hook` for `msgspec.to_builtins`."""
    return msgspec.json.decode(encode_json(value))


def model_json(value: Any) -> msgspec.Raw:
    """Return the JSON of a pydantic model. It has the aliases, as in FastAPI."""
    if not hasattr(type(value), "__pydantic_serializer__"):  # a proxy, as Flask has
        model = getattr(value.model_dump_json, "__self__", value)
        return msgspec.Raw(value.model_dump_json(by_alias=True)) if model is value else model_json(model)
    if "_sa_instance_state" in value.__dict__:
        _check_not_expired(value)
    text = _dump(value)
    check_unmasked(value, text)
    return msgspec.Raw(marked(value, text))


def _check_not_expired(row: Any) -> None:
    """A column that the query has left out is not expired, and neither is one that a new row lacks."""
    state, missing = row._sa_instance_state, type(row).model_fields.keys() - vars(row).keys()
    if expired := (missing & state.expired_attributes).difference(state.callables):
        raise ValueError(f"{type(row).__name__}.{min(expired)} is not loaded, as after a commit; refresh the row first")


def _dump(model: Any) -> bytes:
    """Run a model's serializers once. Its JSON has null for NaN, so only its data shows that number."""
    runs_code, is_open, has_floats, nan_styles, overrides_dump = writing_of(type(model))
    serializer = model.__pydantic_serializer__
    if overrides_dump:
        text: bytes = model.model_dump_json(by_alias=True).encode()
    elif runs_code and "strings" not in nan_styles:
        from pydantic_core import to_json

        try:
            text = to_json(data := serializer.to_python(model, mode="json", by_alias=True))
        except Exception as error:  # a computed field may raise anything
            raise ValueError(f"encoding {type(model).__name__} raised {in_words(error)}") from error
        if b"NaN" in text or b"Infinity" in text or (b"null" in text and may_hold_nan(data)):
            check_plain(data, True, [])
        return text
    else:
        text = serializer.to_json(model, by_alias=True)
    if has_floats or is_open:
        style = model.model_config.get("ser_json_inf_nan", "null")
        if (style == "constants" or (style == "null" and text.find(b"null") >= 0)) and may_hold_nan(model, _stored):
            check_plain(serializer.to_python(model, mode="json", warnings=False), True, [])
    return text


def _stored(other: Any) -> object:
    """Return the values in a model or a deque, as they are before any serializer."""
    if hasattr(other, "model_dump_json"):
        return other.__dict__, getattr(other, "__pydantic_extra__", None)
    return list(other) if isinstance(other, deque) else float(other) if isinstance(other, float) else None


def explain(error: Exception, value: object) -> str:
    """Return why a value was not encoded."""
    if isinstance(error, _BareSecretError):
        return str(MaskedError(_path_to(error.args[0], value), type(error.args[0])))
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


def _checked(other: object) -> None:
    """In place of an object whose numbers `_encode_other` checks."""


def may_hold_nan(value: object, enc_hook: Callable[[Any], object] = _checked) -> bool:
    """False if a value certainly holds neither NaN nor an infinity. MessagePack has them, and is made much faster
    than a walk through the value."""
    try:
        return _NAN_PACKED.search(msgspec.msgpack.encode(value, enc_hook=enc_hook)) is not None
    except NOT_ENCODED:  # JSON can hold more than MessagePack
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
        if (
            not numbers
            and type(value) is list
            and is_object(type(value[0]))
            and all(map(is_object, {*map(type, value)}))
        ):
            objects += value
            return
        for item in inside:
            if type(item) not in SCALARS:
                check_plain(item, numbers, objects)


@by_class
def is_object(cls: Any) -> bool:
    """True for the class of a record that is no collection."""
    return not issubclass(cls, (dict, *_ROWS)) and fields_of(cls) is not None
