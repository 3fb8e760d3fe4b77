"""How payloads lie on the wire, and in the bodies of HTTP."""

from math import inf, nan

import pytest

from mpreg_client.wire.payload import carry, decode_payload, encode_payload, from_content, is_payload, to_content
from mpreg_client.wire.services import to_json
from mpreg_core.errors import HandlerError, InvalidInputError
from mpreg_node.crdt.value import encode_value

ON_THE_WIRE = [
    (b'{"a":1}', {"a": 1}),
    (b'"text"', "text"),
    (b"null", None),
    (b"1.5", 1.5),
    (b"\0\x89PNG", b"\x89PNG"),
    (b"\0", b""),
]


@pytest.mark.parametrize(("wire", "payload"), ON_THE_WIRE)
def test_the_wire_form_stays(wire, payload):
    assert encode_payload(payload) == wire
    assert decode_payload(wire) == payload
    assert from_content(*to_content(wire)) == wire


@pytest.mark.parametrize("payload", [{"a": [{"b": b"x"}]}, {b"a": 1}, {b"x"}, (1, memoryview(b"x"))])
def test_bytes_inside_of_json_are_refused(payload):
    with pytest.raises(InvalidInputError, match="expected a payload of JSON or of bytes alone"):
        encode_payload(payload)


DEEP = []
DEEP.append(DEEP)


@pytest.mark.parametrize("value", [range(1), [{"a": object()}], DEEP])
def test_an_argument_that_is_no_json_is_refused(value):
    with pytest.raises(InvalidInputError, match="expected a JSON value"):
        to_json(value)


@pytest.mark.parametrize(
    "payload", [nan, [1.5, -inf, "x"], {"a": {"b": [None, inf]}}, (1, (nan,)), [None] * 9 + [{"x": 1.0, "y": nan}]]
)
@pytest.mark.parametrize("encode", [encode_payload, encode_value])
def test_numbers_that_json_does_not_have_are_refused(payload, encode):
    with pytest.raises(InvalidInputError, match="JSON cannot hold NaN"):
        encode(payload)
    assert encode([None, 1.5, "nan", {"a": None}]) == b'[null,1.5,"nan",{"a":null}]'


@pytest.mark.parametrize("wire", [b"", b"\x89PNG", b"{", b"[" * 100_000, b'"\xff"'])
def test_what_is_neither_json_nor_marked_is_no_payload(wire):
    assert not is_payload(wire)
    with pytest.raises(HandlerError, match="expected JSON"):
        decode_payload(wire)


@pytest.mark.parametrize(
    ("media_type", "content", "payload"),
    [
        ("application/json", b'{"a": 1}', {"a": 1}),
        ("text/plain", b"5", 5),
        ("", b"", None),
        ("application/octet-stream", b"5", b"5"),
        ("Application/Octet-Stream; charset=x", b"", b""),
    ],
)
def test_only_the_declared_type_makes_an_http_body_bytes(media_type, content, payload):
    assert decode_payload(from_content(media_type, content)) == payload


def test_an_http_body_of_another_type_is_to_be_json():
    with pytest.raises(HandlerError):
        from_content("image/png", b"\x89PNG")


def test_a_payload_is_carried_in_one_of_two_fields_of_json():
    assert carry({"a": 1}) == ({"a": 1}, None)
    assert carry(memoryview(b"\x89")) == (None, b"\x89")
    with pytest.raises(InvalidInputError):
        carry({"a": b"x"})
