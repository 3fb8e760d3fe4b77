"""JSON has no NaN and no infinity. In an object, such a number is refused, as in a dict."""

from dataclasses import dataclass, make_dataclass
from datetime import datetime
from math import inf, nan

import msgspec
import pytest

from mpreg_client.wire.payload import encode_payload
from mpreg_client.wire.services import to_json
from mpreg_core.errors import InvalidInputError

pydantic = pytest.importorskip("pydantic")


@dataclass
class Measured:
    x: float
    note: str | None = None
    raw: bytes = b""


class Struct(msgspec.Struct):
    x: float


class Model(pydantic.BaseModel):
    x: float
    note: str | None = None


class AsText(Model):
    model_config = pydantic.ConfigDict(ser_json_inf_nan="strings")


class AsConstant(Model):
    model_config = pydantic.ConfigDict(ser_json_inf_nan="constants")


HOLDERS = {
    "alone": lambda it: it,
    "in a dict": lambda it: {"a": [it]},
    "in an object": lambda it: make_dataclass("Holder", [("inside", list[type(it)])])([it]),
    "beside what MessagePack cannot hold": lambda it: [2**70, it],
}


@pytest.mark.parametrize("kind", [Measured, Struct, Model, AsConstant])
@pytest.mark.parametrize("hold", HOLDERS.values(), ids=HOLDERS)
def test_a_number_that_json_does_not_have_is_refused(kind, hold):
    for number in (nan, inf, -inf):
        for encode in (encode_payload, lambda value: encode_payload(to_json(value, from_program=True))):
            with pytest.raises(InvalidInputError, match="JSON cannot hold NaN"):
                encode(hold(kind(x=number)))
    assert b'"x":1.5' in encode_payload([None, hold(kind(x=1.5))])


def test_none_and_bytes_and_ready_json_are_sent():
    assert encode_payload(Measured(1.0, raw=b"x")) == b'{"x":1.0,"note":null,"raw":"eA=="}'
    assert encode_payload([2**70, msgspec.Raw(b"null"), datetime(2026, 1, 1)]).endswith(b',null,"2026-01-01T00:00:00"]')


def test_a_pydantic_model_may_say_that_it_writes_such_numbers_as_texts():
    assert encode_payload(AsText(x=nan, note=None)) == b'{"x":"NaN","note":null}'
