"""Finds the code of a program that runs when a record is read or compared, without running it."""

import dis
import inspect
import sys
from collections.abc import Iterator
from enum import Enum, Flag
from itertools import pairwise
from types import CodeType, FunctionType, MemberDescriptorType
from typing import Annotated, Any, get_args, get_origin

from mpreg_client.values.annotations import Field, by_class, class_of, fields_of
from mpreg_client.values.hooks import hooks_of
from mpreg_client.values.models import has_schema, is_field_info

_LIBRARIES = sys.stdlib_module_names | {"msgspec", "pydantic", "pydantic_core", "sqlmodel", "typing_extensions"}
_CONSTRUCTORS = ("__init__", "__post_init__", "__attrs_post_init__", "model_post_init", "__setattr__")
_REPLACERS = ("__new__", "__get_pydantic_core_schema__", "model_validate_json", "model_dump_json")
_ONLY_SELECT = ("Discriminator", "SerializeAsAny", "Tag")
_READS_ANY_FIELD = frozenset({"getattr", "vars", "__dict__", "items", "values", "asdict", "model_dump"})
_ASSIGNS = "assigns to ."
_WRITES = frozenset({"STORE_SLICE", "STORE_SUBSCR", "setattr", "__setattr__", "force_setattr", "update", "model_copy"})


def is_library(it: Any) -> bool:
    """True for a class or a function of the standard library, of msgspec or of pydantic."""
    return str(getattr(it, "__module__", "")).partition(".")[0] in _LIBRARIES


def _written(cls: Any, names: tuple[str, ...]) -> list[Any]:
    """Return those methods of a class and its bases that neither a library has, nor a decorator has generated."""
    methods = [vars(base)[it] for base in cls.__mro__ if not is_library(base) for it in names if it in vars(base)]
    functions = [inspect.unwrap(it) for it in methods]
    return [it for it in functions if isinstance(it, FunctionType) and not (is_library(it) or _is_generated(it))]


def _is_generated(function: FunctionType) -> bool:
    code = function.__code__
    return code.co_filename.startswith("<") and code.co_qualname != function.__qualname__


def _decorated(cls: Any, *groups: str) -> list[Any]:
    decorators = getattr(cls, "__pydantic_decorators__", None)
    return [it for group in groups for it in getattr(decorators, group, {}).values()]


def has_own_equality(cls: Any) -> bool:
    """True if the program decides when two objects of a class are equal."""
    return bool(_written(cls, ("__eq__",)))


def has_own_form(cls: Any) -> bool:
    """True if the program decides on a record's whole JSON, or on the class that is made of it."""
    wraps = any(it.info.mode == "wrap" for it in _decorated(cls, "model_validators"))
    return wraps or bool(_written(cls, _REPLACERS) or _decorated(cls, "model_serializers"))


def transforms(metadata: Any) -> bool:
    """True for a validator or a serializer in `Annotated` that may return another value."""
    if is_field_info(metadata):
        return any(map(transforms, metadata.metadata))
    if hasattr(metadata, "func"):
        return type(metadata).__name__ not in ("BeforeValidator", "AfterValidator") or not _only_checks(metadata.func)
    return has_schema(metadata) and type(metadata).__name__ not in _ONLY_SELECT


def runs_code(kind: Any) -> bool:
    """True if reading a resolved type may run code of the program. The types inside it do not count."""
    if get_origin(kind) is Annotated:
        return any(map(_calls, get_args(kind)[1:]))
    if not isinstance(cls := class_of(kind), type):
        return False
    if issubclass(cls, Enum):
        return not issubclass(cls, Flag) and bool(_written(cls, ("_missing_", "__eq__")))
    if (fields := fields_of(kind)) is None:
        return bool(hooks_of(kind)) or not is_library(cls)
    defaults = [
        *(it.info for it in fields),
        *getattr(cls, "__dataclass_fields__", {}).values(),
        *getattr(cls, "__private_attributes__", {}).values(),
        *getattr(cls, "__struct_defaults__", ()),
    ]
    factories = [getattr(it, name, None) for it in defaults for name in ("default_factory", "factory")]
    return bool(
        _written(cls, _CONSTRUCTORS + _REPLACERS)
        or _decorated(cls, "validators", "root_validators", "field_validators", "model_validators")
        or hasattr(cls, "__attrs_attrs__")
        or any(_calls(it.info) or _is_computed(cls, it) for it in fields)
        or any(callable(it) and it not in (list, dict, set) for it in factories)
    )


