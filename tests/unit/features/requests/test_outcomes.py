"""What a request says on its way, and what each end of it tells the caller, the router and the counters."""

import pytest
from msgspec.structs import replace

from mpreg_core.contracts.events import Occurrence, RequestDone
from mpreg_core.contracts.router import Forward, Refuse
from mpreg_core.frames.codec import FrameEncoder
from mpreg_core.limits import HOPS_MAX
from mpreg_core.names import Endpoint
from mpreg_core.units import NEVER_NS, NS_PER_MS, NS_PER_S
from mpreg_node.features.requests.lifecycle import admission as room
from mpreg_node.features.requests.lifecycle.dispatcher import HEDGE_HUBS
from mpreg_node.features.requests.lifecycle.frames import CancelFrame, ReplyFrame, RequestFrame
from mpreg_node.features.requests.lifecycle.requests import HOP_RESERVE_NS
from mpreg_node.wire.channels import REQUEST_CHANNEL

HEDGE_MS = 50


def counted(desk, name, **labels):
    return desk.core.state.counters.get((name, tuple(labels.items())), 0)


def arriving(**more):
    fields = {"id": "x", "service": "pay", "payload": b"1", "path": ("r-us",), "hops_left": 3, "budget_ms": 500}
    return RequestFrame(**{**fields, **more})


@pytest.mark.slow
def test_a_request_says_on_its_way_all_that_its_caller_said(desk):
    said = {"idempotent": True, "client": "bill", "trace": "00-1-2-01"}
    ((to, frame),) = desk.does(
        lambda requests: requests.ask(desk.tell, "pay", b"1", 1_500 * NS_PER_MS, hedge_ns=HEDGE_MS * NS_PER_MS, **said)
    )
    assert frame == RequestFrame(
        id=frame.id, service="pay", payload=b"1", path=("l-us-1",), hops_left=HOPS_MAX, budget_ms=1_500, node=to,
        may_spill=True, headers=b"", **said
    )  # fmt: skip
    ((_, other),) = desk.does(lambda requests: requests.ask(desk.tell, "pay", b"1", NS_PER_S))
    assert other.id != frame.id
    ((up, climbing),) = desk.does(
        lambda requests: requests.ask(desk.tell, "mpreg.lock", b"1", NS_PER_S, climb="global")
    )
    assert (up, climbing.climb, climbing.node) == ("r-us", "global", None)


@pytest.mark.slow
def test_each_node_on_the_way_spends_a_hop_and_its_time(desk):
    frame = arriving(client="bill", trace="00-1-2-01", idempotent=True)
    ((to, sent),) = desk.is_asked("r-us", frame)
    reserve_ms = HOP_RESERVE_NS // NS_PER_MS
    expected = replace(frame, path=("r-us", "l-us-1"), hops_left=2, budget_ms=500 - reserve_ms, node=to, may_spill=True)
    assert sent == expected
    desk.now_ns += 100 * NS_PER_MS
    ((other, again),) = desk.hears(to, "x", "unavailable", delivered=False)
    assert again == replace(expected, budget_ms=400 - reserve_ms, node=other)


@pytest.mark.slow
@pytest.mark.parametrize(("hops_left", "code"), [(1, ""), (0, "budget_spent")])
def test_the_last_hop_may_be_spent(desk, hops_left, code):
    ((_, sent),) = desk.is_asked("r-us", arriving(hops_left=hops_left))
    assert getattr(sent, "code", "") == code


@pytest.fixture
def outcomes(desk):
    """What the router hears: the next hop, whether it did well, and how long that took."""
    heard = []
    router = desk.core.state.stacks["local:l-us-1"].router.machine
    router.on_outcome = lambda now_ns, *outcome: heard.append(outcome) or ()
    return heard


