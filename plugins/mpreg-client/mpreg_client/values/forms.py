"""The form of a type's JSON: an array, an object, or anything."""

import typing
from collections import deque
from collections.abc import Hashable, Iterable, Mapping
from enum import Enum
from types import NoneType
from typing import Annotated, Any, get_args, get_origin

import msgspec

from mpreg_client.values.annotations import (
    class_of,
    fields_of,
    is_union,
    reachable,
    resolved,
)
from mpreg_client.values.hooks import BYTES
from mpreg_client.values.user_code import (
    is_library,
)

ROWS = (list, tuple, set, frozenset, deque)
UNTYPED = (Any, object, Hashable, typing.Hashable)


def is_untyped(kind: Any) -> bool:
    """True if a type takes any JSON in some place."""
    return any(
        it in UNTYPED or (form_of(it) and not get_args(it) and fields_of(it) is None and is_library(it))
        for it in reachable(kind)
    )


def members_of(kind: Any, metadata: list[Any]) -> list[Any]:
    """Return the members of a union in their order, except None. Their metadata is added to the list."""
    if get_origin(kind := resolved(kind)) is Annotated:
        metadata += get_args(kind)[1:]
        return members_of(get_args(kind)[0], metadata)
    if is_union(kind):
        return [each for it in get_args(kind) for each in members_of(it, metadata)]
    return [] if kind in (NoneType, msgspec.UnsetType) else [kind]


def form_of(kind: Any) -> type | None:
    """Return `list` for a type that is a JSON array, and `dict` for one that is an object."""
    if not isinstance(cls := class_of(kind), type) or issubclass(cls, (str, Enum, *BYTES)):
        return None
    if fields_of(kind) is not None:
        is_array = issubclass(cls, tuple) or getattr(getattr(cls, "__struct_config__", None), "array_like", False)
        return list if is_array else dict
    is_abstract = cls.__module__ == "collections.abc" and issubclass(cls, Iterable)
    return dict if issubclass(cls, Mapping) else list if is_abstract or issubclass(cls, ROWS) else None


def is_record(kind: Any) -> bool:
    """True for a record whose objects have its class. Those of a TypedDict do not."""
    return fields_of(kind) is not None and not issubclass(class_of(kind), dict)
