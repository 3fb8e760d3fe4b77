"""Finds out at the sender, from the types, whether a receiver would read a value as another one.

Each declared type is a `_Place`. For each class of the values that turn up there, it decides once: they arrive whole,
they change, or that depends on the places inside. A check takes all values of its place together, so a list of records
costs a few passes in C for each field that can change.

Only a certain change is reported. Whatever a validator, a serializer, a constructor or an `__eq__` of the program may
restore counts as intended. So does a value that takes its declared type, as a tuple does in a `list[int]`.

A report names no value, key or index: those may be secret.
"""

from collections import UserList, UserString
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from functools import partial
from itertools import chain, islice, repeat
from math import isfinite
from numbers import Number
from operator import attrgetter
from types import NoneType
from typing import Annotated, Any, Literal, NamedTuple, TypeVar, get_args, get_origin
from uuid import UUID

import msgspec

from mpreg_client.values.annotations import (
    SCALARS,
    TYPES_CACHED,
    Field,
    alternatives,
    by_class,
    by_type,
    class_of,
    extra_items_of,
    fields_of,
    has_tags_of,
    is_union,
    reachable,
)
from mpreg_client.values.decoding import check_readable
from mpreg_client.values.encoding import NOT_ENCODED, is_object, plain_other
from mpreg_client.values.forms import ROWS, UNTYPED, form_of, is_record, is_untyped, members_of
from mpreg_client.values.hooks import BYTES, hooks_of
from mpreg_client.values.models import (
    base64_encoder,
    extras_of,
    field_of,
    is_base64,
    is_field_info,
    is_json_text,
    is_model,
    is_secret,
    is_validated_record,
    schemas_in,
    sent_fields,
)
from mpreg_client.values.secrets import MaskedError
from mpreg_client.values.trials import field_trial_of, may_try, rules_trial_of, trial_of
from mpreg_client.values.user_code import (
    has_own_equality,
    has_own_form,
    is_library,
    is_self_contained,
    may_build_records,
    may_equal,
    may_rewrite,
    runs_code,
    transforms,
)
from mpreg_core.errors import ChangedValueWarning

PATH_CHARACTERS_MAX = 120
VALUES_AT_ONCE = 512
"""Bounds the memory that a value takes if it contains itself."""

_REMEDY = "; give the field the type of its value, or send the value as it should arrive"
_REFUSED = " is refused by its own class when that reads its JSON"
_OTHER_KEYS = " would arrive with other keys"
_OTHER_VALUE = " would arrive with another value"
_TEXTS = (*BYTES, date, time, timedelta, Decimal, UUID)
_OPEN = (Any, dict, dict | None, dict[str, Any], dict[str, Any] | None)
_UNDECLARED = TypeVar("_UNDECLARED")

type _Check = Callable[[list[Any]], str]
"""Takes values of one class. Returns the path to the first change and its description, or nothing."""


class _Reader(NamedTuple):
    """The receiver of a place."""

    is_declared: bool
    """Its type is known. Otherwise it is taken to have the class of each outermost record."""
    has_marks: bool = True
    model: Any = None
    """The pydantic model around the place."""
    is_lenient: bool = False
    """A pydantic dataclass is around it, which leaves an ambiguous union to pydantic."""


def check_unchanged(objects: list[Any], *, keeps_marks: bool = True) -> None:
    """Raise `ChangedValueWarning` if one of some objects would arrive as another value."""
    if change := _report(_OUTERMOST[keeps_marks], objects):
        raise ChangedValueWarning(change)


def change_as(value: Any, kind: Any, name: str) -> str:
    """Say how a value would change at a receiver that reads it as a type, if it would. The text begins with `name`."""
    if (cls := type(value)) in SCALARS or isinstance(value, BYTES) or hooks_of(cls):
        return ""
    if kind is Any and is_record(cls):  # its receiver asks for plain JSON
        kind = cls
    change = _report(_declared(kind), [value])
    if change and cls not in (dict, *ROWS) and all(it in alternatives(kind) for it in (Any, cls)):
        return change_as(value, cls, name)  # programs rely on `Any | Order`, whose receiver gets plain JSON
    return change and name + change


