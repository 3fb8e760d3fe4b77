"""Requests across the tree: who answers, which way, what is spent, and how a failure ends."""

import pytest
from fleets import formed

from mpreg_core.api.clusters import Cluster
from mpreg_core.contracts.events import RequestDone
from mpreg_core.contracts.router import Forward
from mpreg_core.limits import HOPS_MAX
from mpreg_core.names import PARTS, Endpoint
from mpreg_core.units import NS_PER_S
from mpreg_node.features.requests.lifecycle.frames import RequestFrame


def serve(fed, node, service, answer=b'"done"', code=""):
    runs = []

    def handler(invoke):
        runs.append(invoke)
        return code, answer

    fed.world.nodes[node].handlers[service] = handler
    fed.world.command(node, lambda core: core.registry.serve(service))
    return runs


@pytest.fixture
def ready(federation):
    def make(**shape):
        return formed(federation, **shape)

    return make


@pytest.mark.slow
def test_a_service_in_another_region_is_found_through_the_hubs(ready):
    fed = ready()
    runs = serve(fed, "c-eu-2-1", "orders")
    fed.world.run(2)
    outcome = fed.request("c-us-1-1", "orders")
    assert (outcome.reply.code, outcome.reply.payload, outcome.reply.where) == ("", b'"done"', "c-eu-2-1")
    assert outcome.reply.path == ("c-us-1-1", "l-us-1", "r-us", "r-eu", "l-eu-2", "c-eu-2-1")
    assert len(runs) == 1
    assert runs[0].path == outcome.reply.path


@pytest.mark.slow
def test_a_request_climbs_no_higher_than_the_nearest_shared_pool(ready):
    fed = ready()
    serve(fed, "c-us-2-1", "orders")
    fed.world.run(2)
    assert fed.request("c-us-1-1", "orders").reply.path == ("c-us-1-1", "l-us-1", "l-us-2", "c-us-2-1")


@pytest.mark.slow
def test_a_nearer_cluster_is_preferred_to_one_of_another_region(ready):
    fed = ready()
    for node in ("c-eu-1-1", "c-us-2-1"):
        serve(fed, node, "orders")
    fed.world.run(2)
    assert fed.request("c-us-1-1", "orders").reply.where == "c-us-2-1"
    assert fed.request("c-eu-2-1", "orders").reply.where == "c-eu-1-1"


@pytest.mark.slow
def test_every_node_reaches_every_other_by_its_id(ready):
    fed = ready(hubs=2, clusters=1)
    fed.world.run(2)
    for source in fed.ids:
        for target in fed.ids:
            reply = fed.request(source, "mpreg.echo", node=target).reply
            assert (reply.code, reply.where) == ("", target), f"{source} -> {target}: {reply}"
            assert len(reply.path) <= 6


@pytest.mark.slow
def test_an_unknown_service_fails_soon_and_certainly_once_the_global_hub_does_not_know_it(ready):
    fed = ready()
    outcome = fed.request("c-us-1-1", "nothing")
    assert (outcome.reply.code, outcome.reply.where, outcome.reply.delivered) == ("no_route", "g", False)
    assert outcome.reply.path == ("c-us-1-1", "l-us-1", "r-us", "g")
    assert "'nothing'" in outcome.reply.message
    assert outcome.duration_ns < 1e9


@pytest.mark.slow
def test_a_silent_handler_ends_in_a_timeout_in_time(ready):
    fed = ready()
    serve(fed, "c-us-2-1", "slow")
    fed.world.run(2)
    fed.world.pause("c-us-2-1")
    outcome = fed.request("c-us-1-1", "slow", timeout_s=1.0)
    assert outcome.reply.code == "timeout"
    assert 0.9e9 < outcome.duration_ns <= 1.01e9
    assert outcome.reply.delivered


@pytest.mark.slow
def test_a_dead_cluster_is_passed_over_for_a_live_one(ready):
    fed = ready()
    serve(fed, "c-us-2-1", "orders")
    serve(fed, "c-eu-1-1", "orders")
    fed.world.run(2)
    fed.world.crash("c-us-2-1")
    outcome = fed.request("c-us-1-1", "orders", idempotent=True)
    assert (outcome.reply.code, outcome.reply.where) == ("", "c-eu-1-1")


