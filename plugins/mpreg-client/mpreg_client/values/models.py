"""The types of pydantic. It is no dependency, and is imported only for a type of its own."""

from collections import deque
from collections.abc import Collection, Iterator, Mapping
from typing import Annotated, Any, Literal, TypeAlias, get_args, get_origin

import msgspec

from mpreg_client.values.annotations import (
    SCALARS,
    Field,
    alternatives,
    by_type,
    class_of,
    fields_of,
    has_tags_of,
    is_container,
    reachable,
)
from mpreg_client.values.marks import with_unset

Unset: TypeAlias = Mapping[int, Collection[str]]
"""The members that the sender has not set, by the `id` of their JSON object."""

_ORDERED = (dict, list, tuple, deque)
_TAKE_ANY_INPUT = ("BeforeValidator", "WrapValidator", "PlainValidator")
_CUSTOM_CODE = (
    "validators",
    "root_validators",
    "field_validators",
    "model_validators",
    "field_serializers",
    "model_serializers",
)
_CUSTOM_SETTINGS = ("json_encoders", "ser_json_", "val_", "str_", "validate_by_alias")


class MaskedError(ValueError):
    """A value holds a secret, of which pydantic would send only the mask."""

    def __init__(self, path: str, secret: object) -> None:
        super().__init__(
            f"{path} is a {type(secret).__name__}, and would arrive masked; to send it, declare a plain type, or reveal"
            " it in a model's `field_serializer`; to send the mask, pass `model_dump(mode='json')`"
        )


def is_model(kind: Any) -> bool:
    """True for a subclass of `BaseModel`."""
    return hasattr(class_of(kind), "model_validate_json")


def is_secret(it: Any) -> bool:
    """True for `SecretStr` and the like, and for their objects."""
    return hasattr(it, "get_secret_value")


def has_schema(it: Any) -> bool:
    """True for a class or for metadata that tells pydantic how to validate, such as `HttpUrl` or `AfterValidator`."""
    return hasattr(it, "__get_pydantic_core_schema__")


def is_rule(metadata: Any) -> bool:
    """True for a constraint or a validator in `Annotated` that pydantic enforces, and msgspec would ignore."""
    if type(metadata).__name__ == "FieldInfo":
        return bool(metadata.metadata or metadata.discriminator)
    return has_schema(metadata) or any(it.__module__ == "annotated_types" for it in type(metadata).__mro__)


def takes_any_input(metadata: Any) -> bool:
    """True for a validator that runs before the type is checked."""
    return type(metadata).__name__ in _TAKE_ANY_INPUT


def is_validated_record(kind: Any) -> bool:
    """True for a pydantic dataclass, and for another record with pydantic's `Field` as a default, or its config."""
    cls = class_of(kind)
    defaults = (it.default for it in getattr(cls, "__dataclass_fields__", {}).values())
    is_configured = hasattr(cls, "__pydantic_config__") or hasattr(cls, "__pydantic_validator__")
    return not is_model(cls) and (is_configured or any(type(it).__name__ == "FieldInfo" for it in defaults))


def is_plain_model(kind: Any) -> bool:
    """True if no code or setting of a model can make it read its own JSON as another value."""
    config, fields = kind.model_config, fields_of(kind) or ()
    return not (
        any(getattr(kind.__pydantic_decorators__, it) for it in _CUSTOM_CODE)
        or kind.__pydantic_post_init__
        or kind.__pydantic_custom_init__
        or config.get("extra") == "allow"
        or any(name.startswith(_CUSTOM_SETTINGS) for name in config)
        or any(has_schema(each) for it in fields for each in it.info.metadata)
        or len({it.key for it in fields}) < len(fields)
        or _is_asymmetric(kind)
    )


@by_type
def adapter_of(kind: Any) -> Any:
    """Return pydantic's validator and serializer of a type. Raises `TypeError`."""
    try:
        from pydantic import PydanticUserError, TypeAdapter
    except ImportError:
        raise TypeError(f"{kind} has constraints that pydantic checks; install it, or use `msgspec.Meta`") from None
    try:
        if get_origin(kind) is Annotated and not _has_config(get_args(kind)[0]):
            return TypeAdapter(kind, config={"arbitrary_types_allowed": True})
        return TypeAdapter(kind)
    except PydanticUserError as error:
        raise TypeError(error.message) from None


def _has_config(kind: Any) -> bool:
    return is_model(kind) or hasattr(kind, "__dataclass_fields__") or hasattr(kind, "__required_keys__")


# sending