def _report(place: _Place, values: list[Any]) -> str:
    try:
        if not (change := place.change(values)):
            return ""
    except RecursionError:  # the encoder reports that
        return ""
    path, space, how = change.removeprefix(": ").partition(" ")
    return path[:PATH_CHARACTERS_MAX] + space + how + ("" if ";" in how else _REMEDY)


class _Place(dict[type, _Check | None]):
    """A declared type, with the check for each class that has been sent as it. None: its objects arrive whole."""

    def __init__(self, kind: Any, reader: _Reader) -> None:
        self._kind, self._reader = kind, reader

    def __missing__(self, cls: type) -> _Check | None:
        if len(self) >= TYPES_CACHED:
            self.clear()
        return self.setdefault(cls, _decide(cls, self._kind, self._reader))

    def change(self, values: list[Any]) -> str:
        if len(values) == 1:
            return check(values) if (check := self[type(values[0])]) else ""
        classes = set(map(type, values))
        for cls in classes:
            if (check := self[cls]) and (
                how := check(values if len(classes) == 1 else [it for it in values if type(it) is cls])
            ):
                return how
        return ""

    def change_in(self, rows: Iterable[Iterable[Any]]) -> str:
        items = chain.from_iterable(rows)
        while some := list(islice(items, VALUES_AT_ONCE)):
            if how := self.change(some):
                return "[...]" + how
        return ""


_OUTERMOST = {has_marks: _Place(_UNDECLARED, _Reader(False, has_marks)) for has_marks in (False, True)}


def may_change(record: object) -> bool:
    """False if `check_unchanged` would find nothing in a record. It is fast for a flat dict in an untyped field."""
    if (names := _untyped_fields(type(record))) is None:
        return True
    for name in names:
        if type(value := getattr(record, name, None)) is dict:
            for key, it in value.items():
                if type(key) is not str or type(it) not in SCALARS:
                    return True
        elif type(value) not in SCALARS:
            return True
    return False


@by_class
def _untyped_fields(cls: Any) -> list[str] | None:
    """Return the fields of a record that can change, or None unless they all take any JSON object."""
    if _OUTERMOST[True][cls] is None:
        return []
    if is_model(cls):
        return None
    fields = [it for it in sent_fields(cls) if _by_field(cls, it, _Reader(is_declared=False))]
    is_open = all(_with_rules(it) in _OPEN for it in fields)
    return [it.name for it in fields] if is_open else None


@by_type
def _declared(kind: Any) -> _Place:
    return _Place(kind, _Reader(is_declared=True))


def _place(kind: Any, reader: _Reader) -> _Place | None:
    """Return the place of a type, unless no value of it can change."""
    place: _Place | None = _shared_place((kind, reader, repr(kind)))  # unions are equal in any order
    return place


@by_type
def _shared_place(key: tuple[Any, _Reader, str]) -> _Place | None:
    kind, reader, _ = key
    is_exact = not is_untyped(kind) and not any(
        fields_of(it) is not None
        or is_secret(it)
        or (it is bytes and reader.model)
        or len(members_of(it, [])) > 1
        or base64_encoder([*get_args(it)])
        or (get_origin(it) is Annotated and any(map(transforms, get_args(it)[1:])))
        or is_json_text([it, *get_args(it)])
        for it in reachable(kind)
    )
    return None if is_exact else _Place(kind, reader)


def _becomes(cls: type, other: str) -> _Check:
    return lambda values: f" is of type {cls.__name__}, and would arrive as {other}"


def _decide(cls: Any, kind: Any, reader: _Reader) -> _Check | None:
    metadata: list[Any] = []
    members = members_of(kind, metadata)
    if (
        cls is str
        and members == [str]
        and not (reader.model or reader.is_lenient)
        and (encoder := base64_encoder(metadata))
    ):
        return lambda values: _OTHER_VALUE if any(is_base64(it, encoder) for it in values) else ""
    if cls in (NoneType, msgspec.UnsetType, msgspec.Raw):
        return None
    rules = [each for it in metadata for each in (it.metadata if is_field_info(it) else [it]) if transforms(each)]
    if cls is str and len(members) == 1 and len(rules) < 2 and is_json_text(rules or members):
        return lambda values: _OTHER_VALUE  # the receiver parses it
    if not all(is_self_contained(getattr(it, "func", None), kind) for it in rules):
        return None
    if rules and cls in SCALARS and members == [cls] and (carry := rules_trial_of(cls, rules, reader.model)):
        return partial(_change_by_rules, carry)
    check = _as_member(cls, kind, members, metadata, reader)
    return _if_undeclared(kind, check) if check and rules else check


