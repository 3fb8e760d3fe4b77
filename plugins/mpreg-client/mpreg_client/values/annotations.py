"""The structure of type annotations: unions, generics, and the fields of records.

A record is a dataclass, a Struct, a TypedDict, a NamedTuple, a class of attrs or a pydantic model.
"""

import dataclasses
import inspect
import re
import sys
import typing
from collections.abc import Callable, Iterator, Mapping
from functools import lru_cache, wraps
from types import NoneType, SimpleNamespace, UnionType
from typing import Annotated, Any, Literal, NamedTuple, TypeVar, Union, get_args, get_origin, get_type_hints

import msgspec

from mpreg_core.signatures import NOT_DEFINED, annotations_of

TYPES_CACHED = 4_096
SCALARS = frozenset({str, int, float, bool, NoneType})
NOT_EVALUATED = (*NOT_DEFINED, AttributeError, TypeError, SyntaxError)
_QUALIFIERS = ("Final", "Required", "NotRequired", "ReadOnly")
_CONTAINER_MODULES = ("builtins", "collections", "collections.abc")


class Field(NamedTuple):
    """A field of a record. `key` is its name in JSON, and `info` is pydantic's `FieldInfo`, if it has one."""

    name: str
    key: str
    kind: Any
    is_required: bool
    info: Any = None


def by_type[R](function: Callable[[Any], R]) -> Callable[[Any], R]:
    """Cache a function of an annotation. Some have no hash, because of their metadata."""
    cached = lru_cache(TYPES_CACHED)(function)

    @wraps(function)
    def call(kind: Any) -> R:
        try:
            return cached(kind)
        except TypeError:
            if _has_hash(kind):
                raise
        return function(kind)

    return call


def by_class[R](function: Callable[[Any], R]) -> Callable[[Any], R]:
    """Cache a function of a class."""
    return lru_cache(TYPES_CACHED)(function)


def _has_hash(kind: Any) -> bool:
    try:
        hash(kind)
    except TypeError:
        return False
    return True


def name_of(kind: Any) -> str:
    """Return a type's name for an error message."""
    return kind.__name__ if isinstance(kind, type) and not get_args(kind) else str(kind)


def class_of(kind: Any) -> Any:
    """Return `Page` for `Page[int]`, and any other class as it is."""
    return get_origin(kind) or getattr(kind, "__pydantic_generic_metadata__", {}).get("origin") or kind


def resolved(kind: Any) -> Any:
    """Return what a `NewType`, a type alias, a type variable or a qualifier such as `Final` stands for."""
    origin = get_origin(kind) or kind
    if isinstance(kind, TypeVar):
        return resolved(kind.__bound__ or Any)
    if is_alias(kind):
        return resolved(substituted(_aliased(origin), dict(zip(origin.__type_params__, get_args(kind), strict=False))))
    if not isinstance(origin, type) and getattr(origin, "_name", None) in _QUALIFIERS:
        return resolved(get_args(kind)[0]) if get_args(kind) else Any
    if hasattr(origin, "__supertype__"):
        return resolved(origin.__supertype__)
    return NoneType if kind is None else kind


def qualifiers_of(hint: Any) -> set[str]:
    """Return the names of the qualifiers around the type of a field. They nest in any order, also with `Annotated`."""
    if (origin := get_origin(hint)) is Annotated:
        return qualifiers_of(get_args(hint)[0])
    name = "" if isinstance(origin, type) else getattr(origin, "_name", "")
    return {name, *qualifiers_of(get_args(hint)[0])} if name in _QUALIFIERS else set()


def is_alias(kind: Any) -> bool:
    """True for what a `type` statement or `TypeAliasType` makes."""
    return type(get_origin(kind) or kind).__name__ == "TypeAliasType"


@by_class
def _aliased(alias: Any) -> Any:
    if (alias.__module__, alias.__name__) == ("pydantic.types", "JsonValue"):
        return Any
    try:  # one of `TypeAliasType` may name itself in a string
        holder = SimpleNamespace(__annotations__={"it": alias.__value__})
        return get_type_hints(holder, scope_of(alias), {alias.__name__: alias}, include_extras=True)["it"]
    except NOT_EVALUATED:
        return alias.__name__


def annotated(kind: Any, metadata: list[Any]) -> Any:
    """Return a type with some metadata, if there is any."""
    return Annotated[kind, *metadata] if metadata else kind


def is_union(kind: Any) -> bool:
    """True for `A | B` and `Union[A, B]`."""
    return get_origin(kind) in (Union, UnionType)