@pytest.mark.slow
def test_what_may_have_been_delivered_is_not_sent_twice_unless_idempotent(ready):
    fed = ready()
    serve(fed, "c-us-2-1", "orders")
    serve(fed, "c-eu-1-1", "orders")
    fed.world.run(2)
    fed.world.crash("c-us-2-1")
    assert fed.request("c-us-1-1", "orders").reply.code == "no_route"


@pytest.mark.slow
def test_a_request_seen_twice_runs_once(ready):
    fed = ready()
    runs = serve(fed, "c-us-1-1", "orders")
    fed.world.run(1)
    hub = fed.world.nodes["l-us-1"]
    outcome = fed.request("l-us-1", "orders")
    frame = RequestFrame(
        id=outcome.reply.id, service="orders", payload=b"1", path=("l-us-1",), hops_left=3, budget_ms=500
    )
    fed.world.command("c-us-1-1", lambda core: core.requests.on_request("l-us-1", Endpoint("l-us-1", 9), frame))
    fed.world.run(1)
    assert len(runs) == 1
    assert hub.core.state.counters[("mpreg_replies_unexpected_total", ())] == 1


@pytest.mark.slow
def test_a_router_that_loops_costs_hops_but_never_visits_a_node_twice(ready):
    fed = ready()
    for node in fed.world.nodes.values():
        for stack in node.core.state.stacks.values():
            peers = sorted(m.id for m in stack.table.present() if m.id != node.id)
            router = stack.router.machine
            router.route = lambda target, avoid, policy, peers=peers: Forward(peers[0], 1, "always the first")
    reply = fed.request("c-us-1-1", "nothing").reply
    assert reply.code == "no_route"
    assert len(set(reply.path)) == len(reply.path) <= HOPS_MAX + 1


@pytest.mark.slow
def test_a_router_that_raises_is_built_anew_and_the_request_gets_an_answer(ready):
    fed = ready()
    stack = fed.world.nodes["c-us-1-1"].core.state.stacks["local:l-us-1"]

    def broken(target, avoid, policy):
        raise ZeroDivisionError("a bug")

    stack.router.machine.route = broken
    assert fed.request("c-us-1-1", "nothing").reply.code == "no_route"
    fed.world.run(1)
    assert fed.request("c-us-1-1", "mpreg.echo", node="l-us-1").reply.code == ""


@pytest.mark.slow
def test_a_draining_node_takes_no_requests_and_others_are_served(ready):
    fed = ready()
    serve(fed, "c-us-2-1", "orders")
    serve(fed, "c-eu-1-1", "orders")
    fed.world.run(2)
    fed.world._do(fed.world.nodes["c-us-2-1"], fed.world.nodes["c-us-2-1"].core.drain(fed.world.now_ns))
    assert fed.request("c-us-1-1", "orders").reply.where == "c-eu-1-1"


@pytest.mark.slow
def test_the_parts_of_an_open_body_pass_a_draining_node_until_it_leaves(ready):
    fed, parts = ready(), f"{PARTS}7"
    serve(fed, "c-us-2-1", parts)
    fed.world.run(2)
    server = fed.world.nodes["c-us-2-1"]
    fed.world._do(server, server.core.drain(fed.world.now_ns))
    assert fed.request("c-us-1-1", parts).reply.code == ""
    fed.world._do(server, server.core.leave(fed.world.now_ns))
    assert fed.request("c-us-1-1", parts).reply.code != ""


def test_a_request_that_finds_no_room_goes_to_another_place_or_is_refused_at_once(ready):
    fed = ready()
    for node in ("c-us-1-1", "c-eu-1-1"):
        serve(fed, node, "orders")
    fed.world.run(2)
    fed.crowd("l-us-1", "c-us-1-1")
    assert fed.request("l-us-1", "orders").reply.where == "c-eu-1-1"
    fed.crowd("c-us-2-1", "l-us-2")
    begun_ns = fed.world.now_ns
    reply = fed.request("c-us-2-1", "orders").reply
    assert (reply.code, reply.delivered, reply.message) == ("overloaded", False, "the send buffer for l-us-2 is full")
    assert reply.retry_after_ms > 0
    assert fed.world.now_ns - begun_ns < NS_PER_S


