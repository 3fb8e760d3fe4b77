"""Makes pydantic read what it has written: with unset fields, computed fields, and aliases of one direction."""

from collections import deque
from collections.abc import Collection, Iterator, Mapping
from typing import Any, get_args

import msgspec

from mpreg_client.values.annotations import (
    alternatives,
    by_class,
    by_type,
    class_of,
    fields_of,
    has_tags_of,
    is_container,
    reachable,
)
from mpreg_client.values.marks import with_unset, with_unset_keys
from mpreg_client.values.models import (
    field_of,
    is_asymmetric,
    sent_fields,
    shape_of,
    writing_of,
)

type Unset = Mapping[int, Collection[str]]
"""The members that the sender has not set, by the `id` of their JSON object."""

_ROWS = (list, tuple, deque)
_shape_of_class = by_class(shape_of)


def marked(model: Any, text: bytes) -> bytes:
    """Return a model's JSON with the marks of its unset fields."""
    shape = _shape_of_class(type(model))
    if not (shape.nested or shape.is_root):
        if not (shape.optional and (names := shape.optional.keys() - model.__pydantic_fields_set__)):
            return text
        if text.rfind(b"{") == 0:
            return with_unset_keys(text, map(shape.optional.__getitem__, names))
    if not _nests_optional(type(model)):
        return text
    writing, dump = writing_of(type(model)), model.__pydantic_serializer__.to_json
    may_repeat = not (writing.runs_code or writing.is_open)
    if may_repeat and dump(model, by_alias=True, exclude_unset=True, warnings=False) == text:
        return text
    data = msgspec.json.decode(text)
    unset = [
        (members, {optional[it] for it in names})
        for given, members, optional in _models_in(model, data, (*_ROWS, set, frozenset))
        if (names := optional.keys() - given)
    ]
    return with_unset(text, data, unset) if unset else text


def read_model(kind: Any, data: Any, unset: Unset) -> Any:
    """Validate JSON data as a model, by pydantic's rules for JSON."""
    kept: list[str] = []
    readable = _as_input(data, kind, unset, kept) if unset or _nests_asymmetric(kind) else data
    if "table" in kind.model_config:  # SQLModel validates a row only here
        model = kind.model_validate(readable)
    else:
        model = kind.model_validate_json(msgspec.json.encode(readable))
    for given, members, optional in _models_in(model, data, _ROWS) if kept else ():  # a set has lost its order
        if keys := unset.get(id(members)):
            given.difference_update([name for name, key in optional.items() if key in keys])
    return model


def _models_in(
    model: Any, whole: Any, rows: tuple[type[Collection[Any]], ...]
) -> Iterator[tuple[set[str], dict[str, Any], dict[str, str]]]:
    """Yield the set fields, the JSON and the optional fields of each model that has any, outermost first."""
    pairs = [(model, whole)]
    for value, data in pairs:
        shape = _shape_of_class(type(value))
        if shape.is_root:
            pairs.append((value.root, data))
        elif type(data) is list:
            pairs += zip(value, data, strict=True) if isinstance(value, rows) and len(value) == len(data) else ()
        elif type(data) is dict:
            if shape.optional:
                yield value.__pydantic_fields_set__, data, shape.optional
            elif isinstance(value, dict):
                keys = data.keys() if value.keys() == data.keys() else value.keys()
                pairs += zip(map(value.get, keys), data.values(), strict=True) if len(value) == len(data) else ()
            elif hasattr(value, "__dataclass_fields__"):  # its class lacks the arguments of a generic one
                pairs += [(field_of(value, it.name), data.get(it.key)) for it in sent_fields(type(value))]
                continue
            for it in shape.nested:
                pairs.append((field_of(value, it.name), data.get(it.key)))


def _as_input(data: Any, kind: Any, unset: Unset, kept: list[str]) -> Any:
    """Turn what pydantic writes into what it reads. Unset members that it needs are added to `kept`."""
    if not (kinds := _candidates((kind, type(data)))):
        return data
    kind, is_union = kinds[0], len(kinds) > 1
    if is_union:
        kind = min(kinds, key=lambda it: (not has_tags_of(data, it), _misfit(data, it)))
        kept.append("")  # pydantic chooses by the members, so none is left out
    shape, unset = shape_of(kind), {} if is_union else unset
    if shape.is_root:
        return _as_input(data, shape.nested[0].kind, unset, kept) if shape.nested else data
    if type(data) is list:
        items = [it.kind for it in fields_of(kind) or ()] or [it for it in get_args(kind) if it is not ...] or [Any]
        return [_as_input(it, items[min(index, len(items) - 1)], unset, kept) for index, it in enumerate(data)]
    if not shape.optional and fields_of(kind) is None:
        return {key: _as_input(it, get_args(kind)[-1], unset, kept) for key, it in data.items()}
    members = data.copy()
    for key in shape.computed:
        members.pop(key, None)
    for key in unset.get(id(data), ()):
        if type(default := shape.defaults.get(key, ...)) is type(members.get(key)) and default == members.get(key):
            members.pop(key, None)  # validators must not see it
        else:
            kept.append(key)
    for it in shape.nested:
        if it.key in members:
            members[it.key] = _as_input(members[it.key], it.kind, unset, kept)
    members |= {key: as_json_text(members[key]) for key in shape.texts if members.get(key) is not None}
    return renamed(members, shape.moved) if shape.moved else members


def as_json_text(data: Any) -> Any:
    """Return the input for pydantic's `Json`. A string is taken to be that already."""
    return data if isinstance(data, str | bytes) else msgspec.json.encode(data).decode()


@by_type
def _candidates(key: tuple[Any, type]) -> list[Any]:
    """Return the members of a union that are written as a JSON array, or as an object."""
    kind, form = key
    return [it for it in alternatives(kind) if form in (dict, list) and _has_form(it, form)]


def _has_form(kind: Any, form: type) -> bool:
    if fields_of(kind) is not None:
        return shape_of(kind).is_root or (form is list) == issubclass(class_of(kind), tuple)
    return is_container(kind) and (form is dict) == issubclass(class_of(kind), Mapping)


def _misfit(data: Any, kind: Any) -> int:
    """Return the number of members that only the data has, or only the JSON of a record."""
    written = {it.key for it in sent_fields(kind)} | shape_of(kind).computed
    return len(written ^ data.keys()) if type(data) is dict else 0


@by_class
def _nests_optional(kind: Any) -> bool:
    return any(shape_of(it).optional for it in reachable(kind))


@by_class
def _nests_asymmetric(kind: Any) -> bool:
    return any(map(is_asymmetric, reachable(kind)))


def renamed(members: dict[str, Any], paths: Mapping[str, list[Any]]) -> dict[str, Any]:
    """Move members to their paths, unless something else is there. A path with an index is left to pydantic."""
    paths = {key: path for key, path in paths.items() if all(type(it) is str for it in path)}
    found = {key: it for key, it in members.items() if key not in paths}
    for key in [key for key in members if key in paths and paths[key][0] not in found]:
        *outer, last = paths[key]
        place = found
        for step in outer:
            place = place.setdefault(step, {})
        place[last] = members[key]
    return found
