"""What a hub tells its callers and its neighbours about single attempts, with both played by the test."""

import pytest
from played import ME
from played_requests import SERVERS, RequestHub, attempts_in

from mpreg_client.wire.error_details import ErrorDetails
from mpreg_client.wire.frames import Answer, Call, CancelRequest, ClientRequest, Done, Handled, InstanceScope, Offer
from mpreg_core.api.identity import Identity
from mpreg_core.contracts.events import BreakerChanged
from mpreg_core.units import NS_PER_MS
from mpreg_node.access.authorization import BUILT_IN
from mpreg_node.access.enforcement import Access
from mpreg_node.features.operations.services.overloaded_services import overload_metrics
from mpreg_node.features.requests.capacity.limiter import RETRY_AFTER_MS_MIN
from mpreg_node.features.requests.health.breakers import SKIPPED_TURNS
from mpreg_node.features.requests.lifecycle.frames import Hop, ReplyFrame, RequestFrame
from mpreg_node.kernel.actions import Invoke


@pytest.fixture
def hub(federation):
    return RequestHub(federation)


def asks(hub, service, number=1, budget_ms=1000, **more):
    return hub.says(ME, ClientRequest(number, service, b"1", budget_ms, **more))


def answer_in(done):
    (answer,) = [it for to, it in done if to == ME and isinstance(it, Answer)]
    return answer


@pytest.mark.parametrize(("given_ms", "told_ms"), [(0, RETRY_AFTER_MS_MIN), (700, 700)])
def test_a_caller_gets_the_retry_after_of_an_instance_that_declines_or_else_an_estimate(hub, given_ms, told_ms):
    hub.says(SERVERS[0], Offer(2, "one"))
    ((server, call),) = asks(hub, "one")
    details = ErrorDetails(retry_after_ms=given_ms).encode()
    answer = answer_in(hub.says(server, Handled(call.call, "overloaded", details, "full", False)))
    assert (answer.code, answer.retry_after_ms) == ("overloaded", told_ms)


def test_a_client_gets_the_status_429_of_an_application_as_overloaded(hub):
    ((node, frame),) = asks(hub, "pay", target="a")
    details = ErrorDetails(status=429).encode()
    reply = ReplyFrame(frame.id, "overloaded", details, node.host, frame.path, "429", True, 700)
    answer = answer_in(hub.is_asked(node.host, reply))
    assert (answer.code, answer.retry_after_ms) == ("overloaded", 700)


def test_the_error_of_a_handler_gets_no_suggestion_of_another_name(hub):
    hub.says(SERVERS[0], Offer(2, "owns"))
    ((server, call),) = asks(hub, "owns")
    hub.says(server, Offer(3, "owns", False))
    assert answer_in(hub.ends(server, call, "no_route", message="of a nested call")).message == "of a nested call"


def test_a_trace_follows_the_attempt_that_has_answered_and_not_the_hedged_one(hub):
    request_id, first, _ = hub.asks(idempotent=True, hedge_ns=5 * NS_PER_MS, trace=f"00-{1:032x}-{2:016x}-01")
    assert len(attempts_in(hub.passes(10))) == 1
    reply = ReplyFrame(request_id, "", b"2", first.host, (), hops=(Hop(first.host, 1, 0, 0, 0, ""),))
    (answer,) = [it for to, it in hub.is_asked(first.host, reply) if to == "caller"]
    assert [(it.node, it.to) for it in answer.hops] == [(first.host, ""), ("l-us-1", first.host)]


def test_a_client_that_has_its_grant_again_serves_again(hub):
    server = SERVERS[0]
    hub.says(server, Offer(2, "one"))

    def becomes(role):
        session = hub.core.clients.sessions[server]
        session.identity = Identity("bill", role)
        session.access = Access(session.identity, "client", "", lambda: BUILT_IN, lambda _: None)
        return hub.does(lambda _: hub.core.clients.reauthorize())

    assert {it.code for _, it in becomes("viewer") if isinstance(it, Done)} == {"forbidden"}
    assert server not in dict(attempts_in(asks(hub, "one")))
    becomes("operator")
    assert [to for to, _ in attempts_in(asks(hub, "one", 2))] == [server]


