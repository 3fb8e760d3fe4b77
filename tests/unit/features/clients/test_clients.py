"""Clients of a node, frame by frame: who is taken in, what they get, and what their end means."""

from dataclasses import replace
from unittest.mock import ANY

import pytest
from played import FRAMES, HELLO, ME, OTHER, TO_NODE

from mpreg_client.wire.frames import (
    Answer,
    Call,
    ClientHello,
    ClientRequest,
    ClientWelcome,
    Delivery,
    Done,
    Handled,
    MoveOn,
    Offer,
    Ping,
    Pong,
    Publish,
    Subscribe,
)
from mpreg_core.api.identity import Identity
from mpreg_core.errors import InvalidInputError, UnauthenticatedError
from mpreg_core.frames.codec import decode_frame
from mpreg_core.limits import (
    CLIENT_SUBSCRIPTIONS_MAX,
    FRAME_BYTES_MAX,
    PROTOCOL_VERSION,
    REQUEST_BYTES_MAX,
    REQUEST_TIMEOUT_S_MAX,
)
from mpreg_core.names import PARTS, Endpoint
from mpreg_core.units import MS_PER_S, NEVER_NS, NS_PER_MS, NS_PER_S
from mpreg_node.features.clients import services as client_services
from mpreg_node.features.clients.clients import SILENT_NS
from mpreg_node.features.messages.messages import WAIT_NS
from mpreg_node.features.messages.records import TOPIC_CHARACTERS_MAX
from mpreg_node.features.messages.store_and_forward import LINGER_NS
from mpreg_node.features.requests.lifecycle.frames import RequestFrame
from mpreg_node.features.requests.lifecycle.requests import HOP_RESERVE_NS
from mpreg_node.features.shared.journaled_store import CUSTODY_JOURNAL
from mpreg_node.kernel.actions import Invoke, Transmit, WriteRecord

FAR = Endpoint("10.0.0.9", 50_001)
WELCOME = ClientWelcome(
    "l-us-1", has_shortcuts=True, has_metadata=True, has_balancers=True, wall_ms=ANY, now_ns=ANY, region="us"
)


@pytest.mark.slow
def test_a_client_says_hello_and_asks(hub):
    assert hub.hears(ME, HELLO) == [(ME, WELCOME)]
    assert hub.hears(ME, Ping()) == [(ME, Pong())]
    assert hub.ask(ME, "mpreg.echo") == []  # the node itself runs it


@pytest.mark.slow
@pytest.mark.parametrize("message", [ClientRequest(1, "s", b"1", 100), Ping(), Offer(1, "s"), Publish(1, "t", b"1")])
def test_who_did_not_say_hello_is_told_so_and_counted(hub, message):
    assert hub.hears(ME, message) == [(ME, Pong(False))]
    assert hub.core.state.counters["mpreg_client_strangers_total", ()] == 1
    assert "s" not in hub.core.registry.served


@pytest.mark.slow
@pytest.mark.parametrize(
    ("source", "hello", "code"),
    [
        (FAR, HELLO, "forbidden"),
        (ME, ClientHello("another", 1, protocol=PROTOCOL_VERSION), "federation"),
        (ME, ClientHello("test", 99, protocol=PROTOCOL_VERSION), "wire"),
        (ME, ClientHello("test", 1, has_metadata=True), "wire"),  # without the offer of 0.5.0
    ],
)
def test_a_hello_may_be_refused_with_the_reason(hub, source, hello, code):
    ((_, welcome),) = hub.hears(source, hello)
    assert (welcome.node, welcome.code) == ("l-us-1", code)
    assert welcome.message
    assert len(hub.core.clients) == 0
    assert hub.core.state.counters["mpreg_clients_refused_total", (("code", code),)] == 1


@pytest.mark.slow
def test_clients_of_other_hosts_are_taken_where_the_operator_says_so(hub):
    hub.core.state.settings = replace(hub.core.state.settings, open_to_all=True)
    assert hub.hears(FAR, HELLO) == [(FAR, WELCOME)]


class Guests:
    """Knows its guests by name, as `Tokens` knows bearers: `role:seconds` is a token."""

    def __init__(self, now_ms):
        self.now_ms = now_ms
        self.revoked = set()

    def identify(self, token, wall_ms):
        role, _, expires_s = token.partition(":")
        if not role:
            raise UnauthenticatedError("expected a token, got none")
        return Identity("guest", role, self.now_ms + int(expires_s) * 1000 if expires_s else 0)

    def is_revoked(self, identity, wall_ms):
        return identity.subject in self.revoked


@pytest.fixture
def guarded(hub):
    """A hub that wants tokens."""
    hub.core.state.settings = replace(hub.core.state.settings, authenticator=Guests(hub.core.state.wall_ms))
    return hub


