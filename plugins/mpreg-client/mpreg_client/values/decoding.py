"""From a payload to a value of a type. Each part of the type is validated by its own library.

msgspec reads the structure. It would ignore pydantic's constraints, and it refuses most unions of classes. So each such
part is replaced by a `_StandIn`, a class that msgspec leaves to `_decode_other`.
"""

from collections.abc import Callable, Iterable, Mapping, Set
from contextlib import suppress
from contextvars import ContextVar
from functools import cache, partial
from itertools import combinations
from types import NoneType
from typing import Annotated, Any, ForwardRef, NamedTuple, get_args, get_origin

import msgspec

from mpreg_client.values.annotations import (
    NOT_EVALUATED,
    Undefined,
    alternatives,
    annotated,
    by_type,
    class_of,
    evaluated,
    extra_items_of,
    fields_of,
    has_tags_of,
    hints_of,
    is_alias,
    is_container,
    is_recursive,
    is_union,
    name_of,
    parts_of,
    qualifiers_of,
    reachable,
    remedy_for,
    resolved,
    scope_of,
)
from mpreg_client.values.encoding import TOO_DEEP, plain_other
from mpreg_client.values.hooks import BYTES, hooks_of, is_custom
from mpreg_client.values.marks import MARK, unset_in
from mpreg_client.values.model_json import Unset, as_json_text, read_model
from mpreg_client.values.model_mirrors import mirror_of
from mpreg_client.values.models import (
    adapter_of,
    base64_encoder,
    has_schema,
    is_base64,
    is_json_text,
    is_model,
    is_rule,
    is_strict,
    is_validated_record,
    takes_any_input,
)
from mpreg_client.values.standard import standard_hooks
from mpreg_client.values.user_code import runs_code
from mpreg_client.values.validated_records import validate_record
from mpreg_core.errors import in_words
from mpreg_core.signatures import NOT_DEFINED

REASON_CHARACTERS_MAX = 300
"""Bounds the reason of each member of a union. Nested unions would double the text at each level."""

_TELL_APART = "declare only one of them, or give each class a `Literal` field with a value of its own"


class _UnreadableTypeError(Exception):
    """JSON cannot be read as this type. msgspec would take a `TypeError` for a fault of the payload."""


_NOT_CONVERTED = (ValueError, TypeError, *NOT_DEFINED, _UnreadableTypeError)


class _StandIn(type):
    """A class whose objects are whatever its `read` returns for JSON data."""

    read: Callable[[Any], Any]

    def __instancecheck__(cls, instance: object) -> bool:
        return True


class _Reading(NamedTuple):
    """One call of `read`. `chosen` has the outcome of each union, so nested ones do not take exponential time."""

    unset: Unset
    chosen: dict[tuple[int, int], tuple[Any, Any]]
    for_pydantic: bool = False
    """pydantic validates the result. It parses the classes of `standard.py` itself, after a program's validators."""


_reading: ContextVar[_Reading] = ContextVar("reading")


def read(payload: Any, kind: Any, encoded: bytes = b"") -> Any:
    """Convert a received payload to a type. `encoded` is the payload as it came, with its marks.

    Raises `ValueError`, whatever the type's own code raises, and `TypeError` if nothing can be read as this type.
    """
    try:
        if is_native(kind) and MARK not in encoded and not isinstance(payload, bytes):
            return msgspec.convert(payload, kind, str_keys=True)
        return _read(payload, kind, encoded)
    except ValueError, TypeError:
        raise
    except _UnreadableTypeError as error:
        raise TypeError(str(error)) from None
    except RecursionError:
        raise ValueError(TOO_DEEP) from None
    except Exception as error:  # the type's own code, as `__post_init__`
        raise ValueError(in_words(error)) from error


def _read(payload: Any, kind: Any, encoded: bytes) -> Any:
    unset: Unset = {}
    if isinstance(payload, bytes):
        if not any(map(_takes_bytes, alternatives(kind))):
            raise ValueError(f"expected JSON, got {payload!r:.80}")
    elif kind is bytes:
        raise ValueError(f"expected bytes, got {payload!r:.80}")
    elif type(payload) is str and str in get_args(kind) and bytes in alternatives(kind):
        return payload  # bytes would have come as they are
    elif MARK in encoded:
        unset = unset_in(encoded, payload)
    if hasattr(kind, "model_validate_json"):
        return read_model(kind, payload, unset)
    token = _reading.set(_Reading(unset, {}))
    try:
        return _convert(payload, kind)
    finally:
        _reading.reset(token)


