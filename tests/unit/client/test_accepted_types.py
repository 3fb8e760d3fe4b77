"""The types that handlers and interfaces take: pydantic's, and those with a part that never travels."""

import collections
import ipaddress
import re
import sys
import typing
from collections.abc import Callable, Sequence
from dataclasses import make_dataclass
from decimal import Decimal
from enum import Enum, IntEnum
from fractions import Fraction
from pathlib import Path
from random import Random
from types import ModuleType
from typing import Annotated, Any, Generic, Literal, NotRequired, ReadOnly, TypeVar
from zoneinfo import ZoneInfo

import msgspec
import pydantic as p
import pytest
from typing_extensions import TypeAliasType, TypedDict  # noqa: UP035  # libraries still use these

from mpreg_client import InvalidInputError, Request
from mpreg_client.interfaces.server import handlers_of
from mpreg_client.runtime.signatures import check_plain_handler, taking_requests
from mpreg_client.values.changes import change_as
from mpreg_client.values.typed import check_job, check_type
from mpreg_client.wire.payload import decode_payload, encode_payload
from mpreg_client.wire.service_errors import details_for, service_error

T = TypeVar("T")
Cat = p.create_model("Cat", kind=(Literal["cat"], ...))
Dog = p.create_model("Dog", kind=(Literal["dog"], ...))


class Page(p.BaseModel, Generic[T]):
    all_items: list[T] = p.Field(alias="allItems")


def called(handler, value):
    check_plain_handler(handler)
    return taking_requests(handler)(Request("1", "take", decode_payload(encode_payload(value)), "hub", ()))


def taken(value, kind):
    def handler(it: kind):
        return it

    return called(handler, value)


BY_NAME = {
    "PositiveInt StrictInt ByteSize": 5,
    "FiniteFloat StrictFloat": 0.5,
    "StrictBool": True,
    "StrictBytes": "tea",
    "AnyUrl HttpUrl StrictStr": "https://example.org/",
    "PostgresDsn": "postgres://ada@localhost/db",
    "EmailStr NameEmail": "ada@example.org",
    "IPvAnyAddress IPvAnyInterface IPvAnyNetwork": "10.0.0.1",
    "FilePath": __file__,
    "UUID4": "cf57432e-809e-4353-adbd-9d5c0d733868",
    "AwareDatetime PastDatetime": "2020-01-01T00:00:00Z",
    "NaiveDatetime FutureDatetime": "2999-01-01T00:00:00",
    "PastDate": "2020-01-01",
    "Json": '{"a": [1]}',
    "JsonValue": {"a": [1, None]},
    "Base64Str Base64Bytes Base64UrlStr": "dGVh",
    "SecretStr SecretBytes": "sesame",
}
TYPES = [
    (Path, "/srv"),
    *((name, data) for names, data in BY_NAME.items() for name in names.split()),
    (Annotated[Path, p.Strict()], "/srv"),
    (dict[Path, ipaddress.IPv4Address], {"/srv": "10.0.0.1"}),
    (ipaddress.IPv6Network, "2001:db8::/32"),
    (ipaddress.IPv4Interface, "10.0.0.1/8"),
    (p.condecimal(max_digits=4), "1.50"),
    (p.constr(pattern="^t", to_lower=True), "tEa"),
    (p.conlist(Path, min_length=1), ["/srv"]),
    (p.conset(int, max_length=2), [1]),
    (p.Json[list[int]], "[1]"),
    (collections.deque[Decimal], ["1"]),
    (collections.deque[p.PositiveInt], [1]),
    (collections.OrderedDict[str, int], {"a": 1}),
    (collections.defaultdict[str, list[int]], {"a": [1]}),
    (collections.Counter[str], {"a": 1}),
    (Sequence[int], [1]),
    (typing.Pattern, "^a"),
    (re.Pattern[str], "(?i)a"),
    (Fraction, "1/3"),
    (complex, "1+2j"),
    (ZoneInfo, "UTC"),
    (Enum("Fruit", {"PEAR": "pear"}), "pear"),
    (IntEnum("Tool", "SAW"), 1),
    (Annotated[Cat | Dog, p.Field(discriminator="kind")], {"kind": "dog"}),
    (p.RootModel[list[int]], [1]),
    (Page[Path], {"allItems": ["/srv"]}),
    (TypeAliasType("Counts", list[p.PositiveInt]), [1]),
    (TypeAliasType("Tree", "dict[str, Tree] | list[Tree] | int"), {"a": [1, {}]}),  # noqa: F821
    (TypeAliasType("Rows", list[T], type_params=(T,))[int], [1]),
    (Annotated[Path, p.BeforeValidator(lambda it: it.strip() if isinstance(it, str) else it)], " /srv"),
    (Annotated[int, p.WrapValidator(lambda it, inner: inner(it))], 1),
    (Annotated[int, p.PlainValidator(lambda it: abs(it) + 0)], 1),
    (Annotated[int, p.PlainSerializer(lambda it: f"{it}")], 1),
]
HOLDERS = {
    "alone": lambda kind, it: (kind, it),
    "optional": lambda kind, it: (typing.Optional[kind], it),  # noqa: UP045
    "dataclass": lambda kind, it: (make_dataclass("Holder", [("it", kind)]), {"it": it}),
    "Struct": lambda kind, it: (msgspec.defstruct("Holder", [("it", kind)]), {"it": it}),
    "model": lambda kind, it: (p.create_model("Holder", it=(kind, ...)), {"it": it}),
    "validated": lambda kind, it: (p.dataclasses.dataclass(make_dataclass("Holder", [("it", kind)])), {"it": it}),
}