@pytest.mark.slow
@pytest.mark.parametrize(
    ("is_well", "codes"),
    [
        (True, ("", "not_found", "handler_failed", "unavailable")),
        (False, ("no_route", "timeout", "overloaded")),
    ],
)
def test_the_router_hears_how_its_ways_did(desk, outcomes, is_well, codes):
    for code in codes:
        id, first, _ = desk.asks()
        desk.now_ns += 30 * NS_PER_MS
        desk.hears(first, id, code)
        assert outcomes.pop() == (first, is_well, 30 * NS_PER_MS), code


@pytest.mark.slow
def test_the_router_hears_of_lost_and_silent_nodes(desk, outcomes):
    _, first, _ = desk.asks()
    desk.loses(first)
    _, silent, _ = desk.asks()
    desk.later(1_000)
    assert outcomes == [(first, False, 0), (silent, False, NS_PER_S)]


def test_only_what_was_sent_to_the_port_that_cannot_be_reached_is_lost(desk):
    _, first, second = desk.asks()
    address = desk.core.state.address_of(first)
    for endpoint in (
        Endpoint(address.host, address.gossip),
        Endpoint(desk.core.state.address_of(second).host, address.routing),
    ):
        assert desk.does(lambda requests, endpoint=endpoint: requests.on_unreachable(endpoint)) == []
        assert len(desk.core.requests) == 1
    ((to, reply),) = desk.loses(first)
    assert (to, reply.code) == ("caller", "no_route")


@pytest.mark.slow
def test_who_waits_no_longer_calls_off_both_ways_of_a_request(desk):
    id, first, second = desk.asks(idempotent=True, hedge_ns=HEDGE_MS * NS_PER_MS)
    assert [to for to, _ in desk.later(HEDGE_MS)] == [second]
    assert counted(desk, "mpreg_requests_hedged_total") == 1
    assert desk.core.requests.is_open(id)
    assert desk.does(lambda requests: requests.cancel(id)) == [(first, CancelFrame(id)), (second, CancelFrame(id))]
    assert not desk.core.requests.is_open(id)
    assert desk.does(lambda requests: requests.cancel(id)) == []
    assert desk.hears(first, id) == []
    assert counted(desk, "mpreg_requests_total", outcome="cancelled") == 1
    assert counted(desk, "mpreg_replies_unexpected_total") == 1


@pytest.mark.slow
def test_whoever_handed_a_request_on_calls_it_off_here_and_beyond(desk):
    ((to, _),) = desk.is_asked("r-us", arriving())
    desk.is_asked("r-us", arriving(id="y", service="mpreg.echo"))
    assert desk.core.requests.running == 1
    for id, told in (("x", to), ("y", "handler")):
        cancel = CancelFrame(id)
        assert desk.does(lambda requests, cancel=cancel: requests.on_cancel(to, cancel)) == []
        assert desk.does(lambda requests, cancel=cancel: requests.on_cancel("r-us", cancel)) == [(told, cancel)]
    assert desk.does(lambda requests: requests.on_handled("y", "", b"2", "")) == [], "it ended nevertheless"
    assert (len(desk.core.requests), desk.core.requests.running) == (0, 0)


@pytest.mark.slow
def test_the_caller_hears_who_did_not_answer(desk):
    _, first, second = desk.asks(idempotent=True, hedge_ns=HEDGE_MS * NS_PER_MS)
    assert [to for to, _ in desk.later(HEDGE_MS)] == [second]
    assert desk.later(5 * HEDGE_MS) == [], "there is no third way"
    *cancels, (_, reply) = desk.later(1_000)
    assert {it for _, it in cancels} == {CancelFrame(reply.id)}
    assert reply.message == f"timed out waiting for a reply from {first} and {second}"
    desk.does(lambda requests: requests.ask(desk.tell, "mpreg.echo", b"1", NS_PER_S, node="l-us-1"))
    ((_, reply),) = desk.later(1_000)
    assert reply.message == "timed out waiting for a reply from the handler"


