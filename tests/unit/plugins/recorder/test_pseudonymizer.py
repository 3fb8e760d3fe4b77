"""Invented values have the size of the real ones, and what nodes say about themselves stays as it is."""

from types import SimpleNamespace

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from msgspec import DecodeError, json, msgpack

from mpreg_client.wire.error_details import ErrorDetails
from mpreg_core.api.state import StateEntry
from mpreg_core.frames.codec import CLIENT_CHANNEL
from mpreg_node.builtin.operations.tracing import RequestResult
from mpreg_node.crdt.keys import full_key
from mpreg_node.crdt.store import StateStore
from mpreg_node.crdt.value import encode_value
from mpreg_node.features.operations.finding import Finding
from mpreg_node.features.requests.lifecycle.frames import ReplyFrame
from mpreg_node.features.swap.record import Pick
from mpreg_node.kernel.item_store import make_item
from mpreg_node.wire.channels import REQUEST_CHANNEL
from mpreg_recorder.pseudonymizer import Pseudonymizer
from mpreg_recorder.serialization import freeze, thaw
from mpreg_transport_nats.options import NatsOptions

PSEUDONYMIZER = Pseudonymizer(b"a secret")

SCALARS = st.none() | st.booleans() | st.integers(-(2**53), 2**53) | st.floats(allow_nan=False, allow_infinity=False)
VALUES = st.recursive(
    SCALARS | st.text(), lambda inner: st.lists(inner) | st.dictionaries(st.text(min_size=4), inner), max_leaves=20
)


@pytest.mark.slow
@given(VALUES)
@example(1e-05)
@example(-0.00012345678901234567)
def test_a_value_keeps_its_size_and_is_the_same_in_text_and_in_a_call(value):
    text = encode_value(value)
    hidden = PSEUDONYMIZER.content(text)
    assert len(hidden) == len(text)
    if b"e" not in text:  # a number with an exponent becomes another number
        assert encode_value(PSEUDONYMIZER.value(value)) == hidden


@pytest.mark.parametrize("value", ["nan", "inf", "-inf"])
def test_a_number_that_json_lacks_stays_because_the_node_has_refused_it(value):
    assert repr(PSEUDONYMIZER.value([float(value)])) == f"[{value}]"


def test_equal_values_stay_equal_and_others_differ():
    one, same, other = (PSEUDONYMIZER.content(json.encode({"a": value})) for value in ("Anna", "Anna", "Otto"))
    assert (one == same, one == other, b"Anna" in one) == (True, False, False)
    assert Pseudonymizer(b"another secret").content(b'"Anna"') != PSEUDONYMIZER.content(b'"Anna"')


@pytest.mark.parametrize("damage", [b'"\xff"', b"[" * 20_000 + b"]" * 20_000], ids=["invalid UTF-8", "deep nesting"])
def test_a_password_is_hidden_in_a_value_that_cannot_be_decoded(damage):
    value = b'{"password":"PLANTED","a":%b}' % damage
    hidden = PSEUDONYMIZER.content(value, own=True)
    assert (b"PLANTED" in hidden, len(hidden)) == (False, len(value))


@pytest.mark.parametrize(("policy", "value"), [("set", {"add": [4711, "PLANTED"]}), ("map", {"PLANTED": {"b": 4711}})])
def test_what_is_in_a_set_or_a_map_is_hidden(policy, value):
    store = StateStore("1", 1, {})
    store.put(full_key("pool", "local:a", "k"), value, policy, wall_ms=1)
    (version,) = (slot.payload for slot in store._slots.values())
    hidden = PSEUDONYMIZER.content(version)
    assert (b"4711" in version, b"PLANTED" in version, len(hidden)) == (True, True, len(version))
    assert (b"4711" in hidden, b"PLANTED" in hidden) == (False, False)
    assert StateStore("2", 1, {}).merge(full_key("pool", "local:a", "k"), hidden, wall_ms=1) is not None


@pytest.mark.parametrize(
    ("key", "stays"),
    [
        ("local:a/mpreg.lead", True),
        ("s/p/local:a/mpreg.lead", True),
        ("local:a/mine", False),
        ("local:a/my/mpreg.lead", False),
    ],
)
def test_nodes_can_still_read_what_nodes_wrote(key, stays):
    said = ("id", key, msgpack.encode(("pool", b'{"hub":"us-1"}')))
    assert (PSEUDONYMIZER.message(said) == said, thaw(PSEUDONYMIZER.frozen(freeze(said))) == said) == (stays, stays)


def test_the_password_in_an_option_is_hidden_also_if_nodes_wrote_it():
    value = b'{"gossip":{"name":"nats","options":{"token":"PLANTED","servers":["nats://me:PLANTED@a"]}}}'
    hidden = PSEUDONYMIZER.message(("local:a/mpreg.strategies", value))[1]
    assert (b"PLANTED" in hidden, json.decode(hidden)["gossip"]["name"]) == (False, "nats")


def test_the_text_of_an_error_and_a_known_secret_are_hidden_in_a_frozen_node():
    pseudonymizer = Pseudonymizer(b"a secret")
    pseudonymizer.secrets.add("PLANTED-password")
    node = {"message": "no customer PLANTED", "name": "us-1", "options": ["PLANTED-password", "us-1"]}
    hidden = thaw(pseudonymizer.frozen(freeze(node)))
    assert (hidden["name"], hidden["options"][1], "PLANTED" in str(hidden)) == ("us-1", "us-1", False)


