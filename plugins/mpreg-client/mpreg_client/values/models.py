"""The types of pydantic. It is no dependency, and is imported only for a type of its own."""

from collections.abc import Iterator, Mapping
from types import NoneType
from typing import Annotated, Any, Literal, NamedTuple, get_args, get_origin

from mpreg_client.values.annotations import (
    Field,
    by_class,
    by_type,
    class_of,
    fields_of,
    hints_of,
    is_union,
    reachable,
)

_TAKE_ANY_INPUT = ("BeforeValidator", "WrapValidator", "PlainValidator")


def is_model(kind: Any) -> bool:
    """True for a subclass of `BaseModel`."""
    return hasattr(class_of(kind), "model_validate_json")


def is_secret(it: Any) -> bool:
    """True for `SecretStr` and the like, and for their objects."""
    return hasattr(it, "get_secret_value")


def has_schema(it: Any) -> bool:
    """True for a class or for metadata that tells pydantic how to validate, such as `HttpUrl` or `AfterValidator`."""
    return hasattr(it, "__get_pydantic_core_schema__")


def is_field_info(it: Any) -> bool:
    """True for what pydantic's `Field` returns, or that of FastAPI or SQLModel."""
    return any(base.__name__ == "FieldInfo" for base in type(it).__mro__)


def is_rule(metadata: Any) -> bool:
    """True for a constraint or a validator in `Annotated` that pydantic enforces, and msgspec would ignore."""
    if is_field_info(metadata):
        return bool(metadata.metadata or metadata.discriminator)
    return has_schema(metadata) or any(it.__module__ == "annotated_types" for it in type(metadata).__mro__)


def takes_any_input(metadata: Any) -> bool:
    """True for a validator that runs before the type is checked."""
    return type(metadata).__name__ in _TAKE_ANY_INPUT


def is_strict(metadata: list[Any]) -> bool:
    """True if some metadata lets pydantic take only objects of the declared class."""
    return any(getattr(it, "strict", False) or (is_field_info(it) and is_strict(it.metadata)) for it in metadata)


def is_json_text(metadata: list[Any]) -> bool:
    """True if one of these is pydantic's `Json`, which reads JSON from a string, but writes it without one."""
    classes = [it if isinstance(it, type) else type(it) for it in metadata]
    return any((it.__module__, it.__name__) == ("pydantic.types", "Json") for it in classes)


def base64_encoder(metadata: list[Any]) -> Any:
    """Return the encoder in the metadata of `Base64Str` and the like, or None."""
    encoders = [getattr(it, "encoder", None) for it in metadata]
    return next((it for it in encoders if getattr(it, "__module__", "") == "pydantic.types"), None)


def is_base64(value: str | bytes, encoder: Any) -> bool:
    """True if an encoder writes a value for some other one of its type."""
    try:
        decoded = encoder.decode(raw := value.encode() if isinstance(value, str) else value)
        if isinstance(value, str):
            decoded.decode()
    except ValueError:
        return False
    return bool(raw) and b"".join(encoder.encode(decoded).splitlines()) == b"".join(raw.splitlines())


def is_validated_record(kind: Any) -> bool:
    """True for a pydantic dataclass, and for another record with pydantic's `Field` as a default, or its config."""
    cls = class_of(kind)
    defaults = (it.default for it in getattr(cls, "__dataclass_fields__", {}).values())
    is_configured = hasattr(cls, "__pydantic_config__") or hasattr(cls, "__pydantic_validator__")
    return not is_model(cls) and (is_configured or any(map(is_field_info, defaults)))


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


@by_type
def sent_fields(kind: Any) -> tuple[Field, ...]:
    """Return the fields of a record, except those that it excludes from its JSON."""
    return tuple(it for it in fields_of(kind) or () if not (it.info and it.info.exclude))


def field_of(record: object, name: str) -> Any:
    """Return the value of a field, or None if it has none. `getattr` would warn of a deprecated one, or load a row."""
    stored = getattr(record, "__dict__", {})
    return stored.get(name) if name in stored or is_model(type(record)) else getattr(record, name, None)


@by_class
def computed_fields(cls: Any) -> tuple[Field, ...]:
    """Return the members that a model only writes. Before pydantic 2.6, only its objects have a list of them."""
    found = []
    for name, it in getattr(getattr(cls, "__pydantic_decorators__", None), "computed_fields", {}).items():
        kind = hints_of(it.func).get("return", it.info.return_type)
        found.append(Field(name, it.info.alias or name, kind, True))
    return tuple(found)