@pytest.mark.slow
@pytest.mark.parametrize("path", [("l-us-1", "a"), ("a",)], ids=["in a circle", "forged"])
def test_a_request_of_its_own_that_comes_back_is_refused_and_the_answer_is_still_waited_for(desk, path):
    id, first, _ = desk.asks()
    ((to, reply),) = desk.is_asked("a", arriving(id=id, path=path))
    assert (to, reply.code, reply.message) == ("a", "no_route", "routing loop: the request already passed this node")
    assert [to for to, _ in desk.hears(first, id)] == ["caller"]


@pytest.mark.slow
def test_a_request_that_ran_in_a_circle_is_refused_and_whoever_sent_it_first_is_answered(desk):
    ((first, sent),) = desk.is_asked("r-us", arriving())
    back = replace(sent, path=(*sent.path, first))
    ((to, refused),) = desk.is_asked(first, back)
    assert (to, refused.code) == (first, "no_route")
    assert [(to, reply.payload) for to, reply in desk.hears(first, "x")] == [("r-us", b"2")]


@pytest.mark.slow
@pytest.mark.parametrize("how", ["is stopped", "raises"])
def test_if_the_router_of_one_pool_has_failed_the_other_pool_has_a_way(desk, how):
    router = desk.core.state.stacks["local:l-us-1"].router
    if how == "raises":
        router.machine.route = None  # to call it is a TypeError
    else:
        router.stopped = True
    ((to, _),) = desk.does(lambda requests: requests.ask(desk.tell, "pay", b"1", NS_PER_S, node="r-us"))
    assert to == "r-us"


@pytest.mark.slow
@pytest.mark.parametrize("named", ["r-us", "nobody"])
def test_a_router_that_names_a_visited_or_unknown_node_is_counted_and_not_followed(desk, monkeypatch, named):
    stack = desk.core.state.stacks["local:l-us-1"]
    monkeypatch.setattr(stack.router.machine, "route", lambda *_: Forward(named, 1, "a bug"))
    ((to, reply),) = desk.is_asked("r-us", arriving())
    assert (to, reply.code) == ("r-us", "no_route")
    assert counted(desk, "mpreg_router_repeats_total", pool=stack.pool) == 2, "for a and b"


@pytest.mark.slow
def test_only_the_first_node_waits_for_a_lost_service_to_come_back(desk):
    """Any other node refuses at once, for the first one may know another way."""
    ((first, _),) = desk.is_asked("r-us", arriving(idempotent=True))
    ((second, _),) = desk.loses(first)
    assert [(to, reply.code) for to, reply in desk.loses(second)] == [("r-us", "no_route")]
    id, first, second = desk.asks(idempotent=True)
    assert [to for to, _ in desk.loses(first) + desk.loses(second)] == [second, "r-us"]
    assert desk.hears("r-us", id, "no_route", delivered=False) == []
    assert desk.core.requests.is_open(id)


@pytest.mark.slow
def test_a_node_that_was_restarted_uses_no_id_again(desk):
    """Else it would get the answer to an old request."""
    before, *_ = desk.asks()
    desk.fed.world.crash("l-us-1")
    desk.core = desk.fed.world.start("l-us-1").core
    desk.core.step(desk.now_ns)
    assert desk.core.requests.ask(desk.tell, "pay", b"1", NS_PER_S) != before


@pytest.mark.slow
def test_the_end_of_a_handler_says_nothing_of_a_request_that_is_at_another_node(desk):
    id, first, _ = desk.asks()
    assert desk.does(lambda requests: requests.on_handled(id, "", b"late", "")) == []
    assert [reply.payload for _, reply in desk.hears(first, id)] == [b"2"]