def _change_by_rules(carry: Callable[[Any], Any], values: list[Any]) -> str:
    with suppress(Exception):  # the encoder or the receiver says why
        return _OTHER_VALUE if any(carry(it) != it for it in values) else ""
    return ""


def _if_undeclared(kind: Any, check: _Check) -> _Check:
    """Limit a check to values with a record whose class is nowhere in a type. No rearranging restores that."""
    declared = [class_of(it) for it in reachable(kind)]

    def is_lost(value: Any) -> bool:
        if isinstance(value, (dict, *ROWS)):
            return any(map(is_lost, dict.values(value) if isinstance(value, dict) else value))
        return is_object(type(value)) and class_of(type(value)) not in declared

    return lambda values: check(lost) if check(values) and (lost := list(filter(is_lost, values))) else ""


def _as_member(cls: Any, kind: Any, members: list[Any], metadata: list[Any], reader: _Reader) -> _Check | None:
    if is_secret(cls):  # an interface never passes a mask off as the secret
        is_masked = reader.is_declared and reader.model and not reader.model.model_config.get("json_encoders")
        return _masked if is_masked and is_library(cls) else None
    if not reader.is_declared and any(type(it) is TypeVar for it in (get_args(kind) if is_union(kind) else [kind])):
        return _as_own_class(cls, reader)
    if any(it in UNTYPED for it in members):
        return (
            _as_plain_json(cls, reader)
            if len(members) == 1 or not reader.model
            else _by_trial(kind, form_of(cls), reader)
        )
    if any(runs_code(it) for it in members if fields_of(it) is None):  # a hook may read any JSON
        return None
    if is_record(cls) and (not issubclass(cls, tuple) or cls in map(class_of, members)):
        is_ambiguous = reader.model and _has_rival(cls, members, metadata)
        trial = _by_trial(kind, form_of(cls), reader) if is_ambiguous else None
        return _first_of([_as_record(cls, members, metadata, reader), trial])
    fitting = [it for it in members if form_of(it) is form_of(cls)]
    if len(fitting) > 1 and cls is dict and any(map(fields_of, fitting)):
        return partial(_change_by_keys, [(it, _Place(it, reader)) for it in fitting])
    if len(fitting) > 1 or (fitting and len(members) > 1 and form_of(cls) is None and cls not in fitting):
        if SCALARS.issuperset([cls, *map(class_of, fitting)]):
            return None
        return _first_of([_in_each(kind, fitting, reader), _by_trial(kind, form_of(cls), reader)])
    if fitting and issubclass(cls, (dict, *ROWS)) and not (has_own_equality(cls) or hooks_of(fitting[0])):
        if _is_other_row(cls, fitting[0]):
            return _becomes(cls, class_of(fitting[0]).__name__)
        return _as_collection(fitting[0], reader)
    config = reader.model.model_config if reader.model else {}
    if cls is bytes and config.get("ser_json_bytes", "utf8") != config.get("val_json_bytes", "utf8"):
        return lambda values: _OTHER_VALUE if any(values) else ""
    return None


def _first_of(candidates: list[_Check | None]) -> _Check | None:
    if len(checks := [it for it in candidates if it]) < 2:
        return checks[0] if checks else None
    return lambda values: next(filter(None, (it(values) for it in checks)), "")


def _has_rival(cls: Any, members: list[Any], metadata: list[Any]) -> bool:
    """True if a record is in a union, and no tag keeps another member from reading it."""
    if cls not in members or any(getattr(it, "discriminator", None) for it in metadata):
        return False
    tags = {it.key: get_args(it.kind)[0] for it in sent_fields(cls) if get_origin(it.kind) is Literal}
    return any(it is not cls and form_of(it) is form_of(cls) and has_tags_of(tags, it) for it in members)


def _in_each(kind: Any, members: list[Any], reader: _Reader) -> _Check | None:
    """A collection in a union changes if it does in each member that may hold its records."""
    places = [_Place(it, reader) for it in members if any(is_record(each) or runs_code(each) for each in reachable(it))]
    return _if_undeclared(kind, partial(_change_in_each, places)) if places else None


