"""Leaves out the fields that a dataclass excludes with pydantic's `Field`. msgspec would encode them all."""

import sys
from collections import deque
from copy import copy
from typing import Any, get_args, get_origin

from msgspec import Struct, structs

from mpreg_client.values.annotations import SCALARS, by_class, class_of, fields_of, reachable
from mpreg_client.values.models import is_field_info, is_model

_ROWS = (list, tuple, set, frozenset, deque)


def without_excluded(value: Any) -> Any:
    """Return a value in which each such dataclass is a dict of its other fields. Without any, return it as it is."""
    return _cleaned(value) if "pydantic.fields" in sys.modules else value


def _cleaned(value: Any) -> Any:
    cls = type(value)
    if cls in SCALARS:
        return value
    if isinstance(value, dict):
        items = _all_cleaned(value.values())
        return value if items is None else dict(zip(value, items, strict=True))
    if isinstance(value, _ROWS):
        return _all_cleaned(value) or value
    if _has_excluding_dict(cls):
        return cls.__pydantic_serializer__.to_python(value)
    infos, inner = _inspected(cls)
    if infos:
        fields = ((it.name, getattr(value, it.name)) for it in fields_of(cls) or ())
        return {name: _cleaned(it) for name, it in fields if not any(_excludes(of, it) for of in infos.get(name, ()))}
    cleaned = value
    for name in inner:
        if (new := _cleaned(old := getattr(value, name, None))) is not old:
            cleaned = copy(value) if cleaned is value else cleaned
            (structs.force_setattr if isinstance(value, Struct) else object.__setattr__)(cleaned, name, new)
    return cleaned


def _all_cleaned(items: Any) -> list[Any] | None:
    """Return None if no item changes."""
    if all(cls in SCALARS or _is_leaf(cls) for cls in set(map(type, items))):
        return None
    cleaned = list(map(_cleaned, items))
    return None if all(new is old for new, old in zip(cleaned, items, strict=True)) else cleaned


def _excludes(info: Any, value: object) -> bool:
    return bool(info.exclude or ((test := getattr(info, "exclude_if", None)) and test(value)))


@by_class
def _is_leaf(cls: Any) -> bool:
    return not issubclass(cls, (dict, *_ROWS)) and not any(_inspected(cls))


@by_class
def _has_excluding_dict(cls: Any) -> bool:
    """True for a pydantic dataclass with a `TypedDict` that excludes an item. Only pydantic can find such dicts."""
    if is_model(cls) or "__pydantic_serializer__" not in vars(cls):
        return False
    dicts = (it for it in map(class_of, reachable(cls)) if isinstance(it, type) and issubclass(it, dict))
    given = (info for it in dicts for field in fields_of(it) or () for info in get_args(field.kind))
    return any(info.exclude for info in filter(is_field_info, given))


@by_class
def _inspected(cls: Any) -> tuple[dict[str, list[Any]], tuple[str, ...]]:
    """Return the `Field`s with which a class may exclude fields, and its fields that may hold another record.

    A model has neither, because pydantic encodes all that is in it.
    """
    fields = () if is_model(cls) else fields_of(cls) or ()
    declared, infos = getattr(cls, "__dataclass_fields__", {}), {}
    for it in (each for each in fields if each.name in declared):
        given = filter(is_field_info, (it.info, declared[it.name].default, *get_args(it.kind)))
        if found := [info for info in given if info.exclude or getattr(info, "exclude_if", None)]:
            infos[it.name] = found
    return infos, tuple(it.name for it in fields if any(map(_may_hold_record, reachable(it.kind))))


def _may_hold_record(kind: Any) -> bool:
    """False for a scalar, and for a generic type, whose arguments say what it holds."""
    return kind not in SCALARS and not (get_origin(kind) and get_args(kind) and fields_of(class_of(kind)) is None)