def hello(token):
    return ClientHello("test", 1, token, protocol=PROTOCOL_VERSION)


@pytest.mark.slow_except_first
@pytest.mark.parametrize("source", [ME, FAR])
def test_where_tokens_are_wanted_it_is_the_token_that_counts_not_the_host(guarded, source):
    ((_, welcome),) = guarded.hears(source, HELLO)
    assert (welcome.code, welcome.message) == ("unauthenticated", "expected a token, got none")
    assert guarded.hears(source, hello("viewer")) == [(source, WELCOME)]


MAY = {
    "viewer": {Subscribe},
    "operator": {Subscribe, ClientRequest, Offer, Publish},
    "admin": {Subscribe, ClientRequest, Offer, Publish},
}


@pytest.mark.slow
@pytest.mark.parametrize("role", MAY)
@pytest.mark.parametrize(
    "message",
    [ClientRequest(5, "s", b"1", budget_ms=0), Offer(5, "s"), Publish(5, "t", b"1"), Subscribe(5, "t")],
    ids=lambda m: type(m).__name__,
)
def test_what_a_client_may_say_depends_on_its_role(guarded, role, message):
    guarded.hears(ME, hello(role))
    ((_, answer),) = guarded.hears(ME, message)
    assert answer.number == 5
    assert (answer.code == "forbidden") == (type(message) not in MAY[role])
    if answer.code == "forbidden":
        assert "needs the role operator, and 'guest' has the role viewer" in answer.message
        assert guarded.core.state.counters["mpreg_clients_forbidden_total", ()] == 1


@pytest.mark.slow
def test_a_client_is_asked_to_connect_anew_before_its_token_expires_and_is_let_go_then(guarded):
    guarded.hears(ME, hello("operator:20"))
    guarded.hears(OTHER, hello("operator"))
    begun_ns, told = guarded.fed.world.now_ns, []
    for second in range(25):
        actions = guarded.core.on_deadline(begun_ns + second * NS_PER_S)
        told += [(second, source, type(message)) for source, message in guarded.to_clients(actions)]
    assert told == [(15, ME, MoveOn), (20, ME, ClientWelcome)]
    assert guarded.hears(ME, Ping()) == [(ME, Pong(False))]
    assert len(guarded.core.clients) == 1


@pytest.mark.slow
@pytest.mark.parametrize("shown", ["token", "certificate"])
def test_a_client_is_told_which_credential_has_expired(guarded, monkeypatch, shown):
    identity = Identity(
        "ada", "viewer", guarded.core.state.wall_ms + 1000, claimed=("viewer",), is_token=shown == "token"
    )
    monkeypatch.setattr(Guests, "identify", lambda *_: identity)
    guarded.hears(ME, HELLO)
    *_, (_, last) = guarded.to_clients(guarded.core.on_deadline(guarded.fed.world.now_ns + 2 * NS_PER_S))
    assert last.message.startswith(f"the {shown} of this connection has expired")


@pytest.mark.slow
def test_a_client_whose_access_is_revoked_is_let_go_within_a_second(guarded):
    guarded.hears(ME, hello("operator:60"))
    guarded.core.state.settings.authenticator.revoked.add("guest")
    told = guarded.to_clients(guarded.core.on_deadline(guarded.fed.world.now_ns + NS_PER_S))
    assert [(to, message.code) for to, message in told] == [(ME, "unauthenticated")]
    assert len(guarded.core.clients) == 0
    ((_, welcome),) = guarded.hears(ME, hello("operator:60"))
    assert "was revoked" in welcome.message


class ListedGuests(Guests):
    """Tells when its revocations change, as `Tokens` does, and counts the questions about them."""

    asked = 0

    def is_revoked(self, identity, wall_ms):
        self.asked += 1
        return super().is_revoked(identity, wall_ms)

    def revocations_digest(self, wall_ms):
        return str(sorted(self.revoked))


@pytest.fixture
def listed(hub):
    guests = ListedGuests(hub.core.state.wall_ms)
    hub.core.state.settings = replace(hub.core.state.settings, authenticator=guests)
    return guests


@pytest.mark.slow
def test_sessions_are_checked_against_the_revocations_only_when_those_change(hub, listed):
    hub.hears(ME, hello("operator"))
    hub.passes(1.5)
    listed.asked = 0
    assert hub.passes(10) == []
    assert listed.asked == 0
    listed.revoked.add("guest")
    hub.passes(1)
    assert len(hub.core.clients) == 0


