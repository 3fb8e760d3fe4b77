"""Finds the code of a program that runs when a record is read or compared, without running it."""

import dis
import inspect
import sys
from collections.abc import Iterator
from datetime import datetime
from enum import Enum, Flag
from itertools import pairwise
from types import CodeType, FunctionType, MemberDescriptorType
from typing import Annotated, Any, get_args, get_origin

from mpreg_client.values.annotations import Field, by_class, class_of, fields_of, reachable
from mpreg_client.values.hooks import hooks_of
from mpreg_client.values.models import has_schema, is_field_info

_LIBRARIES = sys.stdlib_module_names | {"msgspec", "pydantic", "pydantic_core", "sqlmodel", "typing_extensions"}
_CONSTRUCTORS = ("__init__", "__post_init__", "__attrs_post_init__", "model_post_init", "__setattr__")
_REPLACERS = ("__new__", "__get_pydantic_core_schema__", "model_validate_json", "model_dump_json")
_ONLY_SELECT = ("Discriminator", "InstanceOf", "SerializeAsAny", "Tag")
_READS_ANY_FIELD = frozenset({"getattr", "vars", "__dict__", "items", "values", "asdict", "model_dump"})
_ASSIGNS = "assigns to ."
_WRITES = frozenset({"STORE_SLICE", "STORE_SUBSCR", "setattr", "__setattr__", "force_setattr", "update", "model_copy"})
_PURE_BUILTINS = (
    abs,
    all,
    any,
    bool,
    dict,
    float,
    int,
    isinstance,
    len,
    list,
    max,
    min,
    round,
    set,
    sorted,
    str,
    sum,
    tuple,
)
_PURE_GLOBALS = frozenset(it.__name__ for it in (*_PURE_BUILTINS, TypeError, ValueError))
_PURE_METHODS = frozenset(it for it in (*dir(str), *dir(datetime), "get", "items", "keys", "values") if it[0] != "_")
_SEES_CLASS = frozenset({"type", "__class__", "vars", "__dict__"})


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


def may_equal(cls: Any, other: Any) -> bool:
    """True if a program's `__eq__` may take records of two classes as equal.

    It does not if it looks at the class of the first, or at a field that only the first has.
    """
    if has_own_equality(other):
        return True
    words = _words(_written(cls, ("__eq__",)), cls)
    own = {it.name for it in fields_of(cls) or ()} - {it.name for it in fields_of(other) or ()}
    names_other = any(it.__name__ in words for it in other.__mro__)
    return bool(words) and (names_other or words.isdisjoint({cls.__name__, *own, *_SEES_CLASS}))


def has_implicit_methods(cls: Any) -> bool:
    """True if code of the program runs when an object of a class is compared, hashed or freed."""
    return bool(_written(cls, ("__eq__", "__hash__", "__del__")))


def has_serializers(cls: Any) -> bool:
    """True if methods of a record's class run when it is encoded."""
    return bool(_decorated(cls, "field_serializers", "model_serializers", "computed_fields"))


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
    for_field = _for_field(cls, field, "validators", "field_validators", "field_serializers")
    return (
        not all(_only_checks(it.func) for it in for_field)
        or any(it.name == field.name and (it.converter or it.eq_key) for it in getattr(cls, "__attrs_attrs__", ()))
        or _is_computed(cls, field)
        or field.name in _rewritten_by_constructors(cls)
    )


def may_build_records(cls: Any, field: Field) -> bool:
    """False if the code that may rewrite a field only rearranges it, as a validator that sorts does."""
    decorators = _for_field(cls, field, "validators", "field_validators")
    decorators += _decorated(cls, "model_validators", "root_validators")
    functions = [*_written(cls, _CONSTRUCTORS), *(it.func for it in decorators if not _only_checks(it.func))]
    is_opaque = hasattr(cls, "__attrs_attrs__") or _is_computed(cls, field)
    return is_opaque or not all(is_self_contained(it, cls) for it in functions)


def is_only_formatted(cls: Any, field: Field) -> bool:
    """True if a model's field has a serializer without side effects, and no code that may undo its work."""
    rules = [it for it in field.info.metadata if transforms(it)]
    serializers = [*rules, *_for_field(cls, field, "field_serializers")]
    return (
        bool(serializers)
        and all(type(it).__name__.endswith("Serializer") for it in rules)
        and all(is_self_contained(it.func, Any) and not _words([it.func], cls) & _WRITES for it in serializers)
        and all(_only_checks(it.func) for it in _for_field(cls, field, "validators", "field_validators"))
        and not (_written(cls, _CONSTRUCTORS) or _decorated(cls, "model_validators", "root_validators"))
    )


def _for_field(cls: Any, field: Field, *groups: str) -> list[Any]:
    return [it for it in _decorated(cls, *groups) if {field.name, field.key, "*"}.intersection(it.info.fields)]


def is_self_contained(function: Any, kind: Any) -> bool:
    """True if a function uses only its arguments, the fields inside a type, and pure functions of Python itself."""
    if not isinstance(function := getattr(function, "__func__", function), FunctionType):
        return function in _PURE_BUILTINS
    attributes = _PURE_METHODS.union(field.name for it in reachable(kind) for field in fields_of(it) or ())
    pure, codes = _PURE_GLOBALS - function.__globals__.keys(), [function.__code__]
    for code in codes:
        codes += [it for it in code.co_consts if isinstance(it, CodeType)]
        for it in dis.get_instructions(code):
            allowed = attributes if it.opname.endswith(("_ATTR", "_METHOD")) else pure
            if it.opcode in dis.hasname and it.argval not in allowed:
                return False
    return not (function.__closure__ or function.__defaults__ or function.__kwdefaults__)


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
    steps = [it for it in dis.get_instructions(code) if it.opname not in ("COPY", "TO_BOOL", "NOT_TAKEN", "POP_TOP")]
    for at, step in enumerate(steps):
        yield _ASSIGNS + step.argval if step.opname == "STORE_ATTR" and not _fills_default(steps, at) else step.opname
    for it in code.co_consts:
        if isinstance(it, CodeType):
            yield from _words_in(it)
        else:
            yield from (each for each in (it if isinstance(it, tuple | frozenset) else [it]) if type(each) is str)


def _fills_default(steps: list[dis.Instruction], at: int) -> bool:
    """True for the assignments in `if self.a is None: self.a = ...` and in `self.a = self.a or {}`."""
    jumps = [index for index, it in enumerate(steps[:at]) if "JUMP" in it.opname]
    if not jumps or jumps[-1] < 2:
        return False
    owner, tested, jump, *body = steps[jumps[-1] - 2 : at]
    if not body or (owner.argval, tested.opname, tested.argval) != (body[-1].argval, "LOAD_ATTR", steps[at].argval):
        return False
    if any(jump.offset < steps[it].argval <= steps[at].offset for it in jumps[:-1]):
        return False
    if jump.opname.endswith("IF_NOT_NONE"):
        return bool(jump.argval > steps[at].offset)
    return "IF_TRUE" in jump.opname and [it.opname for it in body[:-1]] in (["BUILD_MAP"], ["BUILD_LIST"])