@pytest.mark.slow_except_first
@pytest.mark.parametrize("holder", HOLDERS)
@pytest.mark.parametrize(("kind", "data"), TYPES, ids=lambda it: str(it)[:40])
def test_a_type_of_pydantic_arrives_equal(kind, data, holder):
    if "Email" in str(kind):
        pytest.importorskip("email_validator")
    kind = getattr(p, kind) if isinstance(kind, str) else kind
    value = p.TypeAdapter(kind).validate_json(msgspec.json.encode(data))
    outer, plain = HOLDERS[holder](kind, data)
    is_kept = holder == "validated" and isinstance(value, str)  # as `validated_records.py` says
    if not is_kept and kind is not p.StrictBytes:  # outside of a model, JSON has bytes as base64
        got = taken(plain, outer)
        assert getattr(got, "it", got) == value
    if hasattr(value, "get_secret_value"):  # a sender must reveal it
        return
    if holder in ("model", "validated"):
        value = p.TypeAdapter(outer).validate_json(msgspec.json.encode(plain))
    elif plain is not data:
        value = outer(value)
    assert change_as(value, outer, "it") == ""
    assert taken(value, outer) == value


def test_an_interface_refuses_a_field_that_would_be_taken_for_base64():
    holder = make_dataclass("Holder", [("it", p.Base64Str)])
    assert "another value" in change_as(holder("dGVh"), holder, "it")


def test_what_a_standard_class_would_lose_or_compute_forever_is_refused():
    with pytest.raises(InvalidInputError, match="inline flags"):
        encode_payload(re.compile("a", re.IGNORECASE))
    with pytest.raises(InvalidInputError, match="exponent"):
        taken("1e9999", Fraction)


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (Callable[[str], None] | None, None),
        (list[Callable[..., Any]], []),
        (type[Random] | None, None),
        (dict[str, Random], {}),
        (dict[tuple[int, int], int], {}),
        (Random | None, None),
        (Annotated[list[typing.TypedDict("Row", {"a": int})], p.Field(min_length=1)], [{"a": 1}]),
    ],
)
def test_a_type_is_served_if_any_value_of_it_can_be_read(kind, value):
    assert taken(value, kind) == value
    assert taken({"it": value}, make_dataclass("Holder", [("it", kind)])).it == value