def is_container(kind: Any) -> bool:
    """True for a collection of the standard library with arguments, such as `list[int]`."""
    origin: Any = get_origin(kind)
    return (
        getattr(origin, "__module__", "") in _CONTAINER_MODULES and hasattr(origin, "__iter__") and bool(get_args(kind))
    )


@by_type
def alternatives(kind: Any) -> tuple[Any, ...]:
    """Return the members of a union, or else the type itself, without metadata."""
    kind = resolved(kind)
    if get_origin(kind) is Annotated:
        return alternatives(get_args(kind)[0])
    return tuple(each for it in get_args(kind) for each in alternatives(it)) if is_union(kind) else (kind,)


def type_variables(kind: Any) -> tuple[Any, ...]:
    """Return the type variables that an annotation leaves open."""
    if isinstance(kind, type):
        return tuple(getattr(kind, "__pydantic_generic_metadata__", {}).get("parameters", ()))
    return (kind,) if isinstance(kind, TypeVar) else tuple(getattr(kind, "__parameters__", ()))


def substituted(kind: Any, bindings: Mapping[Any, Any]) -> Any:
    """Replace the type variables in an annotation."""
    if not (bindings and (variables := type_variables(kind))):
        return kind
    arguments = tuple(bindings.get(it, it) for it in variables)
    return arguments[0] if isinstance(kind, TypeVar) else kind[arguments]


def bindings_of(kind: Any) -> dict[type, dict[Any, Any]]:
    """Return the values of the type variables of a class, and those of each of its bases."""
    cls = get_origin(kind) or kind
    found = {cls: dict(zip(getattr(cls, "__parameters__", ()), get_args(kind), strict=False))}
    for base in vars(cls).get("__orig_bases__", cls.__bases__):
        if isinstance(origin := get_origin(base) or base, type) and not origin.__module__.startswith("typing"):
            found |= bindings_of(substituted(base, found[cls]))
    return found


class Undefined(type):
    """Stands for an annotation with a name that is not defined, or not yet."""

    annotation: Any
    owner: Any

    def __instancecheck__(cls, instance: object) -> bool:
        return True


def text_of(annotation: Any) -> str:
    """Return an annotation as text."""
    return str(getattr(annotation, "__forward_arg__", annotation))


def scope_of(owner: Any) -> dict[str, Any]:
    """Return the global names of a class, an alias or a function."""
    if isinstance(owner, type) or is_alias(owner):
        return getattr(sys.modules.get(owner.__module__), "__dict__", {})
    return getattr(inspect.unwrap(owner), "__globals__", {})


def evaluated(annotation: Any, owner: Any) -> Any:
    """Return the type in one annotation of a class or a function. Raises one of `NOT_EVALUATED`."""
    body = {"__annotations__": {"it": annotation}, "__type_params__": getattr(owner, "__type_params__", ())}
    if isinstance(owner, type):  # only a class may have a `ClassVar` or a `Final`
        return get_type_hints(type("Owner", (), body), dict(vars(owner)), scope_of(owner), include_extras=True)["it"]
    return get_type_hints(SimpleNamespace(**body), scope_of(owner), include_extras=True)["it"]


def remedy_for(error: Exception) -> str:
    """Return what to do about an annotation that cannot be evaluated."""
    return "install what it imports" if isinstance(error, ImportError) else "import it outside of `if TYPE_CHECKING`"


@by_class
def hints_of(owner: Any) -> dict[str, Any]:
    """As `get_type_hints`, with an `Undefined` for each annotation that cannot be evaluated."""
    try:
        return get_type_hints(owner, include_extras=True)
    except NOT_EVALUATED:
        owners = reversed(owner.__mro__) if isinstance(owner, type) else [owner] if callable(owner) else []
    return {name: _hint(it, each) for each in owners for name, it in annotations_of(each).items()}


def _hint(annotation: Any, owner: Any) -> Any:
    try:
        return evaluated(annotation, owner)
    except NOT_EVALUATED:
        kind: Any = Undefined(text := text_of(annotation), (), {"annotation": annotation, "owner": owner})
    if qualifier := re.match(r"(?:\w+\.)?(ClassVar|NotRequired|Optional)\[", text):
        return getattr(typing, qualifier[1])[kind]
    return kind | None if re.search(r"^None \||\| None$", text) else kind


