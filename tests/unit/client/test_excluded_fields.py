"""A dataclass leaves out the fields that pydantic's `Field` excludes, as a model does."""

import dataclasses
import json
from typing import Annotated, NamedTuple, TypedDict

import msgspec
import pytest

from mpreg_client.wire.payload import encode_payload
from mpreg_client.wire.services import to_json

pydantic = pytest.importorskip("pydantic")


@pydantic.dataclasses.dataclass
class User:
    name: str = "ann"
    password: str = pydantic.Field("SECRET", exclude=True)


@pydantic.dataclasses.dataclass(frozen=True, slots=True)
class Annotating:
    name: str = "ann"
    password: Annotated[str, pydantic.Field(exclude=True)] = "SECRET"


@pydantic.dataclasses.dataclass
class Derived(User):
    pass


@dataclasses.dataclass(frozen=True)
class Holder:
    it: User


class Record(msgspec.Struct, frozen=True):
    it: list[User]


class Row(NamedTuple):
    it: User | None


class Model(pydantic.BaseModel):
    it: User


class Item(TypedDict):
    name: str
    password: Annotated[str, pydantic.Field(exclude=True)]


@pydantic.dataclasses.dataclass
class WithDict:
    it: list[Item]


SENT = {"name": "ann"}


@pytest.mark.parametrize(
    ("value", "sent"),
    [
        *((cls(), SENT) for cls in (User, Annotating, Derived)),
        ([1, User()], [1, SENT]),
        ({"a": {"b": [User()]}}, {"a": {"b": [SENT]}}),
        (Holder(User()), {"it": SENT}),
        (Record([User()]), {"it": [SENT]}),
        (Row(User()), [SENT]),
        (WithDict([{"name": "ann", "password": "SECRET"}]), {"it": [SENT]}),
        (Model(it=User()), {"it": SENT}),
    ],
)
def test_an_excluded_field_is_not_sent_and_the_value_stays_as_it_was(value, sent):
    before = repr(value)
    assert json.loads(encode_payload(value)) == sent
    assert msgspec.json.decode(msgspec.json.encode(to_json(value, from_program=True))) == sent
    assert repr(value) == before
