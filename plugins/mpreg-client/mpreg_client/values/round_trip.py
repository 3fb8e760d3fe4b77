"""Finds out at the sender whether a record's own class would read its JSON as an equal value."""

import warnings
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from operator import methodcaller
from types import NoneType
from typing import Annotated, Any, Literal, get_args, get_origin
from uuid import UUID

import msgspec

from mpreg_client.values.annotations import (
    SCALARS,
    alternatives,
    by_class,
    by_type,
    class_of,
    fields_of,
    is_container,
    is_union,
    parts_of,
    reachable,
    type_variables,
)
from mpreg_client.values.decoding import check_readable, is_native, read
from mpreg_client.values.encoding import NOT_ENCODED, check_plain, encode_json, may_hold_nan
from mpreg_client.values.hooks import hooks_of
from mpreg_client.values.models import (
    extras_of,
    field_of,
    has_schema,
    is_model,
    is_plain_model,
    is_validated_record,
    sent_fields,
)
from mpreg_core.errors import ChangedValueWarning

PATH_CHARACTERS_MAX = 120

_REMEDY = "; give the field the type of its value, or send the value as it should arrive"
_EXACT = (*SCALARS, bytes, bytearray, date, datetime, time, timedelta, Decimal, UUID, msgspec.UnsetType)


def warn_of_change(objects: list[Any], *, keeps_marks: bool = True) -> None:
    """Warn if one of some objects would change. It is no error, because programs may rely on that."""
    if change := _first_change(objects, keeps_marks):
        check_plain(objects, True, [])  # NaN is an error, whatever the filters are
        warnings.warn(ChangedValueWarning(change + _REMEDY), stacklevel=1)


def change_as(value: Any, kind: Any, name: str) -> str:
    """Say how a value would change at a receiver that reads it as a type, if it would. The text begins with `name`."""
    if (cls := type(value)) in alternatives(kind) and cls not in (dict, list, tuple, set, frozenset):
        if (check := quick_check(cls)) is None or check(value, b""):
            return ""
    elif kind is Any or hooks_of(cls) or _keeps_values(kind):
        return ""
    with suppress(*NOT_ENCODED):  # the sender or the receiver reports that
        got = read(msgspec.json.decode(text := encode_json(value)), kind, text)
        if (change := _difference(value, got, name)) and not _is_converted(value, got, kind):
            return change + _REMEDY
    return ""


def _first_change(objects: list[Any], keeps_marks: bool) -> str:
    checks = {cls: check for cls in set(map(type, objects)) if (check := quick_check(cls)) and _nested(cls) != ()}
    for it in objects if checks else ():
        if (check := checks.get(type(it))) and not check(it, b"") and (change := _round_trip(it, keeps_marks)):
            return type(it).__name__ + change
    return ""


def _keeps_values(kind: Any) -> bool:
    classes = _nested(list[kind])
    return classes is not None and not any(map(type.__subclasses__, classes))


@by_class
def quick_check(cls: Any) -> Callable[[Any, bytes], bool] | None:
    """Return a test that is True for most records of a class that arrive whole. Any other class has none.

    It takes a record, and its JSON if that is at hand. Then it also looks for NaN.
    """
    if fields_of(cls) is None:
        return None
    try:
        check_readable(cls)
        classes = _nested(cls)
    except (TypeError, RecursionError):  # no receiver has this class
        return None
    decode = msgspec.json.Decoder(cls).decode if is_native(cls) else getattr(cls, "model_validate_json", None)
    encode = methodcaller("model_dump_json", by_alias=True) if is_model(cls) else encode_json

    def by_reading(record: Any, text: bytes) -> bool:
        try:
            return decode is not None and (decode(text or encode(record)) == record) is True
        except Exception:  # `_round_trip` finds out why
            return False

    def by_types(record: Any, text: bytes) -> bool:
        if classes and any(map(type.__subclasses__, classes)):
            return by_reading(record, text)
        return not (b"null" in text and may_hold_nan(record))

    return by_reading if classes is None else by_types


@by_type
def _nested(kind: Any) -> tuple[type, ...] | None:
    """Return the records inside a type if only an object of a subclass of theirs can change, and else None."""
    if not all(map(_is_exact, reachable(kind))):
        return None
    inside = (each for it in parts_of(kind) for each in reachable(it))
    return tuple(
        {get_origin(it) or it for it in inside if get_origin(it) is not Annotated and fields_of(it) is not None}
    )