def _takes_bytes(kind: Any) -> bool:
    return kind in (Any, object, *BYTES) or ((hooks := hooks_of(kind)) is not None and hooks.sent_as is bytes)


def _convert(data: Any, kind: Any) -> Any:
    return msgspec.convert(data, _for_msgspec(kind), str_keys=True, dec_hook=_decode_other)


def _decode_other(kind: Any, data: Any) -> Any:
    if isinstance(kind, _StandIn):
        return kind.read(data)
    if hasattr(kind, "model_validate_json"):
        return read_model(kind, data, _reading.get().unset)
    if hooks := hooks_of(kind):
        return hooks.dec_hook(kind, _convert(data, hooks.sent_as))
    if kind is object:
        return data
    if isinstance(kind, Undefined):
        with suppress(*NOT_EVALUATED):
            return _convert(data, evaluated(kind.annotation, kind.owner))
    if (hooks := standard_hooks(kind)) and not _reading.get().for_pydantic:
        return hooks.dec_hook(kind, _convert(data, hooks.sent_as))
    raise _UnreadableTypeError(_unknown(kind))


def _unknown(kind: Any) -> str:
    if isinstance(kind, Undefined):
        if error := _import_error(kind):
            return f"a name in {kind.__name__!r} is not defined for {kind.owner.__name__}: {error}; {remedy_for(error)}"
        remedy = "define it at the top level of its module, outside of `if TYPE_CHECKING`"
        return f"a name in {kind.__name__!r} is not defined for {kind.owner.__name__}; {remedy}"
    return f"mpreg cannot decode JSON as {kind}; declare another type, or call `register_type` first"


def _import_error(kind: Undefined) -> ImportError | None:
    """Return the error of a lazy import in an annotation, if that is why it cannot be evaluated."""
    try:
        evaluated(kind.annotation, kind.owner)
    except NOT_EVALUATED as error:
        return error if isinstance(error, ImportError) else None
    return None


def check_readable(kind: Any) -> None:
    """Raise `TypeError` for a type that cannot be validated. An unknown class passes if a value can do without it."""
    try:
        for it in reachable(kind, _parts_for_msgspec):
            if isinstance(it, str | ForwardRef):
                raise TypeError(f"the name {it!r} is not defined; define it at the top level of its module")
            msgspec.msgpack.Decoder(_for_msgspec(it))
            if is_union(it) and _needs_stand_in(it):
                _check_distinct(alternatives(it))
        for it in reachable(kind, _required_parts):
            if is_model(it):
                if hasattr(it, "model_rebuild") and not _may_define_more(it):
                    it.model_rebuild()
            elif _is_unknown(it):
                raise TypeError(_unknown(it))
    except NOT_DEFINED as error:
        raise TypeError(in_words(error)) from None
    except RecursionError:
        raise TypeError("it contains itself without end; refer to it only inside a list, a dict or a class") from None


def _is_unknown(kind: Any) -> bool:
    if isinstance(kind, Undefined):
        with suppress(*NOT_EVALUATED):
            return _is_unknown(evaluated(kind.annotation, kind.owner))
        return not _may_define_more(kind.owner) or _import_error(kind) is not None
    is_known = kind is object or is_model(kind) or hooks_of(kind) or standard_hooks(kind) or _needs_stand_in(kind)
    return is_custom(kind) and not (is_known or (parts_of(kind) and not is_container(kind)))


def _may_define_more(cls: type) -> bool:
    """True if a name that a class lacks may be defined before the first call, and is not just for type checkers."""
    return "TYPE_CHECKING" not in scope_of(cls)


def _check_distinct(members: tuple[Any, ...]) -> None:
    def shape(kind: Any) -> object:
        tag = getattr(getattr(class_of(kind), "__struct_config__", None), "tag", None)
        fields = {it.key: (it.kind, it.info and it.info.metadata) for it in fields_of(kind) or ()}
        return tag, fields, extra_items_of(kind)

    for first, second in combinations([it for it in members if fields_of(it) is not None], 2):
        if shape(first) == shape(second):
            raise TypeError(f"{name_of(first)} and {name_of(second)} have the same JSON; {_TELL_APART}")