def schemas_in(cls: Any) -> Iterator[dict[str, Any]]:
    """Yield each part of a model's core schema, which also describes the types inside it."""
    cls.model_rebuild(raise_errors=False)
    stack, seen = [vars(cls).get("__pydantic_core_schema__")], set()
    while stack:
        if isinstance(it := stack.pop(), dict | list | tuple) and id(it) not in seen:
            seen.add(id(it))
            stack += it.values() if isinstance(it, dict) else it
            if isinstance(it, dict) and type(it.get("type")) is str:
                yield it


class Writing(NamedTuple):
    """The facts about a model's class that decide how it is encoded."""

    runs_code: bool
    """It has a serializer or a computed field, at any depth."""
    is_open: bool
    """It may hold objects of classes that it does not declare, as in an `Any`."""
    has_floats: bool
    nan_styles: frozenset[str]
    """Each `ser_json_inf_nan` in it: null, constants or strings."""
    overrides_dump: bool


@by_class
def writing_of(cls: Any) -> Writing:
    """Return how a model is encoded."""
    schemas = list(schemas_in(cls))
    types, configs = {it["type"] for it in schemas}, [it.get("config", {}) for it in schemas]
    return Writing(
        "computed-field" in types
        or any("function" in it.get("serialization", ()) or it.get("serialization_exclude_if") for it in schemas),
        not types.isdisjoint(("any", "is-instance", "function-plain", "json"))
        or any(it in (Any, list, dict, tuple) for it in reachable(cls))
        or any(it.get("extra_fields_behavior") == "allow" or it.get("polymorphic_serialization") for it in configs),
        "float" in types,
        frozenset(it.get("ser_json_inf_nan", "null") for it in configs),
        cls.model_dump_json.__module__ != "pydantic.main" or hasattr(cls.model_dump_json, "__wrapped__"),
    )


def extras_of(value: object) -> Mapping[str, Any]:
    """Return the members that a model has beside its fields."""
    return getattr(value, "__pydantic_extra__", None) or {}


class Shape(NamedTuple):
    """How pydantic writes and reads a record."""

    optional: dict[str, str]
    """The key of each field that may be unset, by its name."""
    defaults: dict[str, Any]
    """By key. A `Literal` has none here: it may be the discriminator of a union, which pydantic requires."""
    nested: tuple[Field, ...]
    """The fields whose type has a record inside."""
    moved: dict[str, list[Any]]
    """The path at which it reads each member that it would not find by its key."""
    computed: set[str]
    """The keys that it only writes."""
    is_root: bool
    texts: set[str]
    """The keys of the fields of type `Json`."""


@by_type
def shape_of(kind: Any) -> Shape:
    """Return the shape of a record. That of any other type is empty."""
    fields = [it for it in fields_of(kind) or () if it.info is not None]
    optional = [it for it in sent_fields(kind) if is_model(kind) and not it.is_required]
    read = [path for it in fields for path in input_paths(it)]
    computed = {it.key for it in computed_fields(class_of(kind))}
    return Shape(
        {it.name: it.key for it in optional},
        {it.key: _default(it.info) for it in optional if get_origin(it.kind) is not Literal},
        tuple(it for it in sent_fields(kind) if any(fields_of(each) is not None for each in reachable(it.kind))),
        {it.key: input_paths(it)[0] for it in fields if [it.key] not in read},
        computed - {path[0] for path in read},
        getattr(kind, "__pydantic_root_model__", False),
        {it.key for it in sent_fields(kind) if _is_json_field(it)},
    )


def _is_json_field(field: Field) -> bool:
    kinds = get_args(field.kind) if is_union(field.kind) else [field.kind]
    inside = [each for it in kinds for each in getattr(it, "__metadata__", [it])]
    is_alone = sum(it is not NoneType for it in kinds) == 1
    return is_alone and is_json_text([*inside, *getattr(field.info, "metadata", ())])


def _default(info: Any) -> Any:
    return info.default_factory() if info.default_factory in (list, dict) else info.default


def is_asymmetric(kind: Any) -> bool:
    """True if pydantic reads a record by other members than it writes."""
    fields = fields_of(kind) or ()
    return bool(shape_of(kind).computed or shape_of(kind).texts) or any(
        it.info and [it.key] != input_paths(it)[0] for it in fields
    )


def input_paths(field: Field) -> list[list[Any]]:
    """Return the places in an object at which pydantic looks for a field."""
    alias = field.info.validation_alias or field.name
    return [getattr(it, "path", [it]) for it in getattr(alias, "choices", [alias])]