def test_a_client_that_came_while_its_revocation_was_lifted_is_let_go(hub, listed):
    hub.hears(OTHER, hello("operator"))
    listed.revoked.add("guest")
    hub.passes(1.5)
    listed.revoked.clear()
    assert hub.hears(ME, hello("operator")) == [(ME, WELCOME)]
    listed.revoked.add("guest")
    hub.passes(1)
    assert len(hub.core.clients) == 0


@pytest.mark.slow
def test_a_token_expires_with_a_step_of_the_wall_clock(hub, listed):
    hub.hears(ME, hello("operator:3600"))
    hub.core.state.wall_offset_ns += 3600 * NS_PER_S
    hub.core.on_deadline(hub.fed.world.now_ns + NS_PER_S)
    assert len(hub.core.clients) == 0


@pytest.mark.slow
def test_a_client_gets_no_message_from_the_moment_when_its_token_expires(guarded):
    guarded.passes(0.5)  # the hub looks at its clients once a second, and so not just then
    guarded.hears(OTHER, hello("operator"))
    guarded.hears(ME, hello("operator:3"), Subscribe(1, "#"))
    for seconds, gets_it in ((2.3, True), (0.4, False)):
        guarded.passes(seconds)
        told = [to for to, message in guarded.hears(OTHER, Publish(2, "t", b"1")) if isinstance(message, Delivery)]
        assert (ME in told) == gets_it


@pytest.mark.slow
def test_a_client_that_comes_with_a_token_about_to_expire_is_not_sent_round_in_circles(guarded):
    assert guarded.hears(ME, hello("operator:3")) == [(ME, WELCOME)]
    assert guarded.passes(2.5) == []


def test_what_a_client_began_before_its_token_expired_may_end(guarded):
    guarded.hears(ME, hello("operator:20"))
    guarded.hears(ME, Offer(1, "double"), Subscribe(2, "a"))
    guarded.hears(OTHER, hello("operator"))
    ((_, theirs),) = guarded.ask(OTHER, "double", budget_ms=60_000)
    begun_ns = guarded.fed.world.now_ns
    assert guarded.to_clients(guarded.core.on_deadline(begun_ns + 21 * NS_PER_S)) == []
    for message in (ClientRequest(3, "double", b"1", 1000), Offer(3, "more"), Publish(3, "a", b"1"), Subscribe(3, "b")):
        ((_, refused),) = guarded.hears(ME, message)
        assert refused.code == "unauthenticated"
    assert ME not in [to for to, _ in guarded.ask(OTHER, "double")], "it gets no more calls"
    answers = guarded.hears(ME, Handled(theirs.call, "", b"1"))
    assert [(to, answer.payload) for to, answer in answers] == [(OTHER, b"1")]
    told = guarded.to_clients(guarded.core.on_deadline(begun_ns + 23 * NS_PER_S))
    assert [(type(message), message.code) for to, message in told if to == ME] == [(ClientWelcome, "unauthenticated")]


@pytest.mark.slow
@pytest.mark.parametrize("asks", [False, True], ids=["alone", "with a request"])
def test_a_publish_that_began_before_the_token_expired_is_answered(guarded, asks):
    guarded.hears(OTHER, hello("operator"), Offer(1, "slow"))
    guarded.hears(ME, hello("operator:20"), Subscribe(1, "a"))
    if asks:
        guarded.ask(ME, "slow", budget_ms=60_000)
    begun_ns, told = guarded.fed.world.now_ns, []
    guarded.core.on_deadline(begun_ns + 19 * NS_PER_S)
    frame = TO_NODE.encode(Publish(2, "nobody.cares", b"1", at_least_once=True))
    guarded.core.on_frames(begun_ns + 19 * NS_PER_S, "routing", ME, [frame])
    for second in (20, 21, 22):
        told += guarded.to_clients(guarded.core.on_deadline(begun_ns + second * NS_PER_S))
    answers = [message for to, message in told if to == ME]
    assert [(type(answer), answer.code) for answer in answers][:1] == [(Done, "no_receivers")]
    assert [type(answer) for answer in answers[1:]] == ([] if asks else [ClientWelcome])


@pytest.mark.slow
def test_a_draining_node_sends_its_clients_on_and_takes_no_new_ones(hub):
    hub.hears(OTHER, HELLO)
    assert hub.sent(hub.core.drain(hub.fed.world.now_ns)) == [(OTHER, MoveOn())]
    assert hub.hears(ME, HELLO)[0][1].code == "unavailable"
    assert hub.hears(OTHER, Ping()) == [(OTHER, Pong())]


@pytest.mark.slow
def test_a_draining_node_begins_with_no_request_and_says_when_to_try_again(hub):
    hub.hears(OTHER, HELLO)
    hub.sent(hub.core.drain(hub.fed.world.now_ns))
    ((to, answer),) = hub.ask(OTHER, "mpreg.echo")
    assert (to, answer.code, answer.delivered, answer.retry_after_ms) == (OTHER, "unavailable", False, 1000)