def _parts_for_msgspec(kind: Any) -> list[Any]:
    if extra_items_of(kind) is not None:  # those are checked only as far as they can be
        return [it.kind for it in fields_of(kind) or ()]
    is_opaque = is_model(kind) or _is_validated(kind) or Any in alternatives(kind)
    return [] if is_opaque or (get_origin(kind) is Annotated and _needs_stand_in(kind)) else parts_of(kind)


def _required_parts(kind: Any) -> list[Any]:
    """Return the types that each value of a type has inside. A union has other members, and a list may be empty."""
    parts, fields = _parts_for_msgspec(kind), fields_of(kind)
    if parts and fields:
        return [it.kind for it in fields if it.is_required]
    is_fixed = get_origin(kind) is Annotated or (get_origin(kind) is tuple and ... not in get_args(kind))
    return parts if is_fixed else []


@by_type
def is_native(kind: Any) -> bool:
    """True if msgspec reads a type alone."""
    return not (kind is bytes or _is_rewritten(kind) or any(map(is_custom, reachable(kind, _parts_for_msgspec))))


def _is_rewritten(kind: Any) -> bool:
    inside = list(reachable(kind, _parts_for_msgspec))
    written = [kind, *(each for it in inside for each in _parts_for_msgspec(it))]
    return any(map(_needs_stand_in, inside)) or any(
        "ReadOnly" in qualifiers_of(it) or (is_alias(it) and _is_refused(it)) for it in written
    )


def _is_refused(kind: Any) -> bool:
    inside = reachable(kind, lambda it: [] if is_model(it) else parts_of(it))
    if is_recursive(kind) or any(is_recursive(each) for it in inside if not is_model(it) for each in parts_of(it)):
        return True  # msgspec would overflow the stack
    try:
        msgspec.msgpack.Decoder(kind)  # as `convert`, it takes any type as a key
    except NOT_EVALUATED:
        return True
    return False


@by_type
def _needs_stand_in(kind: Any) -> bool:
    if get_origin(kind) is Annotated:
        return any(map(is_rule, get_args(kind)[1:])) and _rules_of(kind) is not None
    if is_union(kind):
        return _is_refused(kind)
    if is_container(kind):  # msgspec calls no hook for a key
        return get_origin(kind) in (dict, Mapping) and standard_hooks(get_args(kind)[0]) is not None
    if is_model(kind):
        return False
    if _is_validated(kind) or (has_schema(class_of(kind)) and is_custom(kind) and _rules_of(kind) is not None):
        return True
    if extra_items_of(kind) is not None:  # msgspec would drop them
        return True
    hints = hints_of(class_of(kind)).values() if fields_of(kind) is not None else ()
    return any(isinstance(each, Undefined) for it in hints for each in (it, *get_args(it)))


def _rules_of(kind: Any) -> Any:
    """Return pydantic's adapter for a type, or else for its metadata. Without one, msgspec checks the type alone."""
    with suppress(TypeError, *NOT_DEFINED):
        return adapter_of(kind)
    with suppress(TypeError, *NOT_DEFINED):
        return adapter_of(Annotated[Any, *get_args(kind)[1:]]) if get_origin(kind) is Annotated else None
    return None


def _is_validated(kind: Any) -> bool:
    return is_validated_record(kind) and _rules_of(kind) is not None


@by_type
def _for_msgspec(kind: Any) -> Any:
    """Return a type in which each part that msgspec cannot validate has a stand-in."""
    if _is_endless(kind):
        return _StandIn(name_of(kind), (), {"read": staticmethod(partial(_convert, kind=resolved(kind)))})
    if not (_is_rewritten(kind) and _is_rewritten(kind := resolved(kind))):
        return kind
    if is_container(kind) and not _needs_stand_in(kind):
        return get_origin(kind)[tuple(it if it is ... else _for_msgspec(it) for it in get_args(kind))]
    if get_origin(kind) is Annotated and not _needs_stand_in(kind):
        return Annotated[_for_msgspec(get_args(kind)[0]), *get_args(kind)[1:]]
    return _StandIn(name_of(kind), (), {"read": staticmethod(_reader_of(kind))})