@pytest.mark.slow
def test_only_answers_of_handlers_that_began_are_remembered_and_only_for_other_nodes(desk):
    echo = arriving(service="mpreg.echo")
    for delivered, then in ((False, "handler"), (True, "r-us")):
        desk.is_asked("r-us", echo)
        desk.does(lambda requests, d=delivered: requests.on_handled("x", "not_found", b"", "", delivered=d))
        assert len(desk.core.requests.answered) == delivered
        assert [to for to, _ in desk.is_asked("r-us", echo)] == [then]
        desk.does(lambda requests: requests.on_cancel("r-us", CancelFrame("x")))
    ((_, own),) = desk.does(lambda requests: requests.ask(desk.tell, "mpreg.echo", b"1", NS_PER_S))
    desk.does(lambda requests: requests.on_handled(own.call, "", b"1", ""))
    assert len(desk.core.requests.answered) == 1


@pytest.mark.slow
def test_a_node_that_drains_refuses_others_at_once_also_while_its_pools_change(desk, monkeypatch):
    """Whoever asks can still go elsewhere in time."""
    monkeypatch.setattr(desk.core.state, "phase", "draining")
    monkeypatch.setattr(desk.core.state.own_pool(), "view_dirty", True)
    ((to, reply),) = desk.is_asked("r-us", arriving(service="mpreg.echo"))
    assert (to, reply.code, reply.delivered, reply.retry_after_ms) == ("r-us", "unavailable", False, 1_000)
    ((to, _),) = desk.does(lambda requests: requests.ask(desk.tell, "mpreg.echo", b"1", NS_PER_S))
    assert to == "handler", "what its own programs ask for is still served"


@pytest.mark.slow
def test_requests_that_ended_leave_nothing_to_wait_for(desk):
    asked = [desk.asks() for _ in range(3)]
    id, first, _ = asked[1]
    assert [to for to, _ in desk.hears(first, id)] == ["caller"]
    assert [reply.id for _, reply in desk.later(1_000)] == [asked[0][0], asked[2][0]] * 2, "cancels, then replies"
    assert desk.core.requests.admission.due_ns == NEVER_NS


@pytest.mark.slow
def test_only_an_idempotent_request_goes_a_second_way(desk):
    desk.asks(hedge_ns=HEDGE_MS * NS_PER_MS)
    assert desk.later(HEDGE_MS) == []
    assert counted(desk, "mpreg_requests_hedged_total") == 0


@pytest.mark.slow
def test_an_end_is_counted_and_told_with_its_hops_and_its_time(desk):
    id, first, _ = desk.asks()
    desk.core.step(desk.now_ns + 30 * NS_PER_MS)
    answer = ReplyFrame(id=id, code="", payload=b"2", where=first, path=("l-us-1", first))
    desk.core.requests.on_reply(first, answer)
    told = [action.event for action in desk.core.finish() if isinstance(action, Occurrence)]
    assert told == [RequestDone("pay", "ok", 1, 30 * NS_PER_MS)]
    assert counted(desk, "mpreg_requests_total", outcome="ok") == 1


@pytest.mark.slow
def test_a_code_that_a_handler_invents_reaches_the_caller_and_no_metric(desk):
    """Else each new code is one more time series, for ever."""
    for code in ("card_declined", "x1", "x2"):
        id, first, _ = desk.asks()
        assert [(to, reply.code) for to, reply in desk.hears(first, id, code)] == [("caller", code)]
    ended = {labels: n for (name, labels), n in desk.core.state.counters.items() if name == "mpreg_requests_total"}
    assert ended == {(("outcome", "handler_failed"),): 3}


@pytest.mark.slow
def test_a_full_node_says_for_how_long_its_requests_stay(desk, monkeypatch):
    desk.is_asked("r-us", replace(arriving(service="mpreg.echo", budget_ms=1_000), id="earlier"))
    desk.now_ns += 700 * NS_PER_MS
    monkeypatch.setattr(room, "REQUESTS_PENDING_MAX", 0)
    ((_, reply),) = desk.is_asked("r-us", arriving())
    assert (reply.code, reply.retry_after_ms) == ("overloaded", pytest.approx(700, abs=5))


