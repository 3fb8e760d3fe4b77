"""The sender runs only the code that encodes a value, once, and still finds a value that would change."""

from dataclasses import dataclass, field
from datetime import date
from typing import Annotated, Any

import msgspec
import pydantic
import pytest

from mpreg_client import InvalidInputError, ServiceError, register_type
from mpreg_client.queues.queue import new_job
from mpreg_client.values.changes import change_as
from mpreg_client.wire.payload import carry, encode_payload
from mpreg_client.wire.service_errors import details_for
from mpreg_client.wire.services import to_json

pytestmark = pytest.mark.filterwarnings("error::mpreg_client.ChangedValueWarning")

ran = []


def noted(name, value=None):
    ran.append(name)
    return value


class Handle:
    __hash__ = None

    def __eq__(self, other):
        return noted("eq", True)


@dataclass
class Ticket:
    note: Any = None
    handle: Handle | None = field(default_factory=Handle)
    number: int = field(init=False)

    def __post_init__(self):
        self.number = noted("post_init", 1)


class Packed(msgspec.Struct):
    note: Any = None

    def __post_init__(self):
        noted("post_init")


class Line(pydantic.BaseModel):
    price: Annotated[float, pydantic.PlainSerializer(lambda it: noted("serializer", it))] = 0.5
    card: Annotated[str, pydantic.AfterValidator(lambda it: noted("validator", it))]


class Bill(pydantic.BaseModel):
    note: Any = None
    line: Line = pydantic.Field(default_factory=lambda: noted("factory", Line(card="****")))

    @pydantic.computed_field
    def total(self) -> int:
        return noted("computed", 1)

    @pydantic.model_validator(mode="after")
    def check(self):
        return noted("validator", self)


def as_job(value, kind=None):
    new_job("jobs", value, key="", id=None, delay_ms=0, headers=b"", kind=kind or type(value))


def as_error(value):
    @dataclass
    class RejectedError(ServiceError):
        what: type(value)

    details_for(RejectedError(value))


WAYS = {
    "payload": encode_payload,
    "list": lambda it: encode_payload([it]),
    "key": lambda it: to_json(it, from_program=True),
    "job": as_job,
    "list as job": lambda it: as_job([it], list[type(it) | None]),
    "error": as_error,
    "beside a body": lambda it: encode_payload(carry(it)),
    "interface": lambda it: (change_as(it, type(it), "it"), encode_payload(it)),
}


@pytest.fixture(autouse=True)
def _hooks(own_hooks):
    register_type(Handle, enc_hook=lambda it: noted("enc_hook", 1), dec_hook=lambda kind, it: noted("dec_hook", kind()))


@pytest.mark.parametrize("send", WAYS.values(), ids=WAYS)
def test_sending_runs_each_encoder_once_and_nothing_else(send):
    for value, encoders in ((Ticket(), ["enc_hook"]), (Packed(), []), (Bill(), ["serializer", "computed"])):
        ran.clear()
        send(value)
        assert ran == encoders


class Checked(pydantic.BaseModel):
    note: Any
    size: int = 0

    @pydantic.field_validator("note")
    @classmethod
    def check(cls, note):
        if not noted("validator", note):
            raise ValueError("empty")
        return note

    def model_post_init(self, context):
        self.size = len(self.note)


@pytest.mark.parametrize("kind", [Ticket, Packed, Bill, Checked])
def test_a_change_is_found_without_running_anything(kind):
    value = kind(note=[date(2027, 1, 1)])
    ran.clear()
    assert "it.note[...] is of type date, and would arrive as str" in change_as(value, kind, "it")
    assert ran == []


@pytest.mark.parametrize(("kind", "value"), [(dict[str, Any], {1: 1}), (list[Any], {1}), (int | str, date(2027, 1, 1))])
def test_a_value_that_a_loose_type_does_not_declare_is_a_change(kind, value):
    assert "would arrive" in change_as(value, kind, "it")


def test_a_model_would_read_the_first_of_two_equal_classes():
    cat, dog = (pydantic.create_model(it, name=(str, ...)) for it in ("Cat", "Dog"))
    home = pydantic.create_model("Home", pet=(cat | dog, ...))
    assert change_as(home(pet=cat(name="a")), home, "it") == ""
    assert "would arrive as Cat" in change_as(home(pet=dog(name="a")), home, "it")


def test_a_job_with_a_field_of_the_wrong_type_is_refused():
    ticket = Ticket()
    ticket.number = "one"
    with pytest.raises(InvalidInputError, match=r"of type Ticket.*Expected `int`"):
        as_job(ticket)


@dataclass
class Restored:
    at: Any

    def __post_init__(self):
        self.restore()

    def restore(self):
        self.at = tuple(self.at)


@dataclass
class Entity:
    at: Any

    __hash__ = None

    def __eq__(self, other):
        return True


class Omitted(msgspec.Struct, omit_defaults=True):
    at: Any = (1, 2)


class Parsed(pydantic.BaseModel):
    at: Annotated[Any, pydantic.AfterValidator(tuple)]


@pytest.mark.parametrize("value", [Restored((1, 2)), Entity((1, 2)), Omitted(), Parsed(at=(1, 2))])
def test_a_value_that_its_class_restores_is_no_change(value):
    assert change_as(value, type(value), "it") == ""


def test_a_value_that_contains_itself_is_left_to_the_encoder():
    loop = []
    loop += [loop, loop]
    assert change_as(loop, list[Any], "it") == ""