def marked(model: Any, text: bytes) -> bytes:
    """Return a model's JSON with the marks of its unset fields. Raises `MaskedError`."""
    has_secrets, nests_defaults, count = _what_to_look_for(type(model))
    if not (has_secrets or nests_defaults or b"****" in text or (count and len(model.model_fields_set) < count)):
        return text
    data = msgspec.json.decode(text)
    unset: list[tuple[dict[str, Any], Collection[str]]] = []
    for path, value, part in _paired(model, data, type(model).__name__, (*_ORDERED, set, frozenset)):
        if is_secret(value):
            if _is_masked(value, part):
                raise MaskedError(path, value)
        elif type(part) is dict and (given := getattr(value, "model_fields_set", None)) is not None:
            keys = {it.key for it in fields_of(type(value)) or () if it.name not in given}
            if keys:
                unset.append((part, keys))
    return with_unset(text, data, unset) if unset else text


def _is_masked(secret: Any, data: Any) -> bool:
    """A serializer may have moved the mask to any place inside `data`."""
    mask = str(secret).removeprefix("b'").removesuffix("'")
    return (
        bool(mask)
        and mask != secret.get_secret_value()
        and msgspec.json.encode(mask)[1:-1] in msgspec.json.encode(data)
    )


@by_type
def _what_to_look_for(kind: Any) -> tuple[bool, bool, int]:
    """Return whether secrets and models with defaults are inside a model, and how many set fields are all."""
    fields = fields_of(kind) or ()
    inside = [each for it in fields for each in reachable(it.kind)]
    nests_defaults = any(not it.is_required for each in inside if is_model(each) for it in fields_of(each) or ())
    return any(map(is_secret, inside)), nests_defaults or kind.model_config.get("extra") == "allow", len(fields)


def _paired(
    value: Any, data: Any, path: str, rows: tuple[type[Collection[Any]], ...]
) -> Iterator[tuple[str, Any, Any]]:
    """Yield a value and each object inside it, with its path and its JSON. `rows` are the collections to enter.

    Where a serializer has changed the shape, an object gets the JSON around it, in a tuple.
    """
    found, seen = [(path, value, data)], {id(value)}
    for path, value, data in found:
        yield path, value, data
        around = data if type(data) is tuple else (data,)
        inside: list[tuple[Any, Any, Any]]
        if isinstance(value, rows):
            items = value.items() if isinstance(value, dict) else enumerate(value)
            parts = list(data.values()) if type(data) is dict else data
            parts = parts if type(parts) is list and len(parts) == len(value) else [around] * len(value)
            inside = [(key, it, part) for (key, it), part in zip(items, parts, strict=True)]
            inside += [("keys()", key, around) for key in value if is_secret(key)] if isinstance(value, dict) else []
        elif getattr(value, "__pydantic_root_model__", False):
            inside = [("root", value.root, data)]
        else:
            members = data if type(data) is dict else {}
            inside = [
                (it.name, field_of(value, it.name), members.get(it.key, around)) for it in sent_fields(type(value))
            ]
            inside += [(key, it, members.get(key, around)) for key, it in extras_of(value).items()]
        for key, it, part in inside:
            if type(it) not in SCALARS and not (part is around and id(it) in seen):  # a serializer may hide a cycle
                seen.add(id(it))
                found.append((f"{path}.{key}", it, part))


@by_type
def sent_fields(kind: Any) -> tuple[Field, ...]:
    """Return the fields of a record, except those that it excludes from its JSON."""
    return tuple(it for it in fields_of(kind) or () if not (it.info and it.info.exclude))


def field_of(record: object, name: str) -> Any:
    """Return the value of a field, or None if it has none. `getattr` would warn of a deprecated one."""
    stored = getattr(record, "__dict__", {})
    return stored[name] if name in stored else getattr(record, name, None)


def extras_of(value: object) -> Mapping[str, Any]:
    """Return the members that a model has beside its fields."""
    return getattr(value, "__pydantic_extra__", None) or {}


# receiving


def read_model(kind: Any, data: Any, unset: Unset) -> Any:
    """Validate JSON data as a model, by pydantic's rules for JSON."""
    given = _as_input(data, kind, unset) if unset or _nests_asymmetric(kind) else data
    model = kind.model_validate_json(msgspec.json.encode(given))
    for _, value, part in _paired(model, data, "", _ORDERED) if unset else ():
        if (keys := unset.get(id(part))) and hasattr(value, "model_fields_set"):
            fields = fields_of(type(value)) or ()
            value.model_fields_set.difference_update(it.name for it in fields if it.key in keys and not it.is_required)
    return model


