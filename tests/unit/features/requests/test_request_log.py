"""What nodes note of a request on its way, and which requests a node keeps."""

import pytest
from fleets import formed
from msgspec import to_builtins
from played import ME
from played_requests import RequestHub

from mpreg_cli.services.trace import longest
from mpreg_client.wire.frames import ClientRequest, Handled
from mpreg_core.contracts.events import RequestPassed
from mpreg_core.units import NS_PER_MS
from mpreg_node.builtin.operations.tracing import trace_of
from mpreg_node.features.requests.lifecycle import request_log as log
from mpreg_node.features.requests.lifecycle.request_log import LoggedRequest

FOLLOWED, NOT_SAMPLED = f"00-{1:032x}-{2:016x}-01", f"00-{1:032x}-{2:016x}-00"
WAY = ("c-us-1-1", "l-us-1", "r-us", "r-eu", "l-eu-1", "c-eu-1-1")


@pytest.fixture
def fed(federation):
    made = formed(federation)
    made.world.nodes[WAY[-1]].handlers["pay"] = lambda invoke: ("", b"1")
    made.world.command(WAY[-1], lambda core: core.registry.serve("pay"))
    made.world.run(2)
    return made


def noted(outcome):
    return [hop.node for hop in outcome.reply.hops]


def passed(fed, node):
    return [each.event for each in fed.world.nodes[node].events if isinstance(each.event, RequestPassed)]


@pytest.mark.slow
def test_each_node_notes_a_request_that_somebody_follows(fed):
    outcome = fed.request(WAY[0], "pay", trace=FOLLOWED)
    assert noted(outcome) == [*reversed(WAY)]
    trace = trace_of(LoggedRequest("pay", 5_000, outcome.duration_ns, outcome.reply))
    assert (trace.at, trace.outcome, trace.where) == (5.0, "ok", WAY[-1])
    assert [hop.node for hop in trace.hops] == [*WAY]
    parts = [hop.here_seconds for hop in trace.hops] + [hop.way_seconds for hop in trace.hops[1:]]
    assert sum(parts) == pytest.approx(trace.seconds, abs=1e-5)
    assert trace.hops[-1].here_seconds == pytest.approx(0.0001)  # so long a handler of the simulator takes
    assert trace.hops[3].way_seconds > trace.hops[1].way_seconds  # over the ocean


@pytest.mark.slow
def test_nodes_that_hand_a_followed_request_on_tell_it_to_observers(fed):
    fed.request(WAY[0], "pay", trace=FOLLOWED)
    told = [event for node in WAY for event in passed(fed, node)]
    assert [(event.service, event.outcome, event.trace) for event in told] == [("pay", "ok", FOLLOWED)] * 4
    assert (
        passed(fed, WAY[0]) == passed(fed, WAY[-1]) == []
    )  # the one that asks and the handler have spans of their own


@pytest.mark.slow
@pytest.mark.parametrize("trace", ["", NOT_SAMPLED])
def test_nobody_notes_a_quick_request_that_nobody_follows(fed, trace):
    assert noted(fed.request(WAY[0], "pay", trace=trace)) == []
    assert [event for node in WAY for event in passed(fed, node)] == []
    assert list(fed.world.nodes[WAY[0]].core.requests.log.past) == []


@pytest.mark.slow
def test_a_slow_request_is_noted_where_it_was_slow_and_kept_where_it_began(fed, monkeypatch):
    """Here, the last node is quick, so it says nothing, and the time is that of the way to it."""
    quick = fed.request(WAY[0], "pay", trace=FOLLOWED).reply.hops
    monkeypatch.setattr(log, "SLOW_NS", (quick[0].stay_us + 10) * 1000)
    monkeypatch.setattr("mpreg_node.features.requests.lifecycle.requests.SLOW_NS", log.SLOW_NS)
    outcome = fed.request(WAY[0], "pay")
    assert noted(outcome) == [*reversed(WAY[:-1])]
    (past,) = fed.world.nodes[WAY[0]].core.requests.log.past
    assert (past.service, past.duration_ns, past.reply.payload) == ("pay", outcome.duration_ns, b"")
    last = trace_of(past).hops[-1]
    assert (last.node, last.here_seconds, last.requests) == (WAY[-1], None, None)
    assert last.way_seconds > 0


@pytest.mark.slow
def test_requests_that_fail_the_same_way_are_kept_once_a_second(desk):
    def fails(service):
        desk.does(lambda requests: requests.ask(desk.tell, service, b"1", 1000 * NS_PER_MS, node="gone"))
        to_hub = next(iter(desk.core.requests.admission)).id
        return desk.refuses("r-us", to_hub)

    for service in ("x", "x", "x", "y"):
        fails(service)
    past = desk.core.requests.log.past
    assert [(each.service, each.reply.code, each.times) for each in past] == [
        ("x", "no_route", 1),
        ("y", "no_route", 1),
    ]
    desk.now_ns += 1000 * NS_PER_MS
    fails("x")
    assert (past[-1].service, past[-1].times) == ("x", 3)


@pytest.mark.slow
def test_a_request_that_waited_for_a_way_waited_here(desk):
    id, first, other = desk.asks(trace=FOLLOWED, idempotent=True)
    desk.now_ns += 30 * NS_PER_MS
    desk.hears(first, id, "unavailable", delivered=False)
    desk.now_ns += 10 * NS_PER_MS
    ((_, reply),) = desk.hears(other, id)
    (hop,) = reply.hops
    assert (hop.node, hop.stay_us, hop.before_us) == ("l-us-1", 40_000, 30_000)


def test_the_node_that_does_not_answer_is_the_last_hop_and_has_the_wait(desk):
    _, silent, _ = desk.asks(trace=FOLLOWED)
    _cancel, (_, reply) = desk.later(1000)
    trace = trace_of(LoggedRequest("pay", 0, 1000 * NS_PER_MS, reply))
    assert [(hop.node, hop.way_seconds, hop.here_seconds) for hop in trace.hops] == [
        ("l-us-1", None, 0.0),
        (silent, 1.0, None),
    ]
    assert longest(to_builtins(trace)) == f"1000 ms without a response from {silent}"


@pytest.mark.slow
def test_earlier_tries_are_no_part_of_the_last_way_if_that_fails_too(desk):
    id, first, other = desk.asks(trace=FOLLOWED)
    desk.now_ns += 30 * NS_PER_MS
    desk.hears(first, id, "unavailable", delivered=False)
    desk.now_ns += 10 * NS_PER_MS
    ((_, reply),) = desk.hears(other, id, "unavailable")
    (hop,) = reply.hops
    assert (hop.stay_us, hop.before_us, hop.to) == (40_000, 30_000, other)


@pytest.mark.slow
def test_a_slow_request_of_a_client_is_logged_with_its_hop_and_kept_for_no_previous_one(federation):
    hub = RequestHub(federation)
    ((server, call),) = hub.says(ME, ClientRequest(1, "own", b"1", 5000))
    hub.now_ns += log.SLOW_NS
    hub.says(server, Handled(call.call, "", b"2"))
    (past,) = hub.core.requests.log.past
    assert [(hop.node, hop.stay_us) for hop in past.reply.hops] == [("l-us-1", log.SLOW_NS // 1000)]
    assert len(hub.core.requests.log.lost) == 0