def _change_in_each(places: list[_Place], values: list[Any]) -> str:
    for value in values:
        if all(changes := [it.change([value]) for it in places]):
            return changes[0]
    return ""


def _is_other_row(cls: type, kind: Any) -> bool:
    """True for a set in a `list[Any]`, and the like."""
    equal: dict[type, Any] = {list: (list, tuple) if get_args(kind) else list, tuple: tuple, set: (set, frozenset)}
    return not issubclass(cls, equal.get(class_of(kind), object)) and is_untyped(kind)


def _masked(secrets: list[Any]) -> str:
    is_lost = any(it.get_secret_value() not in ("", b"", str(it)) for it in secrets)
    return str(MaskedError("", type(secrets[0]))) if is_lost else ""


def _as_own_class(cls: Any, reader: _Reader) -> _Check | None:
    if not is_record(cls):
        place = _OUTERMOST[reader.has_marks]
        if issubclass(cls, dict):
            return lambda values: place.change_in(map(dict.values, values))
        return place.change_in if issubclass(cls, ROWS) else None
    try:
        check_readable(cls)
    except TypeError:  # no receiver has this class
        return None
    if (check := _as_record(cls, [cls], [], reader)) is None:
        return None
    return lambda values: (how := check(values)) and f": {cls.__name__}{how}"


def _as_plain_json(cls: Any, reader: _Reader) -> _Check | None:
    if cls is float and reader.model:  # pydantic writes null for NaN there
        return lambda values: "" if all(map(isfinite, values)) else _becomes(cls, "NoneType")(values)
    if issubclass(cls, str | int | float):
        return None
    if issubclass(cls, list | dict):
        return _as_collection(form_of(cls), reader)
    if issubclass(cls, Number | Mapping | UserList | UserString) and hooks_of(cls):  # it may equal what is sent
        return None
    form = str if issubclass(cls, _TEXTS) else form_of(cls)
    return _becomes(cls, form.__name__ if form else "plain JSON")


def _as_collection(kind: Any, reader: _Reader) -> _Check | None:
    cls, arguments = class_of(kind), get_args(kind)
    if fields_of(kind) is not None:
        return None if is_record(kind) else _by_fields(kind, reader)
    if not is_library(cls):
        return None
    if issubclass(cls, Mapping):
        key, item = (*arguments, Any, Any)[:2]
        metadata: list[Any] = []
        keys = set(members_of(key, metadata))
        has_text_keys = keys.issubset(UNTYPED) or keys == {int, str} or (keys == {str} and is_untyped(item))
        is_open = any(map(transforms, metadata)) or (type(key) is TypeVar and not reader.is_declared)
        check = partial(_change_in_dicts, has_text_keys and not is_open, _place(item, reader))
        if (
            len(keys) > 1
            and not has_text_keys
            and (trial := _by_trial(dict.__class_getitem__((key, int)), dict, reader))
        ):
            return lambda values: trial([dict.fromkeys(it, 0) for it in values]) or check(values)
        return check
    if cls is tuple and arguments and ... not in arguments:
        return partial(_change_in_tuples, [_place(it, reader) for it in arguments])
    place = _place((*arguments, Any)[0], reader)
    return None if place is None else place.change_in


def _change_in_dicts(has_text_keys: bool, place: _Place | None, values: list[Any]) -> str:
    if has_text_keys and not all(map(isinstance, chain.from_iterable(values), repeat(str))):
        return _OTHER_KEYS
    if place is None or (len(values) == 1 and not any(map(place.__getitem__, map(type, dict.values(values[0]))))):
        return ""
    return place.change_in(map(dict.values, values))


def _change_by_keys(members: list[tuple[Any, _Place]], values: list[Any]) -> str:
    """A dict in a union changes if it does in each member that may read it."""
    for value in values:
        changes = [place.change([value]) for kind, place in members if _may_read(kind, value)]
        if changes and all(changes):
            return changes[0]
    return ""


def _may_read(kind: Any, value: dict[Any, Any]) -> bool:
    """False if a dict lacks a record's tag or required field, or holds an object that the record does not declare."""
    for it in fields_of(kind) or ():
        if (inside := value.get(it.key, value.get(it.name, ...))) is ... and it.is_required:
            return False
        if is_object(type(inside)) and {Any, *type(inside).__mro__}.isdisjoint(map(class_of, alternatives(it.kind))):
            return False
    return has_tags_of(value, kind)