def _calls(metadata: Any) -> bool:
    is_inside = is_field_info(metadata) and any(map(_calls, [*metadata.metadata, metadata.discriminator]))
    return (
        is_inside
        or transforms(metadata)
        or any(callable(getattr(metadata, it, None)) for it in ("func", "discriminator"))
    )


def _is_computed(cls: Any, field: Field) -> bool:
    it = inspect.getattr_static(cls, field.name, None)
    return hasattr(it, "__set__") and not (field.info or isinstance(it, MemberDescriptorType) or issubclass(cls, tuple))


def may_rewrite(cls: Any, field: Field) -> bool:
    """True if code of a record's class may give a field another value than its type reads.

    A constructor counts if it assigns to the field, or if it names the field and may assign to something inside it.
    """
    names = {field.name, field.key, "*"}
    for_fields = _decorated(cls, "validators", "field_validators", "field_serializers")
    return (
        any(names.intersection(it.info.fields) and not _only_checks(it.func) for it in for_fields)
        or any(it.name == field.name and (it.converter or it.eq_key) for it in getattr(cls, "__attrs_attrs__", ()))
        or _is_computed(cls, field)
        or field.name in _rewritten_by_constructors(cls)
    )


@by_class
def _rewritten_by_constructors(cls: Any) -> set[str]:
    validators = _decorated(cls, "model_validators", "root_validators")
    early = _words([it.func for it in validators if it.info.mode != "after"], cls)  # they return what they change
    late = _words([*_written(cls, _CONSTRUCTORS), *(it.func for it in validators)], cls)
    fields = fields_of(cls) or ()
    names, assigned = {it.name for it in fields}, _assigned(late)
    words = late if late & _WRITES or any(it[0] != "_" for it in assigned - names) else early | assigned
    return names if words & (_READS_ANY_FIELD - names) else {it.name for it in fields if words & {it.name, it.key}}


def _assigned(words: set[str]) -> set[str]:
    return {it.removeprefix(_ASSIGNS) for it in words if it.startswith(_ASSIGNS)}


def _only_checks(validator: Any) -> bool:
    """True for a function that returns its first argument as it came, unless it raises."""
    if not isinstance(function := getattr(validator, "__func__", validator), FunctionType):
        return False
    code, words = function.__code__, _words([function], getattr(validator, "__self__", None))
    argument = code.co_varnames[: code.co_argcount][inspect.ismethod(validator) :][:1]
    for before, it in pairwise(dis.get_instructions(code)):
        is_loaded = before.opname.startswith("LOAD_FAST") and (before.argval,) == argument and not it.is_jump_target
        if it.opname.startswith("RETURN") and not is_loaded:
            return False
        if "STORE_FAST" in it.opname and set(it.argrepr.split(", ")).intersection(argument):
            return False
    return not (words & _WRITES or _assigned(words))


def _words(functions: list[Any], cls: Any) -> set[str]:
    """Return the names, strings and operations in some functions, and in the methods and functions that they name."""
    words: set[str] = set()
    seen = set()
    for each in functions:
        it = inspect.unwrap(getattr(each, "__func__", each))
        if isinstance(it, FunctionType) and it not in seen and not is_library(it):
            seen.add(it)
            words |= (own := set(_words_in(it.__code__)))
            modules = [vars(module) for name in own if type(module := it.__globals__.get(name)) is type(sys)]
            scopes = [it.__globals__, *modules, *map(vars, getattr(cls, "__mro__", ()))]
            named = [scope.get(name) for scope in scopes for name in own]
            functions += [other for other in named if type(other) in (FunctionType, classmethod, staticmethod)]
    return words


def _words_in(code: CodeType) -> Iterator[str]:
    yield from code.co_names
    yield from (_ASSIGNS + it.argval if it.opname == "STORE_ATTR" else it.opname for it in dis.get_instructions(code))
    for it in code.co_consts:
        if isinstance(it, CodeType):
            yield from _words_in(it)
        else:
            yield from (each for each in (it if isinstance(it, tuple | frozenset) else [it]) if type(each) is str)
