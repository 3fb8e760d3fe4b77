"""Whom a node takes as a client, what each role may say, and on which plane nodes say what."""

from dataclasses import replace
from types import SimpleNamespace

import pytest
from sessions import become

from mpreg_client.wire.frames import ClientHello, ClientRequest, Ping, Subscribe
from mpreg_core.api.identity import Identity
from mpreg_core.contracts.access import ANYBODY
from mpreg_core.errors import ForbiddenError, MpregError, UnauthenticatedError
from mpreg_core.frames.codec import CLIENT_CHANNEL, FrameEncoder, FrameError
from mpreg_core.limits import CLIENTS_MAX, PROTOCOL_VERSION, WIRE_VERSION
from mpreg_core.names import Endpoint
from mpreg_node.features.clients.access import admit, require
from mpreg_node.features.clients.session import ClientSession
from mpreg_node.kernel.ingress import require_node
from mpreg_node.wire.channels import CONTROL_CHANNEL, REQUEST_CHANNEL

HERE, BILL, NODE = Endpoint("127.0.0.1", 1), Identity("bill", "operator"), Identity("n", "admin", is_node=True)


def at(wall_ms):
    return SimpleNamespace(wall_ms=wall_ms, id="hub")


def session(identity):
    return become(ClientSession(HERE, "c", identity, 0, to_renew=False, access=None), identity)


def test_a_viewer_hears_messages_but_takes_none_out_of_a_queue():
    viewer, operator = session(Identity("eye", "viewer")), session(BILL)
    require(viewer, Subscribe(1, "a.#"), at(0))
    require(operator, Subscribe(1, "a.#", queue="jobs"), at(0))
    with pytest.raises(ForbiddenError, match="subscribing with a queue"):
        require(viewer, Subscribe(1, "a.#", queue="jobs"), at(0))


def test_clients_without_a_name_share_their_room_with_those_of_their_host():
    unknown, known = session(ANYBODY), session(BILL)
    assert (unknown.publisher, known.publisher) == ("127.0.0.1", "bill")


def test_a_client_begins_nothing_after_its_token_has_expired_and_may_still_ping():
    bill = session(Identity("bill", "operator", expires_ms=1_000))
    for wall_ms, is_expired in ((999, False), (1_000, True), (2_000, True)):
        require(bill, Ping(), at(wall_ms))
        if is_expired:
            with pytest.raises(UnauthenticatedError, match="expired"):
                require(bill, ClientRequest(1, "s", b"1", 1), at(wall_ms))
        else:
            require(bill, ClientRequest(1, "s", b"1", 1), at(wall_ms))


@pytest.fixture
def state(federation):
    return federation().add("g", "global", "us", None).core.state


@pytest.mark.parametrize(
    ("host", "is_taken"),
    [("127.0.0.1", True), ("127.8.8.8", True), ("::1", True), ("::1%lo", True), ("10.0.0.9", False), ("host", False)],
)
def test_without_authentication_only_programs_of_this_host_are_taken(state, host, is_taken):
    hello = ClientHello("test", WIRE_VERSION, protocol=PROTOCOL_VERSION)
    if is_taken:
        assert admit(state, Endpoint(host, 1), hello, None, 0) == ANYBODY
    else:
        with pytest.raises(ForbiddenError, match="remote clients"):
            admit(state, Endpoint(host, 1), hello, None, 0)


@pytest.mark.parametrize(
    ("hello", "shown", "connected", "expected"),
    [
        (ClientHello("", WIRE_VERSION, protocol=PROTOCOL_VERSION), None, 0, BILL),
        (ClientHello("test", WIRE_VERSION, protocol=PROTOCOL_VERSION), NODE, 0, NODE),
        (ClientHello("test", WIRE_VERSION, "a token", protocol=PROTOCOL_VERSION), NODE, 0, BILL),
        (ClientHello("test", WIRE_VERSION, protocol=PROTOCOL_VERSION), None, CLIENTS_MAX - 1, BILL),
        (ClientHello("test", WIRE_VERSION, protocol=PROTOCOL_VERSION), None, CLIENTS_MAX, "overloaded"),
        (ClientHello("test", WIRE_VERSION + 1, protocol=PROTOCOL_VERSION), None, 0, "wire"),
        (ClientHello("another", WIRE_VERSION, protocol=PROTOCOL_VERSION), None, 0, "federation"),
    ],
)
def test_a_client_is_who_its_token_says_and_without_one_who_its_certificate_says(
    state, hello, shown, connected, expected
):
    tokens = SimpleNamespace(identify=lambda token, wall_ms: BILL, is_revoked=lambda identity, wall_ms: False)
    state.settings = replace(state.settings, authenticator=tokens)
    try:
        found = admit(state, HERE, hello, shown, connected)
    except MpregError as error:
        found = error.code
    assert found == expected


@pytest.mark.parametrize(
    ("plane", "channel", "is_right"),
    [
        ("membership", CONTROL_CHANNEL, True),
        ("gossip", CONTROL_CHANNEL, True),
        ("routing", CONTROL_CHANNEL, False),
        ("routing", REQUEST_CHANNEL, True),
        ("gossip", REQUEST_CHANNEL, False),
        ("routing", CLIENT_CHANNEL, True),
        ("consensus", CLIENT_CHANNEL, False),
    ],
)
def test_each_channel_has_its_plane(federation, plane, channel, is_right):
    core = federation().add("g", "global", "us", None).core
    core.on_frames(0, plane, HERE, [FrameEncoder(channel, "x").encode(Ping())])
    dropped = core.state.counters.get(("mpreg_frames_dropped_total", (("plane", plane), ("reason", "wrong_plane"))), 0)
    assert dropped == (not is_right)


def test_only_a_certificate_of_a_node_lets_somebody_speak_as_a_node():
    require_node(NODE)
    for shown, who in ((None, "a peer without a certificate"), (BILL, "'bill'")):
        with pytest.raises(FrameError, match=who):
            require_node(shown)