def _change_in_tuples(places: list[_Place | None], values: list[Any]) -> str:
    columns = zip(places, zip(*values, strict=False), strict=False)
    return next(filter(None, (place.change_in([column]) for place, column in columns if place is not None)), "")


def _as_record(cls: Any, members: list[Any], metadata: list[Any], reader: _Reader) -> _Check | None:
    if any(has_own_form(class_of(it)) for it in members if is_record(it)):
        return None
    own = [it for it in members if class_of(it) is class_of(cls)]
    if not own:
        return _as_other_class(cls, [it for it in members if form_of(it)])
    if has_own_equality(cls):
        return None
    if reader.model and not any(getattr(it, "discriminator", None) for it in metadata):
        for it in members[: members.index(own[0])]:  # pydantic takes the first of those that fit equally
            if _fits_as_well(it, own[0]):
                return _becomes(cls, class_of(it).__name__)
    return _by_fields(own[0], reader) if len(own) == 1 else None


def _as_other_class(cls: Any, members: list[Any]) -> _Check | None:
    if any(may_equal(cls, class_of(it)) for it in members):
        return None
    for it in members:
        if (is_record(it) and issubclass(cls, class_of(it))) or is_untyped(it):
            return _becomes(cls, class_of(it).__name__)
    # Programs rely on narrowing an unrelated record to a lone class without subclasses.
    if len(members) > 1 or any(type.__subclasses__(class_of(it)) for it in members):
        keys = {it.key for it in sent_fields(cls)}
        if all(is_record(it) and keys - {field.key for field in sent_fields(it)} for it in members):
            return _becomes(cls, class_of(members[0]).__name__)
    return None


def _fits_as_well(rival: Any, kind: Any) -> bool:
    def shape(it: Field) -> object:
        return it.key, it.kind, it.info and (it.info.metadata, it.info.validation_alias, it.info.exclude)

    if form_of(kind) is not dict or getattr(kind, "__pydantic_root_model__", False):
        return False
    if class_of(rival) is dict:
        return get_args(rival) in ((), (str, Any))
    if not is_record(rival) or runs_code(rival) or is_model(rival) != is_model(kind):
        return False
    if getattr(rival, "model_config", None) != getattr(kind, "model_config", None):
        return False
    ours, theirs = list(map(shape, fields_of(kind) or ())), fields_of(rival) or ()
    return all(it in map(shape, theirs) for it in ours) and all(shape(it) in ours for it in theirs if it.is_required)


def _by_fields(kind: Any, reader: _Reader) -> _Check | None:
    cls = class_of(kind)
    reader = reader._replace(model=kind) if is_model(kind) else reader
    reader = reader._replace(is_lenient=True) if is_validated_record(kind) else reader
    fields = [it for it in sent_fields(kind) if _is_compared(cls, it)]
    checks = [_by_field(kind, it, reader) for it in fields]
    if is_model(kind):
        if kind.model_config.get("extra") == "allow" and not (runs_code(kind) or _has_typed_extras(kind)):
            checks.append(
                partial(_change_in_field, "", lambda values: list(map(extras_of, values)), _Place(Any, reader).change)
            )
        if not reader.has_marks:
            checks += [
                partial(_refuses_none, it.name)
                for it in fields
                if _has_invalid_default(it) and not may_rewrite(cls, it)
            ]
    elif (
        issubclass(cls, dict)
        and is_untyped(kind)
        and not (reader.model or hasattr(cls, "__pydantic_config__") or extra_items_of(kind))
    ):
        keys = {it.key for it in sent_fields(kind)}
        checks.append(lambda values: "" if keys.issuperset(chain.from_iterable(values)) else _OTHER_KEYS)
    return _first_of(checks)


def _by_field(kind: Any, field: Field, reader: _Reader) -> _Check | None:
    if reader.is_declared and is_model(kind) and (carry := field_trial_of(kind, field)):
        return partial(_change_by_serializer, field.name, carry)
    is_rewritten = may_rewrite(cls := class_of(kind), field)
    if (is_rewritten and may_build_records(cls, field)) or (place := _place(_with_rules(field), reader)) is None:
        return None
    check = _if_undeclared(kind, place.change) if is_rewritten else place.change
    return partial(_change_in_field, f".{field.name}", _column(cls, field.name), check)