PROGRAM = """
from dataclasses import dataclass
from datetime import date
from typing import TYPE_CHECKING, ClassVar, NamedTuple, NotRequired, TypedDict
from msgspec import Struct
from mpreg_client import ServiceError

if TYPE_CHECKING:
    from logging import Logger
    from mpreg_client import Request

@dataclass
class Plain:
    shared: ClassVar[Logger]
    day: date
    log: Logger | None = None

class Packed(Struct):
    day: date
    log: Logger | None = None

class Row(NamedTuple):
    day: date
    log: Logger | None = None

class Keyed(TypedDict):
    day: date
    log: NotRequired[Logger]

@dataclass
class Needy:
    log: Logger

@dataclass
class LateError(ServiceError):
    day: date
    log: Logger | None = None

def untyped(request: Request) -> Logger:
    return request.payload

def typed(day: date, request: Request, log: list[Logger] = ()) -> Logger:
    return day

def unreadable(log: Logger): ...

class Diary:
    def note(self, day: date) -> None: ...

class Notes:
    def note(self, day: Logger) -> Logger: ...
"""


@pytest.fixture(params=["from __future__ import annotations", ""], ids=["strings", "deferred"])
def program(request, monkeypatch):
    if not request.param:
        pytest.importorskip("msgspec", "0.22", reason="an older struct evaluates its annotations at once")
    monkeypatch.setitem(sys.modules, "program", module := ModuleType("program"))
    exec(request.param + PROGRAM, vars(module))
    return module


def check_values_without_the_missing_names(program):
    day = program.date(2027, 1, 1)
    assert (called(program.untyped, 1), called(program.typed, day)) == (1, day)
    for kind in (program.Plain, program.Packed, program.Row, program.Keyed):
        assert taken([kind(day=day)], list[kind | None]) == [kind(day=day)]
    assert service_error(details_for(program.LateError(day)), "", "").day == day
    assert handlers_of(program.Diary, program.Notes(), "", is_blocking=True)


def test_a_name_for_type_checkers_matters_only_if_a_value_needs_it(program):
    check_values_without_the_missing_names(program)
    with pytest.raises(InvalidInputError, match=r"Logger.*outside of `if TYPE_CHECKING`"):
        taking_requests(program.unreadable)
    with pytest.raises(InvalidInputError, match=r"expected a type.*Logger.*outside of `if TYPE_CHECKING`"):
        taken({}, program.Needy)


LAZY = "lazy from not_installed import Logger, Request"
LOGBOOK = """
class Logbook:
    def note(self, log: Logger) -> None: ...
"""


@pytest.mark.skipif(sys.version_info < (3, 15), reason="needs Python 3.15")
@pytest.mark.slow
@pytest.mark.parametrize("future", ["", "from __future__ import annotations"], ids=["deferred", "strings"])
def test_a_lazy_import_that_fails_matters_only_if_a_value_needs_it(monkeypatch, future):
    source = re.sub(r"if TYPE_CHECKING:\n.*\n.*", LAZY, PROGRAM).replace("TYPE_CHECKING, ", "")
    source = source.replace("ClassVar[Logger]", "ClassVar[int]")  # `dataclass` would take it for a field
    monkeypatch.setitem(sys.modules, "program", program := ModuleType("program"))
    exec(future + source + LOGBOOK, vars(program))
    check_values_without_the_missing_names(program)
    for refused in (
        lambda: taking_requests(program.unreadable),
        lambda: check_type(program.Needy),
        lambda: taken({"day": program.date.min, "log": 1}, program.Plain),
        lambda: handlers_of(program.Logbook, program.Notes(), "", is_blocking=True),
    ):
        with pytest.raises(InvalidInputError, match="No module named 'not_installed'") as error:
            refused()
        assert "TYPE_CHECKING" not in str(error.value)


def test_a_name_may_be_defined_between_serve_and_the_first_call(program):
    def handler(it: program.Needy):
        return it.log

    del program.TYPE_CHECKING
    taking_requests(handler)
    program.Logger = Decimal
    assert called(handler, {"log": "1"}) == 1


class Counts(TypedDict, extra_items=int):
    name: str


class MoreCounts(Counts):
    unit: NotRequired[str]


class Bag(TypedDict, Generic[T], extra_items=T):
    pass