def test_the_metrics_name_a_service_as_it_is_offered_unless_it_takes_bodies(hub):
    hub.says(SERVERS[0], Offer(2, "body.shop", concurrency=1))
    asks(hub, "body.shop")
    metrics = overload_metrics(hub.now_ns, hub.core.requests.locator.planner.breakers)
    assert {dict(labels).get("service") for (_, labels), _ in metrics} & {"shop", "body.shop"} == {"body.shop"}


def test_the_queue_of_a_service_lasts_as_long_as_one_of_its_instances(hub):
    for server in SERVERS:
        hub.says(server, Offer(2, "two", concurrency=1))
    for server, call in [*asks(hub, "two", 1), *asks(hub, "two", 2)]:
        hub.ends(server, call)
    queues = []
    for server in SERVERS:
        hub.says(server, Offer(3, "two", False))
        hub.passes(1000)
        queues.append("two" in hub.core.requests.locator.planner.breakers.queues.services)
    assert queues == [True, False]


def test_a_silent_instance_loses_some_turns_and_then_gets_them_again(hub):
    ((silent, _),) = asks(hub, "own")
    assert answer_in(hub.passes(1100)).code == "timeout"
    turns = []
    for number in range(2, 4 * SKIPPED_TURNS):
        ((server, call),) = attempts_in(asks(hub, "own", number))
        turns.append(server == silent)
        hub.ends(server, call)
    assert (any(turns[:SKIPPED_TURNS]), 4 < sum(turns[-SKIPPED_TURNS:]) < 12) == (False, True)


@pytest.mark.slow
def test_an_instance_whose_callers_give_up_is_ejected_for_its_timeouts(hub):
    hanging, told = SERVERS[0], []
    for number in range(1, 200):
        ((server, call),) = attempts_in(asks(hub, "own", number, 5000))
        if server == hanging:
            told += hub.passes(600) + hub.says(ME, CancelRequest(number))
        else:
            told += hub.passes(1) + hub.ends(server, call)
        if changes := [it for _, it in told if isinstance(it, BreakerChanged)]:
            break
    assert [(it.state, it.reason) for it in changes] == [("open", "timeouts: no reply within 600 ms")]


def test_a_hub_keeps_no_breaker_for_a_service_that_only_one_node_below_it_has(hub):
    hub.fed.world.command("a", lambda core: core.registry.serve("single"))
    hub.fed.world.run(1)
    hub.now_ns = hub.fed.world.now_ns
    for service in ("single", "pay"):
        assert answer_in(hub.ends(*attempts_in(asks(hub, service))[0])).code == ""
    assert list(hub.core.requests.locator.planner.breakers.services) == ["pay"]


def test_a_program_that_withdraws_a_service_gets_the_requests_that_wait_for_it(hub):
    hub.says(SERVERS[0], Offer(2, "one", concurrency=1, is_adaptive=False))
    assert [len(attempts_in(asks(hub, "one", number))) for number in (1, 2, 3)] == [1, 0, 0]
    done = hub.says(SERVERS[0], Offer(3, "one", False))
    assert [(to, type(it)) for to, it in done] == [(SERVERS[0], Call), (SERVERS[0], Call), (SERVERS[0], Done)]


@pytest.mark.parametrize(("hub_of_scope", "attempt"), [("l-us-1", Invoke), ("l-us-2", RequestFrame)])
def test_the_scope_of_a_shortcut_holds_only_at_its_own_hub(hub, hub_of_scope, attempt):
    done = asks(hub, "pay", scope=InstanceScope(hub_of_scope, is_here=True))
    assert [type(it) for _, it in attempts_in(done)] == [attempt]


def test_a_hub_measures_the_traffic_of_its_own_instances_only(hub):
    for service in ("own", "pay"):
        hub.ends(*attempts_in(asks(hub, service))[0])
    services = hub.core.requests.locator.planner.breakers.services
    measured = {name: {it.windows is not None for it in each.backends.values()} for name, each in services.items()}
    assert measured == {"own": {True}, "pay": {False}}