@pytest.mark.slow
def test_a_node_that_is_in_no_pool_of_this_one_yet_gets_its_reply_on_the_connection_of_its_request(desk):
    desk.is_asked("newcomer", arriving(service="mpreg.echo"), host="192.0.2.7")
    ((to, reply),) = desk.does(lambda requests: requests.on_handled("x", "", b"2", ""))
    assert (to, reply.payload) == ("192.0.2.7", b"2")


@pytest.mark.slow
def test_a_reply_that_cannot_be_delivered_is_counted(desk):
    frame = FrameEncoder(REQUEST_CHANNEL, "l-us-1").encode(
        ReplyFrame(id="x", code="", payload=b"2", where="a", path=())
    )
    desk.core.on_unsent(desk.now_ns, Endpoint("192.0.2.7", 9), frame, "connection refused")
    assert counted(desk, "mpreg_replies_lost_total") == 1


@pytest.mark.slow
def test_a_hub_with_more_ways_gets_the_time_to_go_the_second_one_itself(desk):
    """The hub above knows who serves `far`; if it is silent for long, nobody else is left to ask."""
    ((to, frame),) = desk.does(
        lambda requests: requests.ask(desk.tell, "far", b"1", NS_PER_S, idempotent=True, hedge_ns=HEDGE_MS * NS_PER_MS)
    )
    assert (to, frame.hedge_ms) == ("r-us", HEDGE_MS)
    (pending,) = desk.core.requests.admission
    assert pending.hedge_ns == desk.now_ns + HEDGE_HUBS * HEDGE_MS * NS_PER_MS


@pytest.mark.slow
def test_the_time_until_the_second_way_counts_from_the_beginning(desk):
    """The first node refuses the request soon: the next one has only what is left."""
    id, first, second = desk.asks(idempotent=True, hedge_ns=HEDGE_MS * NS_PER_MS)
    desk.now_ns += (HEDGE_MS - 10) * NS_PER_MS
    assert [to for to, _ in desk.hears(first, id, "unavailable")] == [second]
    assert [to for to, _ in desk.later(10)] == ["r-us"]


@pytest.mark.slow
def test_a_request_that_was_held_goes_a_second_way_as_long_after_the_first_one(desk, monkeypatch):
    """Its hedge was due while it had no way at all."""
    id, first, _ = desk.asks()
    desk.hears(first, id)
    routers = [stack.router.machine for stack in desk.core.state.stacks.values()]
    with monkeypatch.context() as patch:
        for router in routers:
            patch.setattr(router, "route", lambda *_: Refuse("the link is down"))
        ask = {"idempotent": True, "hedge_ns": HEDGE_MS * NS_PER_MS}
        assert desk.does(lambda requests: requests.ask(desk.tell, "pay", b"1", 8 * NS_PER_S, **ask)) == []
        assert desk.later(2_000) == [], "the service is known, so its way may come back"
    ((first, _),) = desk.later(200)
    assert desk.later(HEDGE_MS - 1) == []
    ((second, frame),) = desk.later(1)
    assert {first, second} == {"a", "b"}
    assert frame.is_hedge


@pytest.mark.slow
def test_a_second_way_that_would_begin_after_the_time_is_up_delays_no_end(desk):
    desk.asks(idempotent=True, hedge_ns=2 * NS_PER_S)
    ((_, reply),) = [sent for sent in desk.later(1_001) if sent[0] == "caller"]
    assert reply.code == "timeout"


@pytest.mark.slow
@pytest.mark.parametrize("code", ["overloaded", "unavailable"])
def test_a_refusal_at_the_end_of_a_climb_does_not_start_the_handler_again(desk, code):
    assert [to for to, _ in desk.is_asked("a", arriving(service="mpreg.state", path=("a",), climb="regional"))] == [
        "handler"
    ]
    ((to, reply),) = desk.does(lambda requests: requests.on_handled("x", code, b"", "", delivered=False))
    assert (to, reply.code, reply.delivered) == ("a", code, False)