@pytest.mark.slow
def test_a_draining_node_still_takes_the_parts_of_open_bodies(hub):
    hub.serves(ME, f"{PARTS}7")
    hub.sent(hub.core.drain(hub.fed.world.now_ns))
    ((to, call),) = hub.ask(ME, f"{PARTS}7")
    assert (to, call.service) == (ME, f"{PARTS}7")


@pytest.mark.slow
def test_what_clients_serve_the_node_serves_and_they_are_called_in_turn(hub):
    hub.serves(ME, "double")
    hub.serves(OTHER, "double")
    called = []
    for _ in range(4):
        ((source, call),) = hub.ask(ME, "double")
        assert (type(call), call.service, call.payload) == (Call, "double", b'"hi"')
        answers = hub.hears(source, Handled(call.call, "", b'"hihi"'))
        assert [(to, answer.payload, answer.where) for to, answer in answers] == [(ME, b'"hihi"', "l-us-1")]
        called.append(source)
    assert called == [ME, OTHER, ME, OTHER]


@pytest.mark.slow
def test_a_call_that_finds_no_room_goes_to_the_next_client(hub):
    hub.serves(ME, "double")
    hub.serves(OTHER, "double")
    ((first, call),) = hub.ask(ME, "double")
    ((second, again),) = hub.finds_no_room(first, call)
    assert ({first, second}, again.call) == ({ME, OTHER}, call.call)


@pytest.mark.slow
def test_a_call_that_no_client_here_takes_goes_to_another_node(hub):
    hub.fed.world.nodes["c-us-1-1"].handlers["double"] = lambda invoke: ("", b'"there"')
    hub.fed.world.command("c-us-1-1", lambda core: core.registry.serve("double"))
    hub.passes(1)
    hub.serves(ME, "double")
    ((first, call),) = hub.ask(ME, "double")
    assert hub.finds_no_room(first, call) == []
    assert [(to, answer.payload, answer.where) for to, answer in hub.passes(1)] == [(ME, b'"there"', "c-us-1-1")]


def test_a_client_hears_at_once_that_its_answer_found_no_room(hub):
    answer = Answer(7, "", b"1", "a", ("l-us-1", "a"))
    ((to, refusal),) = hub.finds_no_room(ME, answer)
    assert (to, refusal.number, refusal.code, refusal.delivered) == (ME, 7, "overloaded", True)
    assert refusal.retry_after_ms > 0
    assert hub.finds_no_room(ME, refusal) == []


@pytest.mark.slow
def test_a_call_that_meets_the_withdrawal_of_its_service_goes_to_the_next_client(hub):
    hub.serves(ME, "double")
    hub.serves(OTHER, "double")
    ((first, call),) = hub.ask(ME, "double")
    again = hub.hears(first, Offer(2, "double", False), Handled(call.call, "not_found", b"", "", False))
    assert [(to, type(message)) for to, message in again] == [(ME, Done), (OTHER, Call)]
    ((_, answer),) = hub.hears(OTHER, Handled(call.call, "", b"2"))
    assert (answer.code, answer.payload) == ("", b"2")


FULL = ("overloaded", b"", "1000 handlers run", False)


@pytest.mark.slow
def test_what_a_full_client_refuses_goes_to_each_other_one_and_certainly_did_not_run(hub):
    hub.serves(ME, "double")
    hub.serves(OTHER, "double")
    ((first, call),) = hub.ask(ME, "double")
    ((second, again),) = hub.hears(first, Handled(call.call, *FULL))
    assert ({first, second}, type(again)) == ({ME, OTHER}, Call)
    ((to, answer),) = hub.hears(second, Handled(call.call, *FULL))
    assert (to, answer.code, answer.delivered) == (ME, "overloaded", False)


@pytest.mark.slow
def test_a_client_that_refused_a_call_and_went_does_not_end_the_call_at_the_next_one(hub):
    hub.serves(ME, "double")
    hub.serves(OTHER, "double")
    third = Endpoint("127.0.0.1", 50_003)
    hub.hears(third, HELLO)
    ((first, call),) = hub.ask(third, "double")
    ((second, _),) = hub.hears(first, Handled(call.call, *FULL))
    assert hub.sent(hub.core.on_closed(hub.fed.world.now_ns, first)) == []
    assert [(to, answer.payload) for to, answer in hub.hears(second, Handled(call.call, "", b"2"))] == [(third, b"2")]