REPLY = ReplyFrame("1", "handler_failed", ErrorDetails(body=b'"PLANTED"').encode(), "us-1", ("us-1",), "PLANTED-ü")


@pytest.mark.parametrize(
    "held",
    [
        pytest.param(REPLY, id="a reply"),
        pytest.param(msgpack.encode((1, REQUEST_CHANNEL, "us-1", REPLY)), id="an unsent frame for a node"),
        pytest.param(msgpack.encode((1, CLIENT_CHANNEL, "us-1", REPLY.answer(1))), id="an unsent frame for a client"),
        pytest.param(msgpack.encode(RequestResult(message="PLANTED", where="us-1")), id="the result of a trace"),
    ],
)
def test_an_error_loses_its_text_and_its_body_but_not_its_node(held):
    hidden = str(thaw(PSEUDONYMIZER.frozen(freeze(held))))
    assert ("PLANTED" in hidden, "us-1" in hidden) == (False, True)


def test_a_finding_quotes_the_pseudonym_that_the_reply_has():
    def item(message):
        finding = Finding("service_failing", "a", f"its last 8 requests failed (errors: {message})", 1)
        return msgpack.encode(make_item("f/us-1", msgpack.encode([finding]), "us-1", 1, 0))

    assert PSEUDONYMIZER.content(item("PLANTED\nü")) == item(PSEUDONYMIZER.word("PLANTED\nü"))


def test_the_answer_to_a_question_of_a_node_still_has_its_number():
    pseudonymizer, number, unknown = Pseudonymizer(b"a secret"), 1 << 60, 1 << 61
    pseudonymizer.pair([1, number, "gossip"], [1, number, "gossip"])
    assert pseudonymizer.hashes([2, number, 1_700_000_000_000]) == [2, number, 1_700_000_000_000]
    assert pseudonymizer.hashes([[unknown]]) == pseudonymizer.hashes([[unknown]]) != [[unknown]]


def test_a_secret_in_the_options_of_a_strategy_is_hidden_also_in_a_list_of_urls():
    options = NatsOptions(servers=("nats://me:PLANTED@a", "nats://b"), token="PLANTED-token")
    hidden = thaw(Pseudonymizer(b"a secret").frozen(freeze(SimpleNamespace(options=options)))).options
    assert ("PLANTED" in str(hidden), hidden.servers[1]) == (False, "nats://b")


def test_the_options_of_a_strategy_that_a_pool_has_decided_have_no_secret():
    hidden = thaw(Pseudonymizer(b"a secret").frozen(freeze(Pick("nats", {"token": "PLANTED", "prefix": "mpreg"}))))
    assert ("PLANTED" in str(hidden.options), hidden.use, hidden.options["prefix"]) == (False, "nats", "mpreg")


def test_the_entry_of_a_key_has_neither_its_value_nor_the_values_that_conflict_with_it():
    entry = StateEntry("k", "PLANTED", "PLANTED-hash", 7, "vector_clock", "pool", conflicts=["PLANTED-too"])
    hidden = thaw(Pseudonymizer(b"a secret").frozen(freeze(entry)))
    assert ("PLANTED" in str(hidden), hidden.key, len(hidden.conflicts)) == (False, "k", 1)


@pytest.mark.parametrize("text", [b'{"n":1%b}' % (b"0" * 400), b"[" * 9999 + b'"PLANTED"' + b"]" * 9999])
def test_a_huge_number_and_a_very_deep_value_are_hidden(text):
    hidden = PSEUDONYMIZER.content(text)
    assert (len(hidden), hidden == text, b"PLANTED" in hidden) == (len(text), False, False)


UNDECODABLE = {
    "NaN": b'{"password":"PLANTED","a":NaN}',
    "a number out of range": b'{"password":"PLANTED","a":1e999}',
    "a lone surrogate": b'{"password":"PLANTED\\ud800"}',
    "cut JSON": b'{"password":"PLANTED',
    "invalid UTF-8": b'{"password":"PLANTED\xff"}',
    "no JSON": b"password=PLANTED",
    "cut MessagePack": msgpack.encode([b'"PLANTED"', 1])[:-1],
    "MessagePack with a rest": msgpack.encode([b'"PLANTED"']) + b"\1",
    "deep MessagePack": b"\x91" * 20_000 + msgpack.encode(b'"PLANTED"'),
    "invalid UTF-8 in MessagePack": b"\x92\xa1\xff" + msgpack.encode(b'"PLANTED"'),
}


@pytest.mark.parametrize("own", [False, True])
@pytest.mark.parametrize("name", UNDECODABLE)
def test_what_cannot_be_decoded_is_hidden_and_still_cannot_be_decoded(name, own):
    hidden = PSEUDONYMIZER.content(UNDECODABLE[name], own=own)
    assert (b"PLANTED" in hidden, len(hidden)) == (False, len(UNDECODABLE[name]))
    for decode in (json.decode, msgpack.decode):
        with pytest.raises(DecodeError):
            decode(hidden)


def test_a_value_is_hidden_in_messagepack_of_another_encoder():
    longer_than_needed = b"\xdc\0\1" + msgpack.encode(b'"PLANTED"')
    assert msgpack.decode(PSEUDONYMIZER.content(longer_than_needed)) == [PSEUDONYMIZER.content(b'"PLANTED"')]