def _is_endless(kind: Any) -> bool:
    """True if rewriting an alias would come back to it. The members of a union are rewritten only when read."""
    return is_recursive(kind) and not is_union(resolved(kind))


def _reader_of(kind: Any) -> Callable[[Any], Any]:
    if get_origin(kind) is Annotated:
        return _reader_with_rules(kind)
    if is_container(kind):
        key, members = get_args(kind)[0], dict.__class_getitem__((str, get_args(kind)[1]))
        return lambda data: {_convert(name, key): it for name, it in _convert(data, members).items()}
    if is_union(kind):
        return partial(_read_union, [it for it in get_args(kind) if it is not msgspec.UnsetType])
    if _is_validated(kind):
        return partial(_read_validated, kind)
    if fields_of(kind) is not None:
        return partial(_read_record, kind, cache(partial(_mirror, kind)))  # later, because it may contain itself
    adapter = adapter_of(kind)
    if is_json_text([kind]):
        return lambda data: adapter.validate_python(as_json_text(data))
    return lambda data: (
        _decode_other(kind, data) if hooks_of(kind) else adapter.validate_json(msgspec.json.encode(data))
    )


def _reader_with_rules(kind: Any) -> Callable[[Any], Any]:
    (inner, *metadata), validate = get_args(kind), _rules_of(kind).validate_python
    if is_json_text(metadata):
        return lambda data: validate(as_json_text(data))
    if encoder := base64_encoder(metadata):
        return lambda data: validate(_as_base64(data, inner, encoder))
    is_lenient = any(map(takes_any_input, metadata)) or any(
        is_custom(it) and not (is_model(it) or (is_strict(metadata) and standard_hooks(it)))
        for it in alternatives(inner)
    )
    inner = annotated(inner, [it for it in metadata if isinstance(it, msgspec.Meta)])
    decode = _convert_or_keep if is_lenient else _convert
    return lambda data: validate(decode(data, inner))


def _as_base64(data: Any, kind: Any, encoder: Any) -> Any:
    """Return the input for `Base64Str` or `Base64Bytes`. Outside of a model, a sender does not encode a string."""
    if type(data) is not kind or is_base64(data, encoder):
        return data
    return encoder.encode(data) if kind is bytes else encoder.encode(data.encode()).decode()


def _convert_or_keep(data: Any, kind: Any) -> Any:
    """Undo msgspec's encoding, such as base64, for pydantic. That decides about whatever msgspec would not write."""
    try:
        return _convert_for_pydantic(data, kind)
    except _NOT_CONVERTED:
        return data


def _convert_for_pydantic(data: Any, kind: Any) -> Any:
    token = _reading.set(_reading.get()._replace(for_pydantic=True))
    try:
        return _convert(data, kind)
    finally:
        _reading.reset(token)


def _read_validated(kind: Any, data: Any) -> Any:
    members, typed = dict(msgspec.convert(data, dict)), 0
    for it in (fields := fields_of(kind) or ()):
        with suppress(KeyError, *_NOT_CONVERTED):
            convert = _convert if is_strict([it.info]) else _convert_for_pydantic
            members[it.name] = convert(members[it.name], it.kind)
            typed += 1
    return validate_record(kind, members, is_whole=typed == len(fields))


def _mirror(kind: Any, replace: Callable[[Any], Any] = _for_msgspec) -> Any:
    """Return a Struct that has the JSON of a record, with stand-ins in its fields."""
    cls, fields = class_of(kind), list(enumerate(fields_of(kind) or ()))
    options: dict[str, Any] = {"array_like": issubclass(cls, tuple)}
    if config := getattr(cls, "__struct_config__", None):
        options = {name: getattr(config, name) for name in ("array_like", "tag", "tag_field", "forbid_unknown_fields")}
    declared = [
        (f"f{index}", replace(resolved(it.kind)), msgspec.NODEFAULT if it.is_required else msgspec.UNSET)
        for index, it in fields
    ]
    keys = {f"f{index}": it.key for index, it in fields}
    return msgspec.defstruct(cls.__name__, declared, kw_only=True, rename=keys, **options)