class Folder(TypedDict, extra_items="Folder"):
    size: Any


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (Counts, {"name": "a", "b": 2}),
        (list[MoreCounts | None], [{"name": "a", "unit": "kg", "b": 2}]),
        (Bag[Decimal], {"a": Decimal(1)}),
        (Bag[Path], {"a": Path("/srv")}),
        (Folder, {"size": 1, "a": {"size": 2, "b": {"size": 3}}}),
    ],
)
def test_a_typed_dict_keeps_its_extra_items(kind, value):
    assert taken(value, kind) == value
    assert change_as(value, kind, "it") == ""


@pytest.mark.parametrize("extra", ["Nowhere", typing.Literal[1.5, b"x"], typing.Callable, type("Plain", (), {})])
def test_extra_items_of_a_type_that_cannot_be_read_stay_json(extra):
    assert taken({"a": 1, "b": "c"}, TypedDict("Open", {"a": int}, extra_items=extra)) == {"a": 1, "b": "c"}


def test_an_extra_item_must_have_the_declared_type():
    with pytest.raises(InvalidInputError, match="Expected `int`, got `str`"):
        taken({"name": "a", "b": "two"}, Counts)


@pytest.mark.parametrize("options", [{}, {"closed": False}, {"closed": True}, {"extra_items": typing.Never}])
def test_a_typed_dict_without_extra_items_ignores_unknown_keys(options):
    assert taken({"a": 1, "b": 2}, TypedDict("Plain", {"a": int}, **options)) == {"a": 1}


class Fixed(TypedDict):
    count: ReadOnly[int]
    size: NotRequired[Annotated[ReadOnly[int], msgspec.Meta(gt=0)]]
    price: "ReadOnly[NotRequired[Decimal]]"


class Sized(TypedDict):
    size: NotRequired[Annotated[ReadOnly[int], msgspec.Meta(gt=0)]]


def test_a_read_only_item_is_read_as_any_other():
    for value in ({"count": 1}, {"count": 1, "size": 2, "price": Decimal(3)}):
        assert taken([value], list[Fixed | None]) == [value]
    assert taken({"size": 1}, Sized) == {"size": 1}
    for value in ({}, {"count": "one"}, {"count": 1, "size": 0}):
        with pytest.raises(InvalidInputError, match="takes a value of type Fixed"):
            taken(value, Fixed)


type Json = bool | int | float | str | list[Json] | dict[str, Json] | None
type Branches = dict[str, Branches]
type Nested[Leaf] = Leaf | list[Nested[Leaf]]
type Rows = list[tuple[Checked, Rows]]
type Nodes = list[Node | Nodes]
type Endless = int | Endless

Document = make_dataclass("Document", [("body", Json), ("tree", Branches | None, None)])


class Checked(msgspec.Struct):
    count: int

    def __post_init__(self):
        assert self.count > 0


class Node(p.BaseModel):
    children: Nodes

    def model_post_init(self, context):
        if len(self.children) > 2:
            raise ValueError("too many")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "value", "wrong"),
    [
        (Json, {"a": [1, 1.0, True, None, {"b": "c"}]}, None),
        (Branches, {"a": {"b": {}}}, {"a": {"b": 1}}),
        (Nested[Decimal], [Decimal(1), [[Decimal(2)]]], [[{}]]),
        (Rows, [(Checked(1), [(Checked(2), [])])], [({"count": 1}, [1])]),
        (Node, Node(children=[[Node(children=[])]]), {"children": [1]}),
        (list[Document] | None, [Document([1, {"a": 2}], {"a": {}})], [{"body": 1, "tree": {"a": 1}}]),
    ],
    ids=["union", "container", "generic", "with code", "in a model", "in a record"],
)
def test_an_alias_may_contain_itself(kind, value, wrong):
    assert repr(taken(value, kind)) == repr(value)
    assert change_as(value, kind, "it") == ""
    check_job(value, decode_payload(encoded := encode_payload(value)), kind, "jobs", encoded)
    if wrong is not None:
        with pytest.raises(InvalidInputError, match="takes a value of type"):
            taken(wrong, kind)


def test_an_alias_that_is_its_own_member_is_refused():
    with pytest.raises(InvalidInputError, match="got Endless: it contains itself without end; refer to it only inside"):
        check_type(Endless)