def _change_by_serializer(name: str, carry: Callable[[Any], Any], models: list[Any]) -> str:
    for it in models:
        with suppress(*NOT_ENCODED):  # the encoder or the receiver says why
            if may_try(sent := field_of(it, name)) and sent != (got := carry(it)) and not _is_equivalent(sent, got):
                return f".{name}{_OTHER_VALUE}"
    return ""


def _is_equivalent(sent: Any, got: Any) -> bool:
    if isinstance(sent, datetime) and isinstance(got, datetime) and sent.tzinfo and got.tzinfo:
        return not sent - got  # in a repeated hour, no two zones are equal: PEP 495
    return bool(plain_other(sent) == plain_other(got))


def _is_compared(cls: Any, field: Field) -> bool:
    declared = getattr(cls, "__dataclass_fields__", {}).get(field.name)
    return not (
        (declared and not declared.compare)
        or any(it.name == field.name and (not it.eq or it.name[0] == "_") for it in getattr(cls, "__attrs_attrs__", ()))
        or getattr(field.info, "exclude_if", None)
    )


def _with_rules(field: Field) -> Any:
    info = field.info
    return Annotated[field.kind, info] if info and (info.metadata or info.discriminator) else field.kind


def _has_typed_extras(model: Any) -> bool:
    return any(it["type"] == "model-fields" and it.get("extras_schema") for it in schemas_in(model))


def _has_invalid_default(field: Field) -> bool:
    takes_none = any(it in (NoneType, *UNTYPED) or None in get_args(it) for it in alternatives(field.kind))
    return field.info.default is None and not (takes_none or transforms(field.info))


def _refuses_none(name: str, models: list[Any]) -> str:
    return _REFUSED if any(vars(it).get(name, ...) is None for it in models) else ""


def _change_in_field(path: str, column: Callable[[list[Any]], list[Any]], check: _Check, records: list[Any]) -> str:
    how = check(column(records))
    return how and path + how


def _column(cls: Any, name: str) -> Callable[[list[Any]], list[Any]]:
    """Return a function that gets the values that some records send for a field."""
    if is_model(cls):
        return lambda records: [it.__dict__.get(name) for it in records]
    if issubclass(cls, dict):
        return lambda records: [it.get(name) for it in records]
    if getattr(getattr(cls, "__struct_config__", None), "omit_defaults", False):
        default = dict(zip(cls.__struct_fields__[::-1], cls.__struct_defaults__[::-1], strict=False)).get(name)
        empty = getattr(default, "factory", None)
        return lambda records: [
            it for it in map(attrgetter(name), records) if not (it is default or (type(it) is empty is set and not it))
        ]
    return lambda records: [getattr(it, name, None) for it in records]


def _by_trial(kind: Any, form: type | None, reader: _Reader) -> _Check | None:
    carry = trial_of(kind, form, reader.model, reader.is_lenient)
    return partial(_try, carry, reader) if carry else None


def _try(carry: Callable[[Any], Any], reader: _Reader, values: list[Any]) -> str:
    for it in filter(may_try, values):
        try:
            if how := _difference(it, carry(it), reader):
                return how
        except NOT_ENCODED:
            return "" if reader.is_declared else _REFUSED  # a declared receiver says why
    return ""


def _difference(sent: Any, got: Any, reader: _Reader) -> str:
    if sent == got or (isinstance(sent, dict) and is_record(type(got))):  # a dict takes the declared type
        return ""
    if type(sent) is type(got) and is_record(type(sent)):
        place = _place(type(sent), reader)
        return "" if place is None else place.change([sent])
    if isinstance(sent, dict) and isinstance(got, dict):
        if sent.keys() != got.keys():
            return _OTHER_KEYS
        sent, got = list(sent.values()), [got[key] for key in sent]
    if type(sent) in (list, tuple) and type(got) in (list, type(sent)):
        return next(("[...]" + it for it in map(_difference, sent, got, repeat(reader)) if it), "")
    return "" if type(sent) is type(got) else _becomes(type(sent), type(got).__name__)([])