@by_type
def without_code(kind: Any) -> Any:
    """Return a type that checks JSON as far as the given one does without running code of the program."""
    if not any(map(runs_code, reachable(kind))):
        return kind
    if _is_endless(kind):
        return Any
    origin, arguments = get_origin(kind := resolved(kind)), get_args(kind)
    if origin is Annotated:
        return Any if any(map(takes_any_input, arguments[1:])) else without_code(arguments[0])
    if is_container(kind) and not hooks_of(kind):
        return (list if issubclass(origin, Set) else origin)[tuple(map(without_code, arguments))]
    if is_union(kind):
        check = partial(_check_any, lambda: map(without_code, arguments))
    elif is_model(kind) or is_validated_record(kind):
        return mirror_of(kind)
    elif fields_of(kind) is None:
        return Any
    else:
        check = partial(_check_any, cache(lambda: [_mirror(kind, without_code)]))
    return _StandIn(name_of(kind), (), {"read": staticmethod(check)})


def _check_any(kinds: Callable[[], Iterable[Any]], data: Any) -> None:
    reasons = []
    for it in kinds():
        try:
            _convert(data, it)
        except _NOT_CONVERTED as error:
            reasons.append(str(error)[:REASON_CHARACTERS_MAX])
        else:
            return
    raise ValueError("; ".join(reasons))


def _read_record(kind: Any, mirror: Callable[[], Any], data: Any) -> Any:
    cls = class_of(kind)
    values = msgspec.structs.astuple(msgspec.convert(data, mirror(), str_keys=True, dec_hook=_decode_other))
    given = {
        it.name: value for it, value in zip(fields_of(kind) or (), values, strict=True) if value is not msgspec.UNSET
    }
    if (extra := extra_items_of(kind)) is not None:
        keys = {it.key for it in fields_of(kind) or ()}
        others = {key: it for key, it in data.items() if key not in keys}
        given |= _convert(others, dict.__class_getitem__((str, _readable_or_any(extra))))
    declared = [*getattr(cls, "__dataclass_fields__", {}).values(), *getattr(cls, "__attrs_attrs__", ())]
    later = {it.name: given.pop(it.name) for it in declared if not it.init and it.name in given}
    record = cls(**given)
    for name, value in later.items():
        object.__setattr__(record, name, value)
    return record


@by_type
def _readable_or_any(kind: Any) -> Any:
    """Return the type as which extra items are read. Those of a type that cannot be read stay plain JSON."""
    try:
        check_readable(kind)
    except TypeError:
        return Any
    inside = reachable(kind, _parts_for_msgspec)
    return Any if any(isinstance(it, Undefined) or _is_unknown(it) for it in inside) else resolved(kind)


def _read_union(members: list[Any], data: Any) -> Any:
    chosen, key = _reading.get().chosen, (id(members), id(data))
    if key not in chosen:
        try:
            chosen[key] = _choose(members, data), data  # while the data lives, its id stays its own
        except ValueError as error:
            chosen[key] = error, data
    if isinstance(outcome := chosen[key][0], ValueError):
        raise outcome
    return outcome


def _choose(members: list[Any], data: Any) -> Any:
    """Read data as the one member of a union that it fits best. To guess among equals could give another class."""
    if data is None and NoneType in members:
        return None
    members = [it for it in members if it is not NoneType]
    values, reasons = [], []
    for kind in [it for it in members if has_tags_of(data, it)] or members:
        try:
            values.append(_convert(data, kind))
        except ValueError as error:
            reasons.append(f"as {name_of(kind)}: {str(error)[:REASON_CHARACTERS_MAX]}")
    if not values:
        raise ValueError("; ".join(reasons))
    if len(values) > 1:
        misfits = [_misfit(plain_other(it), data) for it in values]
        values = [it for it, misfit in zip(values, misfits, strict=True) if misfit == min(misfits)]
    if others := [it for it in values[1:] if it != values[0]]:
        raise ValueError(f"it fits both {type(values[0]).__name__} and {type(others[0]).__name__}; {_TELL_APART}")
    return values[0]


def _misfit(written: Any, data: Any) -> tuple[bool, int]:
    """Return whether a value's JSON differs from the data, and how many members it has ignored."""
    ignored = len(data.keys() - written.keys()) if type(written) is type(data) is dict else 0
    return written != data or type(written) is not type(data), ignored