def validate_record(kind: Any, members: dict[str, Any]) -> Any:
    """Validate a record that msgspec has encoded, so by the names of its fields and not by their aliases."""
    if "__pydantic_validator__" not in vars(class_of(kind)):
        return adapter_of(kind).validate_python(members, by_name=True)
    from pydantic_core import ArgsKwargs

    fields = fields_of(kind) or ()
    given = _renamed(members, {it.name: _input_paths(it)[0] for it in fields if it.info.init is not False})
    later = {it.name: given.pop(it.name) for it in fields if it.info.init is False and it.name in given}
    is_strict = getattr(class_of(kind), "__pydantic_config__", {}).get("strict")  # then the adapter takes only objects
    record = kind(**given) if is_strict else adapter_of(kind).validate_python(ArgsKwargs((), given))
    for name, value in later.items():
        object.__setattr__(record, name, value)
    return record


def _as_input(data: Any, kind: Any, unset: Unset) -> Any:
    """Turn what pydantic writes into what it reads: its aliases may differ, and computed fields are only written."""
    if type(data) not in (dict, list):
        return data
    kinds = [it for it in alternatives(kind) if _may_be(data, it)]
    if not kinds:
        return data
    kind = min(kinds, key=lambda it: _misfit(data, it)) if len(kinds) > 1 else kinds[0]
    fields, arguments = fields_of(kind), get_args(kind)
    if fields is None and type(data) is dict:
        return {key: _as_input(it, arguments[-1], unset) for key, it in data.items()}
    if fields and getattr(kind, "__pydantic_root_model__", False):
        return _as_input(data, fields[0].kind, unset)
    if type(data) is list:
        items = [it.kind for it in fields] if fields else [it for it in arguments if it is not ...]
        return [_as_input(it, items[min(index, len(items) - 1)], unset) for index, it in enumerate(data)]
    moved, computed = _asymmetry(kind)
    members = {key: it for key, it in data.items() if key not in computed}
    left_out = unset.get(id(data), ()) if len(kinds) == 1 else ()  # in a union, pydantic chooses by the members
    for it in fields or ():
        if it.key in members:
            if it.key in left_out and _is_default(it, members[it.key]):
                del members[it.key]  # validators must not see it
            else:
                members[it.key] = _as_input(members[it.key], it.kind, unset)
    return _renamed(members, moved) if moved else members


def _may_be(data: Any, kind: Any) -> bool:
    if getattr(kind, "__pydantic_root_model__", False):
        return True
    if fields_of(kind) is not None:
        return (type(data) is list) == issubclass(class_of(kind), tuple) and has_tags_of(data, kind)
    return is_container(kind) and (type(data) is dict) == issubclass(class_of(kind), Mapping)


def _misfit(data: Any, kind: Any) -> int:
    """Return the number of members that only the data has, or only the JSON of a record."""
    written = {it.key for it in sent_fields(kind)} | _asymmetry(kind)[1]
    return len(written ^ data.keys()) if type(data) is dict else 0


def _is_default(field: Field, data: Any) -> bool:
    """A `Literal` may be the discriminator of a union, which pydantic requires."""
    if field.info is None or get_origin(field.kind) is Literal:
        return False
    factory = field.info.default_factory
    default = factory() if factory in (list, dict) else field.info.default
    return type(default) is type(data) and bool(default == data)


@by_type
def _asymmetry(kind: Any) -> tuple[dict[str, list[Any]], set[str]]:
    """Return the members that a record reads at another path than it writes them, and those that it only writes."""
    fields = [it for it in fields_of(kind) or () if it.info is not None]
    read = [path for it in fields for path in _input_paths(it)]
    decorators = getattr(class_of(kind), "__pydantic_decorators__", None)
    computed = {it.info.alias or name for name, it in decorators.computed_fields.items()} if decorators else set()
    moved = {it.key: _input_paths(it)[0] for it in fields if [it.key] not in read}
    return moved, computed - {path[0] for path in read}


def _is_asymmetric(kind: Any) -> bool:
    return any(_asymmetry(kind)) or any(it.info and [it.key] != _input_paths(it)[0] for it in fields_of(kind) or ())


@by_type
def _nests_asymmetric(kind: Any) -> bool:
    return any(map(_is_asymmetric, reachable(kind)))


def _input_paths(field: Field) -> list[list[Any]]:
    alias = field.info.validation_alias or field.name
    return [getattr(it, "path", [it]) for it in getattr(alias, "choices", [alias])]


def _renamed(members: dict[str, Any], paths: Mapping[str, list[Any]]) -> dict[str, Any]:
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