@pytest.mark.slow
def test_a_request_for_full_clients_is_refused_at_once_also_if_they_answered_a_moment_ago(hub):
    hub.serves(ME, "double")
    for outcome in ("", b"1"), FULL:
        ((_, call),) = hub.ask(ME, "double")
        ((_, answer),) = hub.hears(ME, Handled(call.call, *outcome))
        assert answer.code == outcome[0]


def test_if_all_clients_are_full_the_nodes_own_handler_takes_the_call(hub):
    hub.node.handlers["double"] = lambda invoke: ("", b"2")
    hub.core.registry.serve("double")
    hub.serves(ME, "double")
    ((_, call),) = hub.ask(ME, "double") or hub.ask(ME, "double") or hub.ask(ME, "double")  # they take turns
    now_ns = hub.fed.world.now_ns
    actions = hub.core.on_frames(now_ns, "routing", ME, [TO_NODE.encode(Handled(call.call, *FULL))])
    assert [action.service for action in actions if isinstance(action, Invoke)] == ["double"]


@pytest.mark.slow
def test_if_all_clients_are_full_the_call_goes_to_another_node(hub):
    world = hub.fed.world
    world.nodes["c-us-1-1"].handlers["double"] = lambda invoke: ("", b"2")
    world.command("c-us-1-1", lambda core: core.registry.serve("double"))
    world.run(2)
    hub.serves(ME, "double")
    ((_, call),) = hub.ask(ME, "double")
    now_ns = world.now_ns
    actions = hub.core.on_frames(now_ns, "routing", ME, [TO_NODE.encode(Handled(call.call, *FULL))])
    (sent,) = [action for action in actions if isinstance(action, Transmit)]
    assert [endpoint.host for endpoint in sent.to] == ["c-us-1-1"]


@pytest.mark.slow
def test_a_client_whose_name_is_none_is_named_by_its_address(hub):
    hub.serves(ME, "double")  # it signs as "a client", with a space
    ((_, call),) = hub.ask(ME, "double")
    ((_, answer),) = hub.hears(ME, Handled(call.call, "", b"1"))
    assert (call.client, answer.instance) == (str(ME), str(ME))


@pytest.mark.slow
def test_a_call_says_all_that_its_handler_may_want_to_know(hub):
    hub.serves(ME, "double")
    who = {"client": "bill", "trace": "00-1"}
    frame = RequestFrame(
        id="x", service="double", payload=b"1", path=("c-us-1-1",), hops_left=3, budget_ms=500, **who
    )  # fmt: skip
    hub.core.step(hub.fed.world.now_ns)
    hub.core.requests.on_request("c-us-1-1", Endpoint("c-us-1-1", 9), frame)
    path, budget_ms = ("c-us-1-1", "l-us-1"), 500 - HOP_RESERVE_NS // NS_PER_MS
    assert hub.sent(hub.core.finish()) == [
        (ME, Call("x", "double", b"1", path, budget_ms, "bill", "00-1", hub.core.state.now_ns + budget_ms * 1_000_000))
    ]


@pytest.mark.slow
@pytest.mark.parametrize(("said", "hedge_ms"), [(50, 50), (0, 0), (-1, 0)])
def test_a_request_goes_on_with_all_that_its_client_said(hub, said, hedge_ms):
    hub.hears(ME, HELLO)
    hub.fed.world.run(1)
    ask = ClientRequest(7, "far", b"1", 900, idempotent=True, target="r-us", hedge_ms=said)
    actions = hub.core.on_frames(hub.fed.world.now_ns, "routing", ME, [TO_NODE.encode(ask)])
    (sent,) = [each for each in actions if isinstance(each, Transmit)]
    frame = FRAMES.decode(decode_frame(sent.frame).body)
    assert (frame.service, frame.payload, frame.budget_ms, frame.node) == ("far", b"1", 900, "r-us")
    assert (frame.idempotent, frame.client, hub.core.requests.admission.pending[frame.id].hedge_ms) == (
        True,
        str(ME),
        hedge_ms,
    )


@pytest.mark.slow
def test_a_client_may_send_the_largest_request_and_wait_for_the_longest_time(hub):
    hub.serves(OTHER, "double")
    hub.hears(ME, HELLO)
    ask = ClientRequest(7, "double", b"1" * REQUEST_BYTES_MAX, int(REQUEST_TIMEOUT_S_MAX * MS_PER_S))
    assert [to for to, _ in hub.hears(ME, ask)] == [OTHER]


@pytest.mark.slow
def test_a_client_serves_a_service_once_however_often_it_says_so_and_so_many_in_all(hub, monkeypatch):
    hub.serves(ME, "double")
    hub.serves(OTHER, "double")
    assert hub.hears(ME, Offer(1, "double"), Offer(2, "nothing", False)) == [(ME, Done(1)), (ME, Done(2))]
    called = [hub.ask(OTHER, "double")[0][0] for _ in range(4)]
    assert called == [ME, OTHER, ME, OTHER]
    monkeypatch.setattr(client_services, "SERVICES_PER_CLUSTER_MAX", 2)
    assert [message.code for _, message in hub.hears(ME, Offer(3, "b"), Offer(4, "c"))] == ["", "overloaded"]


