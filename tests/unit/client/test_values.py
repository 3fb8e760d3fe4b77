"""Constraints, secrets, unions, hooks and marks, case by case. `test_equal_values.py` has the property test."""

import html
import warnings
from dataclasses import dataclass
from datetime import date, datetime
from fractions import Fraction
from random import Random
from typing import Annotated, Any, Literal, NamedTuple, TypedDict
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest
from pydantic import BaseModel, Field, SecretStr

from mpreg_client import ChangedValueWarning, InvalidInputError, Request, register_type
from mpreg_client.runtime.signatures import taking_requests
from mpreg_client.values.typed import check_type, typed_value
from mpreg_client.wire.payload import decode_payload, encode_payload, to_content
from mpreg_client.wire.services import to_json

Positive = Annotated[int, Field(gt=0)]


def carried(value, kind):
    encoded = encode_payload(value)
    check_type(kind)
    return typed_value(decode_payload(encoded), kind, "", encoded)


@pydantic.dataclasses.dataclass
class Validated:
    amount: int = Field(gt=0)


@dataclass
class WithDefault:
    amount: int = Field(gt=0)


@dataclass
class Plain:
    amount: Positive


class Packed(msgspec.Struct):
    amount: Positive


class Keyed(TypedDict):
    amount: Positive


class Row(NamedTuple):
    amount: Positive


@pytest.mark.parametrize("kind", [Validated, WithDefault, Plain, Packed, Keyed, Row, dict[str, Positive], Plain | None])
def test_a_constraint_of_pydantic_holds_in_any_place(kind):
    good, bad = ([it] if kind is Row else {"amount": it} for it in (5, -5))
    assert encode_payload(carried(good, kind)) == encode_payload(good)
    with pytest.raises(InvalidInputError, match="greater than 0"):
        carried([bad], list[kind])


def test_a_constraint_holds_in_an_annotation_that_is_a_string():
    def handler(amount: "Annotated[int, msgspec.Meta(gt=0)]"):
        return amount

    with pytest.raises(InvalidInputError, match=">= 1"):
        taking_requests(handler)(Request("1", "pay", -5, "hub", ()))


class Login(BaseModel):
    password: SecretStr


class Revealing(Login):
    @pydantic.field_serializer("password", when_used="json")
    def reveal(self, value):
        return value.get_secret_value()


@dataclass
class Box:
    inside: Any


def test_a_secret_is_refused_by_its_field_unless_its_model_reveals_it():
    for value, field in (([Login(password="sesame")], "Login.password"), (Box([SecretStr("sesame")]), "Box.inside.0")):
        with pytest.raises(InvalidInputError, match=f"{field} is a SecretStr.*field_serializer") as refused:
            encode_payload(value)
        assert "sesame" not in str(refused.value)
    assert carried(Revealing(password="sesame"), Login) == Login(password="sesame")


class Patch(BaseModel):
    name: str = None
    email: str | None = None


def test_only_a_typed_receiver_learns_which_fields_are_set():
    assert carried(Patch(email=None), Patch).model_dump(exclude_unset=True) == {"email": None}
    assert to_content(encode_payload(Patch()))[1] == Patch().model_dump_json().encode()


def test_a_value_that_would_change_is_refused_whatever_the_filters_say():
    sent, says = Box({"at": date(2027, 1, 1)}), r"Box\.inside\[...\] is of type date, and would arrive as str"
    with warnings.catch_warnings(action="ignore"), pytest.raises(ChangedValueWarning, match=says):
        encode_payload(sent)
    with pytest.raises(ChangedValueWarning, match="Patch is refused by its own class"):
        to_json(Patch(), from_program=True)


@pytest.mark.parametrize(
    ("kind", "given"),
    [
        (Annotated[str, pydantic.AfterValidator(html.escape)], "a&b"),
        (Annotated[list[str], pydantic.BeforeValidator(lambda it: it.split(","))], "a,b"),
        (pydantic.Base64Str, "dGVh"),
        (pydantic.Json[list[int]], "[1]"),
    ],
)
def test_a_pydantic_dataclass_does_not_parse_a_value_twice(kind, given):
    @pydantic.dataclasses.dataclass
    class Parsed:
        value: kind
        amount: Positive = 1

    assert carried(Parsed(given), Parsed) == Parsed(given)
    with pytest.raises(InvalidInputError, match="greater than 0"):
        carried(vars(Parsed(given)) | {"amount": -5}, Parsed)


@dataclass
class Visit:
    at: datetime
    rooms: list[int]
    note: Any = None


def test_a_repeated_hour_and_a_tuple_for_a_list_are_no_change():
    sent = Visit(datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin")), (1,))
    got = carried(sent, Visit)
    assert (got.at.timestamp(), got.rooms) == (sent.at.timestamp(), [1])


@dataclass
class Cat:
    name: str


@dataclass
class Dog:
    name: str


class Horse(BaseModel):
    name: str
    kind: Literal["horse"] = "horse"


@dataclass
class File:
    path: Random | None = None


def test_a_union_gives_the_class_that_was_sent_and_does_not_guess():
    for value in (Cat("a"), Horse(name="a"), "abcd", b"abcd", None):
        assert carried(value, Horse | Cat | str | bytes | None) == value
    with pytest.raises(InvalidInputError, match="fits both date and str"):
        carried(date(2027, 1, 1), date | str)


@pytest.mark.parametrize(
    ("kind", "says"), [(list[Cat | Dog], "Cat and Dog have the same JSON"), (tuple[int, Random], "register_type")]
)
def test_a_handler_with_a_type_that_cannot_be_validated_is_refused(kind, says):
    def handler(value: kind):
        pass

    with pytest.raises(InvalidInputError, match=says):
        taking_requests(handler)


def test_a_class_that_nobody_can_read_is_sent_without_a_warning():
    @dataclass
    class Unresolved:
        value: "Missing"  # noqa: F821
        note: "any text"  # noqa: F722

    assert encode_payload(Unresolved(1, 2)) == b'{"value":1,"note":2}'


def test_an_unknown_class_may_stay_in_a_field_that_nobody_sends():
    assert carried(File(), File) == File()


@dataclass
class Left:
    next: "Left | Right | None"
    left: int


@dataclass
class Right:
    next: "Left | Right | None"
    right: int


@pytest.mark.parametrize(
    ("depth", "says"), [(40, "as Left"), (500, "nested too deeply"), (100_000, "nested too deeply")]
)
def test_a_deep_payload_is_refused_without_trying_each_combination(depth, says):
    payload = 7
    for _ in range(depth):
        payload = {"next": payload, "right": 1}
    with pytest.raises(InvalidInputError, match=says):
        carried(payload, Left | Right)


def test_hooks_carry_a_class_alone_and_inside_others(own_hooks):
    hooks = {"enc_hook": lambda it: str(it).encode(), "dec_hook": lambda kind, data: kind(data.decode())}
    register_type(Fraction, **hooks)
    with pytest.raises(InvalidInputError, match="returned bytes; give `register_type` that type as `sent_as`"):
        encode_payload(Fraction(1, 3))
    register_type(Fraction, sent_as=bytes, **hooks)
    third = Fraction(1, 3)
    assert decode_payload(encode_payload(third)) == b"1/3"
    for value, kind in ((third, Fraction), (third, Fraction | None), ({"a": [third]}, dict[str, list[Fraction]])):
        assert carried(value, kind) == value
        assert typed_value(to_json(value, from_program=True), kind, "") == value
    with pytest.raises(InvalidInputError, match="it needs no hooks"):
        register_type(Cat, **hooks)