@pytest.mark.slow
def test_a_request_that_never_left_goes_to_another_place_or_is_refused_at_once(ready):
    """The routing port of a node refuses connections, and all its other ports work. So no pool finds out."""
    fed = ready()
    for node in ("c-us-1-1", "c-eu-1-1"):
        serve(fed, node, "orders")
    fed.world.run(2)
    fed.crowd("l-us-1", "c-us-1-1", why="refused")
    assert [fed.request("l-us-1", "orders").reply.where for _ in range(3)] == ["c-eu-1-1"] * 3
    reply = fed.request("l-us-1", "mpreg.echo", node="c-us-1-1").reply
    assert (reply.code, reply.delivered) == ("no_route", False)


@pytest.mark.slow
def test_each_request_ends_exactly_once_and_is_told(ready):
    fed = ready()
    serve(fed, "c-eu-2-1", "orders")
    fed.world.run(2)
    node = fed.world.nodes["c-us-1-1"]
    for _ in range(20):
        fed.request("c-us-1-1", "orders")
    done = [o.event for o in node.events if isinstance(o.event, RequestDone)]
    assert [event.outcome for event in done] == ["ok"] * 20
    assert (done[0].hops, done[-1].hops) == (5, 3)  # by then it takes a shortcut
    assert all(len(each.core.requests) == 0 for each in fed.world.nodes.values())


@pytest.mark.slow
def test_a_registered_cluster_that_is_no_member_is_served_at_its_endpoint_by_its_hub(ready):
    fed = ready()
    runs = []
    fed.world.nodes["l-eu-1"].handlers["billing"] = lambda invoke: (runs.append(invoke), ("", b"1"))[1]
    cluster = Cluster(id="billing-7", services=("billing",), endpoints=("http://10.0.0.7/billing",))
    fed.world.command("l-eu-1", lambda core: core.registrations.register(cluster))
    fed.world.run(2)
    reply = fed.request("c-us-1-1", "billing").reply
    assert (reply.code, reply.where, reply.instance) == ("", "l-eu-1", "billing-7")
    assert [run.endpoint for run in runs] == ["http://10.0.0.7/billing"]
    assert fed.request("c-us-1-1", "billing", cluster="billing-7").reply.where == "l-eu-1"
    fed.world.command("l-eu-1", lambda core: core.registrations.deregister("billing-7"))
    fed.world.run(2)
    assert fed.request("c-us-1-1", "billing").reply.code == "no_route"


@pytest.mark.slow
@pytest.mark.parametrize("idempotent", [True, False])
def test_an_endpoint_that_takes_no_connection_costs_no_request_while_another_cluster_is_there(ready, idempotent):
    fed, posted = ready(), []

    def answer(invoke):
        posted.append(invoke.endpoint)
        return ("unavailable", b"") if "down" in invoke.endpoint else ("", b"1")

    fed.world.nodes["l-eu-1"].handlers["billing"] = answer
    for name, endpoint in (("a", "http://down/"), ("b", "http://up/")):
        cluster = Cluster(id=name, services=("billing",), endpoints=(endpoint,))
        fed.world.command("l-eu-1", lambda core, cluster=cluster: core.registrations.register(cluster))
    fed.world.run(2)
    for _ in range(6):
        reply = fed.request("c-us-1-1", "billing", idempotent=idempotent).reply
        assert (reply.code, reply.where) == ("", "l-eu-1")
    assert posted.count("http://down/") == 3, "then it comes last for a while"
    fed.world.run(11)
    fed.request("c-us-1-1", "billing")
    assert posted.count("http://down/") == 4, "it is tried again"


@pytest.mark.slow
def test_a_cluster_without_heartbeat_expires_and_is_served_no_more(ready):
    fed = ready()
    fed.world.nodes["l-eu-1"].handlers["billing"] = lambda invoke: ("", b"1")
    cluster = Cluster(id="b", services=("billing",), endpoints=("http://x/",), ttl=3.0)
    fed.world.command("l-eu-1", lambda core: core.registrations.register(cluster))
    fed.world.run(2)
    fed.world.command("l-eu-1", lambda core: core.registrations.heartbeat("b", 0.5, None))
    fed.world.run(2)
    assert fed.request("r-eu", "billing").reply.code == ""
    fed.world.run(3)
    assert fed.request("r-eu", "billing").reply.code == "no_route"