@pytest.mark.slow
def test_an_answer_that_no_frame_can_hold_is_counted(hub):
    hub.serves(ME, "double")
    ((_, call),) = hub.ask(ME, "double")
    room = FRAME_BYTES_MAX - len(TO_NODE.encode(Handled(call.call, "", b"1" * 70_000)))
    assert hub.hears(ME, Handled(call.call, "", b"1" * (70_000 + room))) == []
    key = ("mpreg_frames_dropped_total", (("plane", "routing"), ("reason", "oversized")))
    assert hub.core.state.counters[key] == 1


@pytest.mark.slow
def test_a_client_is_found_from_the_other_end_of_the_tree(hub):
    hub.serves(ME, "double")
    hub.fed.world.run(2)
    assert "double" in hub.core.registry.served
    assert any("double" in found.services for found in hub.fed.world.nodes["l-us-1"].core.registry.instances())


def test_the_end_of_a_connection_fails_its_calls_at_once_and_ends_its_offers(hub):
    hub.serves(ME, "double")
    hub.hears(OTHER, HELLO)
    ((_, call),) = hub.ask(OTHER, "double", budget_ms=60_000)
    answers = hub.sent(hub.core.on_closed(hub.fed.world.now_ns, ME))
    assert [(to, type(each), each.code, each.delivered) for to, each in answers] == [
        (OTHER, Answer, "unavailable", True)
    ]
    assert "double" not in hub.core.registry.served
    assert hub.hears(ME, Handled(call.call, "", b"1")) == [(ME, Pong(False))]
    assert hub.sent(hub.core.on_closed(hub.fed.world.now_ns, ME)) == []


@pytest.mark.slow
def test_a_service_of_the_node_itself_outlives_a_client_that_served_it_too(hub):
    hub.core.registry.serve("double")
    hub.serves(ME, "double")
    hub.serves(OTHER, "double")
    for source in (ME, OTHER):
        hub.sent(hub.core.on_closed(hub.fed.world.now_ns, source))
    assert "double" in hub.core.registry.served


@pytest.mark.slow
@pytest.mark.parametrize(
    "steps", [["unserve"], ["serve", "unserve", "unserve"], ["serve", "serve", "unserve"]], ids=" ".join
)
def test_a_node_serves_nothing_after_it_has_stopped_however_often_it_said_so(hub, steps):
    for step in steps:
        getattr(hub.core.registry, step)("double")
    assert hub.core.registry.own_instance() is None


