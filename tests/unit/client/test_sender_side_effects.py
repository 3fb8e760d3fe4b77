"""The sender runs only the code that encodes a value, once, and still finds a value that would change."""

from collections.abc import Hashable
from dataclasses import dataclass, field
from datetime import date
from typing import Annotated, Any

import msgspec
import pydantic
import pytest

from mpreg_client import ChangedValueWarning, InvalidInputError, ServiceError, register_type
from mpreg_client.queues.queue import new_job
from mpreg_client.values.changes import change_as
from mpreg_client.values.typed import typed_value
from mpreg_client.wire.payload import carry, encode_payload
from mpreg_client.wire.service_errors import details_for
from mpreg_client.wire.services import to_json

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


def model(name, base=None, /, **kinds):
    return pydantic.create_model(name, __base__=base, **{key: (it, ...) for key, it in kinds.items()})


DAY = date(2027, 1, 1)
Cat, Dog = model("Cat", name=str), model("Dog", name=Annotated[str, pydantic.Field(min_length=1)])
Kitten, Dated = model("Kitten", Cat, age=int), model("Dated", name=date)
CAT, DOG, KITTEN = Cat(name="a"), Dog(name="a"), Kitten(name="a", age=1)
KINDS = {1: Cat, 2: Kitten}


@dataclass
class Filled:
    first: dict | None = None
    second: dict | None = None
    third: Any = None

    def __post_init__(self):
        if self.first is None:
            self.first = {}
        self.second = self.second or {}
        if isinstance(self.third, list) or self.third is None:
            self.third = ()


class Litter(pydantic.BaseModel):
    cats: list[Cat]

    @pydantic.field_validator("cats")
    @classmethod
    def by_name(cls, cats):
        return sorted(cats, key=lambda it: it.name)

    @pydantic.model_validator(mode="before")
    @classmethod
    def lower(cls, data):
        return {key.lower(): it for key, it in data.items()}


class Registered(pydantic.BaseModel):
    cat: pydantic.SerializeAsAny[Cat]

    @pydantic.field_validator("cat", mode="before")
    @classmethod
    def build(cls, cat):
        return KINDS[len(cat)](**cat) if isinstance(cat, dict) else cat


class ByName(Kitten):
    __hash__ = None

    def __eq__(self, other):
        return self.name == other.name


class ByClass(Kitten):
    __hash__ = None

    def __eq__(self, other):
        return isinstance(other, ByClass)


class Rounded(pydantic.BaseModel):
    price: float

    @pydantic.field_serializer("price")
    def short(self, price):
        return round(price, 1)


@pytest.mark.parametrize(
    ("kind", "kept", "changed"),
    [
        (Filled, Filled({"a": 1}), Filled({1: DAY})),
        (Filled, Filled(), Filled(second={1: 1})),
        (Litter, Litter(cats=[CAT]), Litter(cats=[KITTEN])),
        (Registered | Cat, Registered(cat=KITTEN), KITTEN),
        (Annotated[list[Cat], pydantic.AfterValidator(lambda it: it[:9])], [CAT], [KITTEN]),
        (Cat, ByName(name="a", age=1), ByClass(name="a", age=1)),
        (list[Cat] | list[str], [CAT], [KITTEN]),
        (list[Cat] | list[Dog], [CAT], [DOG]),
        (Cat | Dog, CAT, DOG),
        (Dog | Cat, Cat(name=""), CAT),
        (Cat | Dated, CAT, Dated(name=DAY)),
        (dict[str, str] | Cat, {"name": "a"}, CAT),
        (dict[str | date, int], {"a": 1}, {DAY: 1}),
        (dict[float | str, int], {"a": 1}, {1.5: 1}),
        (dict[Hashable, int], {"a": 1}, {1: 1}),
        (Any | int, [1], DAY),
        (pydantic.InstanceOf[Cat], CAT, KITTEN),
        (pydantic.Json[Any], "1", '"1"'),
        (Rounded, Rounded(price=1.5), Rounded(price=1.55)),
    ],
)
@pytest.mark.filterwarnings("ignore:Pydantic serializer warnings")
def test_the_verdict_is_that_of_decoding_and_comparing(kind, kept, changed):
    holder = model("Holder", it=kind)
    for sent, is_changed in ((holder(it=kept), False), (holder(it=changed), True)):
        assert (sent != typed_value(sent.model_dump(mode="json"), holder, "")) == is_changed
        assert bool(change_as(sent, holder, "it")) == is_changed


def test_a_parameter_takes_a_class_that_it_names_beside_any():
    assert change_as(CAT, Any | Cat, "it") == ""


def test_an_unrelated_record_is_narrowed_only_to_a_class_without_subclasses():
    row = model("Row", name=str, id=int)(name="a", id=1)
    assert "would arrive as Cat" in change_as(row, Cat, "it")
    assert change_as(row, Dog, "it") == ""


@pytest.mark.parametrize("note", [{1: 1}, {"a": DAY}, DAY])
def test_a_single_record_warns_of_a_change(note):
    with pytest.raises(ChangedValueWarning):
        encode_payload(Packed(note))


class Order(pydantic.BaseModel):
    count: int = pydantic.Field(1, gt=0, alias="Count")
    label: str = None
    bill: Bill = pydantic.Field(default_factory=Bill)
    parts: list["Order"] = []


@pytest.mark.filterwarnings("ignore:Pydantic serializer warnings")
@pytest.mark.parametrize("update", [{"count": "bad"}, {"count": 0}, {"bill": 1}])
def test_a_job_is_checked_in_the_fields_that_no_validator_touches(update):
    as_job(order := Order(parts=[Order()]))
    with pytest.raises(InvalidInputError, match="of type Order"):
        as_job(order.model_copy(update=update))