@by_type
def fields_of(kind: Any) -> tuple[Field, ...] | None:
    """Return the fields of a record, or None for any other type."""
    cls = get_origin(kind) or kind
    if not isinstance(cls, type) or (declared := _declared(cls)) is None:
        return None
    hints, bindings = hints_of(cls), bindings_of(kind)
    owners = {name: base for base in reversed(cls.__mro__) for name in annotations_of(base)}

    def typed(it: Field) -> Field:
        owner = owners.get(it.name, cls)
        hint = hints.get(it.name, Any) if it.info is None else it.kind
        qualifiers = qualifiers_of(hint)  # a TypedDict does not see them in a string
        is_required = "Required" in qualifiers or (it.is_required and "NotRequired" not in qualifiers)
        return it._replace(kind=substituted(hint, bindings.get(owner, {})), is_required=is_required)

    return tuple(map(typed, declared))


def _declared(cls: Any) -> list[Field] | None:
    if "__pydantic_validator__" in vars(cls):
        if hasattr(cls, "model_rebuild"):
            cls.model_rebuild(raise_errors=False)  # as pydantic does at the first use of a model
        infos = cls.model_fields if hasattr(cls, "model_rebuild") else cls.__pydantic_fields__
        return [
            Field(name, it.serialization_alias or name, it.annotation, it.is_required(), it)
            for name, it in infos.items()
        ]
    if issubclass(cls, msgspec.Struct):
        names, keys, defaults = cls.__struct_fields__, cls.__struct_encode_fields__, cls.__struct_defaults__
        defaults = (msgspec.NODEFAULT,) * (len(names) - len(defaults)) + defaults
        return [
            Field(name, key, Any, it is msgspec.NODEFAULT) for name, key, it in zip(names, keys, defaults, strict=True)
        ]
    if hasattr(cls, "__dataclass_fields__"):
        required = {it.name: it.default is it.default_factory for it in dataclasses.fields(cls)}  # both are missing
    elif hasattr(cls, "__attrs_attrs__"):
        required = {it.name: repr(it.default) == "NOTHING" for it in cls.__attrs_attrs__}
    elif hasattr(cls, "__required_keys__"):
        required = {name: name in cls.__required_keys__ for name in annotations_of(cls)}
    elif hasattr(cls, "_field_defaults"):
        required = {name: name not in cls._field_defaults for name in cls._fields}
    else:
        return None
    return [Field(name, name, Any, is_required) for name, is_required in required.items()]


@by_type
def extra_items_of(kind: Any) -> Any:
    """Return the type of a TypedDict's undeclared items (PEP 728), or None if it may have none, or does not say."""
    if not hasattr(get_origin(kind) or kind, "__extra_items__"):
        return None
    for cls, bindings in bindings_of(kind).items():  # a subclass does not inherit the attributes
        if getattr(cls, "__closed__", None) is not None:
            break
        if hasattr(cls, "__extra_items__") and not repr(cls.__extra_items__).endswith("NoExtraItems"):
            extra = substituted(_hint(cls.__extra_items__, cls), bindings)
            return None if resolved(extra) in (typing.Never, typing.NoReturn) else extra
    return None


def parts_of(kind: Any) -> list[Any]:
    """Return the types directly inside a resolved one."""
    if get_origin(kind) is Annotated:
        return [get_args(kind)[0]]
    if is_union(kind) or is_container(kind):
        return [it for it in get_args(kind) if it is not ...]
    extra = extra_items_of(kind)
    return [it.kind for it in fields_of(kind) or ()] + ([] if extra is None else [extra])


def reachable(kind: Any, parts: Callable[[Any], list[Any]] = parts_of) -> Iterator[Any]:
    """Yield a type and all those inside it, resolved, and each once."""
    seen: list[Any] = []
    stack = [kind]
    while stack:
        if (it := resolved(stack.pop())) not in seen:
            seen.append(it)
            yield it
            stack += parts(it)


@by_type
def is_recursive(kind: Any) -> bool:
    """True for an alias that contains itself, with no record in between."""

    def arguments(it: Any) -> list[Any]:
        return parts_of(it) if fields_of(it) is None else []

    return is_alias(kind) and resolved(kind) in [
        resolved(each) for it in reachable(kind, arguments) for each in arguments(it)
    ]


def has_tags_of(data: Any, kind: Any) -> bool:
    """False if a JSON object contradicts a `Literal` field of a record."""
    return not isinstance(data, dict) or all(key not in data or data[key] in tags for key, tags in _tags(kind))


@by_type
def _tags(kind: Any) -> list[tuple[str, list[Any]]]:
    literals = [it for it in fields_of(kind) or () if get_origin(it.kind) is Literal]
    return [(it.key, [getattr(tag, "value", tag) for tag in get_args(it.kind)]) for it in literals]