@pytest.mark.slow
def test_a_call_that_nobody_waits_for_any_more_is_forgotten(hub):
    hub.serves(ME, "double")
    hub.hears(OTHER, HELLO)
    hub.ask(OTHER, "double", budget_ms=100)
    answers = hub.sent(hub.core.on_deadline(hub.fed.world.now_ns + NS_PER_S // 5))
    assert [(to, each.code) for to, each in answers if isinstance(each, Answer)] == [(OTHER, "timeout")]
    assert not any(session.calls for session in hub.core.clients.sessions.values())
    assert hub.sent(hub.core.on_closed(hub.fed.world.now_ns, ME)) == []


@pytest.mark.slow
def test_somebody_elses_call_cannot_be_answered(hub):
    hub.serves(ME, "double")
    hub.hears(OTHER, HELLO)
    ((_, call),) = hub.ask(OTHER, "double")
    assert hub.hears(OTHER, Handled(call.call, "", b"forged")) == []
    assert hub.hears(ME, Handled(call.call, "", b"true"))[0][1].payload == b"true"


@pytest.mark.slow
def test_a_message_comes_once_to_each_client_with_a_pattern_that_matches(hub):
    hub.hears(ME, HELLO, Subscribe(1, "orders.#"), Subscribe(2, "*.eu"))
    hub.hears(OTHER, HELLO, Subscribe(1, "bills.*"))
    sent = hub.hears(OTHER, Publish(9, "orders.eu", b'{"id":1}'))
    assert [(to, type(each)) for to, each in sent] == [(OTHER, Done), (ME, Delivery)]
    assert (sent[1][1].topic, sent[1][1].payload, sent[1][1].origin) == ("orders.eu", b'{"id":1}', "l-us-1")
    for topic in ("orders.us", "any.eu"):
        hub.hears(OTHER, Publish(9, topic, b"1"))  # who wants it is remembered
    hub.hears(ME, Subscribe(3, "orders.#", False))
    hub.hears(OTHER, Subscribe(3, "any.*"))
    for topic, receivers in (("orders.us", []), ("orders.eu", [ME]), ("any.eu", [ME, OTHER])):
        sent = hub.hears(OTHER, Publish(9, topic, b"1"))
        assert [to for to, each in sent if isinstance(each, Delivery)] == receivers, topic


@pytest.mark.slow
@pytest.mark.parametrize(("again", "topics"), [(True, ["orders.1"]), (False, [])])
def test_a_subscriber_from_another_hub_gets_what_was_published_while_it_moved(hub, again, topics):
    hub.hears(OTHER, HELLO, Subscribe(1, "#"))
    for topic in ("orders.1", "bills.1"):
        hub.hears(OTHER, Publish(9, topic, b"1", at_least_once=True))
    hub.hears(OTHER, Publish(9, "orders.2", b"1"))
    sent = hub.hears(ME, HELLO, Subscribe(1, "orders.#", again=again))
    assert [message.topic for _, message in sent if isinstance(message, Delivery)] == topics
    hub.fed.world.run(LINGER_NS / NS_PER_S)
    hub.hears(ME, Subscribe(2, "orders.#", False))
    assert hub.hears(ME, Subscribe(3, "orders.#", again=again)) == [(ME, Done(3))], "it is too late"


def test_a_subscriber_gets_from_a_hub_that_restarted_what_the_hub_had_taken_on(hub):
    hub.hears(OTHER, HELLO, Subscribe(1, "#"), Publish(9, "orders.1", b"1", at_least_once=True))
    hub.fed.world.run(0.5)
    hub.fed.world.crash("l-us-1")
    hub.node = hub.fed.world.start("l-us-1")
    hub.core = hub.node.core
    sent = hub.hears(ME, HELLO, Subscribe(1, "orders.#", again=True))
    assert [message.topic for _, message in sent if isinstance(message, Delivery)] == ["orders.1"]


@pytest.mark.slow
def test_the_next_client_at_an_address_gets_nothing_that_the_last_one_wanted(hub):
    hub.hears(ME, HELLO, Subscribe(1, "orders.#"))
    hub.hears(OTHER, HELLO)
    assert [to for to, each in hub.hears(OTHER, Publish(1, "orders.1", b"1")) if isinstance(each, Delivery)] == [ME]
    hub.sent(hub.core.on_closed(hub.fed.world.now_ns, ME))
    hub.hears(ME, HELLO)
    assert [to for to, each in hub.hears(OTHER, Publish(2, "orders.1", b"1")) if isinstance(each, Delivery)] == []


@pytest.mark.slow
def test_a_message_that_is_to_arrive_at_least_once_is_answered_when_its_own_record_is_durable(hub):
    hub.hears(ME, HELLO, Subscribe(1, "jobs.#"))
    writes = []
    for number in (7, 8):
        frame = TO_NODE.encode(Publish(number, "jobs.1", b"1", at_least_once=True))
        actions = hub.core.on_frames(hub.fed.world.now_ns, "routing", ME, [frame])
        assert [type(message) for _, message in hub.to_clients(actions)] == [Delivery]
        writes += [action.token for action in actions if isinstance(action, WriteRecord)]
    for number, token in zip((7, 8), writes, strict=True):
        ((_, done),) = hub.to_clients(hub.core.on_persisted(hub.fed.world.now_ns, CUSTODY_JOURNAL, token))
        assert (done.number, done.receivers) == (number, 1)


@pytest.mark.slow
def test_a_client_hears_that_nobody_waits_for_its_message(hub):
    hub.hears(ME, HELLO)
    assert hub.hears(ME, Publish(7, "jobs.1", b"1", at_least_once=True)) == []
    later = hub.fed.world.now_ns + WAIT_NS
    ((_, done),) = hub.to_clients(hub.core.on_deadline(later))
    assert (done.number, done.code, done.receivers) == (7, "no_receivers", None)


@pytest.mark.slow
def test_a_client_that_waits_for_less_hears_it_sooner(hub):
    hub.hears(ME, HELLO, Publish(7, "jobs.1", b"1", at_least_once=True, wait_ms=300))
    assert [done.code for _, done in hub.passes(0.31)] == ["no_receivers"]


@pytest.mark.slow
def test_a_client_that_says_hello_again_begins_anew(hub):
    hub.hears(ME, HELLO, Subscribe(1, "a"))
    assert hub.hears(ME, HELLO) == [(ME, WELCOME)]
    assert [type(message) for _, message in hub.hears(ME, Publish(2, "a", b"1"))] == [Done]


@pytest.mark.slow
def test_the_next_client_at_an_address_hears_nothing_of_what_the_last_one_published(hub):
    hub.hears(ME, HELLO, Publish(7, "jobs.1", b"1", at_least_once=True))
    hub.sent(hub.core.on_closed(hub.fed.world.now_ns, ME))
    hub.hears(ME, HELLO)
    assert hub.passes(2 * WAIT_NS / NS_PER_S) == []


@pytest.mark.slow
def test_clients_that_went_leave_nothing_behind(hub):
    for client in (ME, OTHER):
        hub.hears(client, HELLO, Subscribe(1, "a.#"), Subscribe(2, "a.#", queue="w"), Offer(3, "double"))
    hub.ask(ME, "double")
    hub.ask(OTHER, "double")
    hub.hears(ME, Publish(4, "a.b", b"1", at_least_once=True), Publish(5, "a.b", b"1"))
    for client in (ME, OTHER):
        hub.sent(hub.core.on_closed(hub.fed.world.now_ns, client))
    clients = hub.core.clients
    for part in (clients, clients.subscriptions, clients._services):
        kept = {name: value for name, value in vars(part).items() if isinstance(value, dict) and value}
        kept = {name: value for name, value in kept.items() if name not in ("events", "frames", "_handlers")}  # tables
        assert kept == {}, part
    assert (len(hub.core.requests), len(hub.core.messages.fanout.local)) == (0, 0)


@pytest.mark.slow
def test_what_another_node_publishes_reaches_clients_too(hub):
    hub.hears(ME, HELLO, Subscribe(1, "orders.#"))
    hub.fed.world.command("g", lambda core: core.messages.publish("orders.eu", b"1"))
    assert [(to, each.topic, each.origin) for to, each in hub.passes(3)] == [(ME, "orders.eu", "g")]


def test_a_client_that_says_nothing_for_long_is_forgotten_and_one_that_pings_is_not(hub):
    for client in (ME, OTHER):
        hub.serves(client, "double")
    begun_ns = hub.fed.world.now_ns
    for second in range(0, SILENT_NS // NS_PER_S + 30, 10):
        hub.core.on_frames(begun_ns + second * NS_PER_S, "routing", ME, [TO_NODE.encode(Ping())])
        hub.core.on_deadline(begun_ns + second * NS_PER_S)
        assert len(hub.core.clients) == 1 + (second * NS_PER_S < SILENT_NS)
    assert len(hub.core.registry.served["double"]) == 1
    hub.core.on_deadline(hub.core.state.now_ns + 2 * SILENT_NS)
    assert len(hub.core.clients) == 0
    assert {timer.due_ns for timer in hub.core.clients.timed} == {NEVER_NS}
    assert "double" not in hub.core.registry.served


@pytest.mark.slow
@pytest.mark.parametrize(
    ("message", "code"),
    [
        (Publish(1, "no spaces", b"1"), InvalidInputError.code),
        (Publish(1, "orders.*", b"1"), InvalidInputError.code),
        (Publish(1, "orders..new", b"1"), InvalidInputError.code),
        (Publish(1, "orders.#", b"1"), InvalidInputError.code),
        (Publish(1, "orders\n", b"1"), InvalidInputError.code),
        (Publish(1, "x" * (TOPIC_CHARACTERS_MAX + 1), b"1"), InvalidInputError.code),
        (Publish(1, "x" * TOPIC_CHARACTERS_MAX, b"1"), ""),
        (Subscribe(1, "orders..*"), InvalidInputError.code),
        (Publish(1, "t", b"x" * 200_000), "payload_too_large"),
        (Publish(1, "t", b"no json"), InvalidInputError.code),
        (Offer(1, "mpreg.echo"), InvalidInputError.code),
        (Offer(1, ""), InvalidInputError.code),
        (ClientRequest(1, "s", b"1", 0), InvalidInputError.code),
        (ClientRequest(1, "s", b"1", 10**9), InvalidInputError.code),
        (ClientRequest(1, "s", b"x" * (REQUEST_BYTES_MAX + 1), 100), InvalidInputError.code),
    ],
)
def test_what_is_out_of_bounds_is_refused_with_its_code(hub, message, code):
    hub.hears(ME, HELLO)
    ((to, answer),) = hub.hears(ME, message)
    assert (to, answer.number, answer.code) == (ME, 1, code)
    assert len(hub.core.requests) == 0


@pytest.mark.slow
def test_a_client_holds_so_many_subscriptions_and_no_more(hub):
    hub.hears(ME, HELLO, *(Subscribe(1, f"t.{number}") for number in range(CLIENT_SUBSCRIPTIONS_MAX)))
    assert hub.hears(ME, Subscribe(2, "one.more"))[0][1].code == "overloaded"
