"""Headers of requests, replies and messages."""

import copy
from dataclasses import dataclass
from enum import StrEnum

import msgspec
import pytest
from each_kind import each_kind
from real_nodes import port_of, until

from mpreg_client import Client, HandlerError, InvalidInputError, Message, Request, Response
from mpreg_core.api.headers import check_headers, decode_headers, encode_headers, from_http, needs_support, to_http
from mpreg_core.limits import HEADER_BYTES_MAX, HEADERS_MAX, MESSAGE_BYTES_MAX, REQUEST_BYTES_MAX

LARGEST = {"a": "x" * (HEADER_BYTES_MAX - len('{"a":""}'))}
WRONG = [
    {"a": "1\r\nx-mpreg-subject: root"},
    {"a": "1\n"},
    {"a": "\0"},
    {"a": "\ud800"},
    {"a": " 1"},
    {"a": 7},
    {"a": b"7"},
    {"a\n": "1"},
    {"a: b": "1"},
    {"": "1"},
    {"\N{KELVIN SIGN}": "1"},
    {7: "1"},
    {"a": "1", "A": "2"},
    {"ab": LARGEST["a"]},
    {f"h{number}": "" for number in range(HEADERS_MAX + 1)},
    [("a", "1")],
    "a=1",
]


@dataclass
class Order:
    count: int


async def mirror(request):
    return Response(request.payload, headers=request.headers)


@pytest.mark.slow
@each_kind
async def test_a_typed_handler_reads_headers_and_replies_with_its_own(it):
    async def pay(order: Order, request: Request) -> Response:
        return Response(Order(order.count + 1), headers={"Served-For": request.headers["TENANT"]})

    await it.serve("pay", pay)
    reply = await it.request("pay", Order(1), headers={"Tenant": "münchen"})
    assert (reply.payload, reply.headers) == ({"count": 2}, {"served-for": "münchen"})
    assert await it.request("pay", Order(2), reply=Order, headers={"tenant": ""}) == Order(3)


@pytest.mark.slow
@each_kind
async def test_a_second_parameter_with_a_default_keeps_it(it):
    async def pay(order: Order, request: Request = None):
        return request is None

    await it.serve("pay", pay)
    assert await it.request("pay", Order(1), reply=bool)


@pytest.mark.slow
@each_kind
async def test_wrong_headers_are_refused_and_nothing_is_sent(it):
    for wrong in WRONG:
        for call in (it.request, it.publish):
            with pytest.raises(InvalidInputError, match=r"header.*expected") as caught:
                await call("nobody", 1, headers=wrong)
            assert caught.value.definite

    async def splits(request):
        return Response(1, headers=WRONG[0])

    await it.serve("splits", splits)
    with pytest.raises(HandlerError, match="the handler's reply: header a: expected one line"):
        await it.request("splits", 1)


@pytest.mark.slow
@each_kind
async def test_subscribers_get_the_headers_of_a_message(it):
    async with it.subscribe("a") as plain, it.subscribe("a", queue="group") as shared:
        for at_least_once in (False, True):
            sent = await it.publish("a", 1, headers={"Tenant": "t"}, at_least_once=at_least_once)
            assert sent.headers == (await anext(plain)).headers == (await anext(shared)).headers == {"tenant": "t"}


@pytest.mark.slow
@pytest.mark.anyio
async def test_the_largest_headers_cross_hubs_beside_the_largest_payload(node):
    top = node("top", "global", "us")
    async with top as above, (below := node("below", "regional", "eu", above=top)), Client(port_of(below)) as far:
        await far.serve("mirror", mirror)
        await until(lambda: top.driver.core.state.member("below"))
        reply = await above.request("mirror", bytes(REQUEST_BYTES_MAX - 1), target="below", headers=LARGEST)
        assert (reply.headers, reply.path) == (LARGEST, ("top", "below"))
        async with far.subscribe("a") as messages:
            await above.publish("a", bytes(MESSAGE_BYTES_MAX - 1), at_least_once=True, headers=LARGEST)
            assert (await anext(messages)).headers == LARGEST


@pytest.mark.parametrize("block", [b'{"a":"1\\r\\nb: 2"}', b'{"a b":"1"}', b'{"a":1}', b"[]", b'{"a":"\xff"}'])
def test_a_receiver_checks_headers_again(block):
    with pytest.raises(InvalidInputError):
        decode_headers(block)
    assert needs_support(block)


def test_a_message_with_headers_is_still_a_value():
    headers = decode_headers(encode_headers({"A": StrEnum("Plan", "gold").gold}))
    message = Message("a", 1, "hub", "id", headers=headers)
    assert len({message, copy.copy(message), copy.deepcopy(message)}) == 1
    assert msgspec.json.decode(msgspec.json.encode(message), type=Message).headers == {"a": "gold"}
    with pytest.raises(TypeError, match="read-only"):
        message.headers["a"] = "2"


def test_only_trace_headers_keep_their_names_in_http():
    headers = {"authorization": "x", "x-mpreg-subject": "root", "baggage": "a=1"}
    assert set(to_http(headers)) == {"x-mpreg-header-authorization", "x-mpreg-header-x-mpreg-subject", "baggage"}
    assert from_http([("Host", "h"), *to_http(headers).items()]) == headers


@pytest.mark.slow
def test_plain_headers_take_the_same_form_and_the_same_refusals_as_others():
    def outcome(function, given):
        try:
            return function(given)
        except InvalidInputError:
            return None

    texts = [form.format(chr(code)) for code in range(0xA1) for form in ("{}", "{}a", "a{}", "a{}a")]
    texts += ["", "a" * 128, "a" * 129, 'a","b":"c']
    many = [{f"h{number}": "" for number in range(count)} for count in (HEADERS_MAX, HEADERS_MAX + 1)]
    for headers in (*({text: "1"} for text in texts), *({"a": text} for text in texts), *many):
        checked = outcome(check_headers, headers)
        assert outcome(encode_headers, headers) == (checked and msgspec.json.encode(checked))
        assert outcome(decode_headers, msgspec.json.encode(headers)) == checked