def _is_exact(kind: Any) -> bool:
    """True if a type reads what it writes, provided that the types inside it do."""
    if get_origin(kind) is Annotated:
        return not any(map(has_schema, get_args(kind)[1:]))
    if is_union(kind):
        return sum(it not in (NoneType, msgspec.UnsetType) for it in alternatives(kind)) == 1
    if fields_of(kind) is None:
        is_enum = isinstance(kind, type) and issubclass(kind, Enum)
        return kind in _EXACT or is_enum or is_container(kind) or get_origin(kind) is Literal
    if is_model(kind):
        return is_plain_model(kind)
    cls = class_of(kind)
    return not (is_validated_record(kind) or hasattr(cls, "__post_init__") or hasattr(cls, "__attrs_attrs__"))


def _round_trip(record: Any, keeps_marks: bool) -> str:
    text = encode_json(record)
    try:
        got = read(msgspec.json.decode(text), type(record), text if keeps_marks else b"")
    except TypeError:  # no receiver has this class
        return ""
    except ValueError:
        return " is refused by its own class when that reads its JSON"
    try:
        return _difference(record, got, "")
    except RecursionError:
        return " is nested too deeply to be compared"


def _difference(sent: Any, got: Any, path: str) -> str:
    """Describe the first place at which two values differ.

    It names no value, key or index: those may be secret, and Python keeps each distinct text of a warning.
    """
    with suppress(Exception):  # an array has no truth value, and a program's `__eq__` may raise anything
        if sent == got:
            return ""
    here = path[:PATH_CHARACTERS_MAX]
    if isinstance(sent, dict) and isinstance(got, dict):
        if sent.keys() != got.keys():
            return f"{here} would arrive with other keys"
        inside = [(it, got[key]) for key, it in sent.items()]
    elif isinstance(sent, dict) and fields_of(type(got)) is not None:
        return ""  # it takes the declared type
    elif class_of(type(sent)) is not class_of(type(got)):
        return f"{here} is of type {type(sent).__name__}, and would arrive as {type(got).__name__}"
    elif fields_of(type(sent)) is not None:
        return _difference_in_fields(sent, got, path)
    elif isinstance(sent, list | tuple | deque) and len(sent) == len(got):
        inside = list(zip(sent, got, strict=True))
    else:
        return "" if _is_equivalent(sent, got) else f"{here} would arrive with another value"
    return next(filter(None, (_difference(one, other, f"{path}[...]") for one, other in inside)), "")


def _difference_in_fields(sent: Any, got: Any, path: str) -> str:
    uncompared = [it.name for it in getattr(sent, "__dataclass_fields__", {}).values() if not it.compare]
    for it in sent_fields(type(sent)):
        one, other, here = field_of(sent, it.name), field_of(got, it.name), f"{path}.{it.name}"
        if it.name in uncompared or not (how := _difference(one, other, here)):
            continue
        if type_variables(it.kind) and not path:  # only the receiver knows the type
            objects: list[object] = []
            with suppress(TypeError):
                check_plain(one, False, objects)
            if change := _first_change(objects, True):
                return f"{here}: {change}"
        elif not _is_converted(one, other, it.kind):
            return how
    return _difference(extras_of(sent), extras_of(got), path)


def _is_converted(sent: Any, got: Any, kind: Any) -> bool:
    """True if a value only takes the type that its field declares, as a tuple does in a `list[int]`."""
    if (
        type(sent) is tuple
        and type(got) is list
        and all(it is NoneType or is_container(it) for it in alternatives(kind))
    ):
        return not _difference(list(sent), got, "")
    return _keeps_values(kind) and _has_same_json(sent, got)


def _is_equivalent(sent: Any, got: Any) -> bool:
    """For two objects of one class for which `==` is not True."""
    if isinstance(sent, datetime) and sent.tzinfo and got.tzinfo:  # in a repeated hour, no two zones are equal: PEP 495
        return bool(sent.astimezone(UTC) == got.astimezone(UTC))
    with suppress(Exception):
        if sent.__class__.__eq__ is not object.__eq__ and (sent == sent) is True:
            return False
    with suppress(*NOT_ENCODED):
        return encode_json(sent) == encode_json(got)
    return True


def _has_same_json(sent: Any, got: Any) -> bool:
    with suppress(*NOT_ENCODED):
        return bool(msgspec.json.decode(encode_json(sent)) == msgspec.json.decode(encode_json(got)))
    return False
