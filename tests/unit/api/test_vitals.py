"""What a node counts of the federation."""

from types import SimpleNamespace

import pytest
from fleets import formed

from mpreg_core.units import NS_PER_S
from mpreg_node import topology
from mpreg_node.api.views import NodeViews
from mpreg_node.api.vitals import _quorum, counters, health
from mpreg_node.builtin.operations.plugin import mpreg_features
from mpreg_node.features.operations.census import count_known as _nodes
from mpreg_node.features.probes.health import Quorum
from mpreg_node.features.probes.strategies import incompatible, mismatches
from mpreg_node.runtime import clock


@pytest.mark.slow
def test_a_node_that_died_counts_until_it_is_forgotten_but_not_as_healthy(federation):
    fed = federation()
    fed.grow(regions=("us",), hubs=1, clusters=2)
    fed.world.run(20)
    hub = fed.world.nodes["l-us-1"].core.state
    total, healthy = _nodes(hub)
    assert total == healthy
    fed.world.crash("c-us-1-1")
    fed.world.run(20)
    assert _nodes(hub) == (total, total - 1)


@pytest.mark.slow
def test_a_pool_needs_as_many_votes_as_the_last_decision_of_these_voters_did_or_else_a_majority(
    federation, monkeypatch
):
    fed = federation()
    fed.grow(regions=("us",), hubs=1, clusters=3)
    fed.world.run(20)
    hub = fed.world.nodes["l-us-1"].core
    decided = []
    monkeypatch.setattr(hub.decisions, "views", lambda stack: decided)

    def quorum():
        return _quorum(hub, hub.state.lowest_first()[0])

    assert quorum() == Quorum(needed=3, reachable=4)
    decided += [SimpleNamespace(voters=4, needed=3), SimpleNamespace(voters=4, needed=4)]
    assert quorum() == Quorum(needed=4, reachable=4)
    decided.append(SimpleNamespace(voters=2, needed=2))  # there were fewer voters then
    assert quorum() == Quorum(needed=3, reachable=4)
    fed.world.crash("c-us-1-1")
    fed.world.run(20)
    assert quorum() == Quorum(needed=3, reachable=3)


@pytest.mark.slow
@pytest.mark.parametrize("below", ["l-us-1", "l-us-2"])
def test_the_global_hub_counts_the_dead_that_only_other_hubs_know(federation, below):
    """A local hub dies, and with it a node below it, or below the other one."""
    fed = federation()
    fed.grow(regions=("us",), hubs=2, clusters=2)
    fed.world.run(20)
    top = fed.world.nodes["g"].core.state
    assert _nodes(top) == (8, 8)
    fed.world.crash("l-us-1")
    fed.world.crash(below.replace("l", "c", 1) + "-1")
    fed.world.run(30)
    assert _nodes(top) == (8, 6)
    places = {node["id"]: node for node in topology(NodeViews(fed.world.nodes["g"].core, "sim"))["nodes"]}
    assert places["r-us"]["failed"] == [below.replace("l", "c", 1) + "-1", "l-us-1"]
    fed.world.leave("c-us-1-2")  # it lives below the other hub since, so it is no loss
    fed.world.run(5)
    assert _nodes(top) == (7, 5)


@pytest.mark.slow
def test_a_node_that_found_a_hub_in_another_region_did_not_fail_below_the_old_one(federation):
    fed = formed(federation, settle_s=5, hubs=1)
    fed.world.crash("l-us-1")
    fed.world.run(10)
    assert fed.world.nodes["c-us-1-1"].core.state.parent == "l-eu-1"
    for name in ("g", "r-eu"):
        places = {node["id"]: node for node in topology(NodeViews(fed.world.nodes[name].core, "sim"))["nodes"]}
        assert places["r-us"]["failed"] == ["l-us-1"]


def test_a_pool_is_silent_only_if_no_strategy_hears_anything(federation, monkeypatch):
    fed = federation()
    fed.grow(regions=("us",), hubs=1, clusters=1)
    fed.world.run(20)
    hub = fed.world.nodes["l-us-1"].core
    now_ns = fed.world.now_ns + 1_000 * NS_PER_S
    monkeypatch.setattr(clock, "now_ns", lambda: now_ns)
    journal, outbox = SimpleNamespace(failure="", disk_space=None), SimpleNamespace(fullest_bytes=0)
    driver = SimpleNamespace(
        core=hub, journal=journal, outbox=outbox, transport=SimpleNamespace(stats=dict), opened_ns=0, refused_ns=0
    )

    def ill():
        checks = health(driver, None, NodeViews(hub, "tcp").status(), {}).checks
        return {name for name, check in checks.items() if check.status != "healthy"}

    assert {"gossip_protocol", "transport"} <= ill()
    for stack in hub.state.lowest_first():
        stack.detector.heard_ns = now_ns
    assert "gossip_protocol" in ill()
    assert "transport" not in ill()
    for stack in hub.state.lowest_first():
        stack.gossip.heard_ns = now_ns
    assert ill() == set()
    hub.state.lowest_first()[0].gossip.stopped = True
    assert ill() == {"gossip_protocol"}


@pytest.mark.slow
def test_the_nodes_of_a_dead_hub_are_not_dead_if_another_hub_has_taken_them_in(federation):
    fed = formed(federation, settle_s=10, regions=("us",), hubs=2, clusters=2)
    above = fed.world.nodes["r-us"].core.state
    assert _nodes(above) == (8, 8)
    fed.world.crash("l-us-1")
    fed.world.run(30)
    assert _nodes(above) == (8, 7)


@pytest.mark.slow
def test_a_node_tells_its_numbers_as_of_now(federation):
    fed = federation(features=mpreg_features())
    fed.grow(regions=("us",), hubs=1, clusters=1)
    fed.world.run(20)
    hub = fed.world.nodes["l-us-1"].core
    hub.replication.put("k", 1, "pool", None, None)
    hub.requests.ask(print, "mpreg.echo", b"1", NS_PER_S)
    hub.state.stacks["local:l-us-1"].table.rejected = 4
    held = hub.replication.store.held_keys()
    driver = SimpleNamespace(
        core=hub,
        traffic=SimpleNamespace(counters=lambda: {("mpreg_frames_sent_total", ()): 7.0}),
        lag_s=0.25,
        outbox=SimpleNamespace(waiting_bytes=9),
        transport=SimpleNamespace(stats=lambda: {"connections_open": 2, "dials": 3}),
    )
    told = counters(driver, SimpleNamespace(authority=None, begins_ms=0, ends_ms=5_000, refused=""))
    numbers = {(name, *(value for _, value in labels)): number for (name, labels), number in told.items()}
    expected = {
        ("federation_nodes_total",): 4.0,
        ("federation_nodes_healthy",): 4.0,
        ("mpreg_frames_sent_total",): 7.0,
        ("mpreg_event_loop_lag_seconds",): 0.25,
        ("mpreg_outbox_bytes",): 9.0,
        ("mpreg_requests_pending",): 1.0,
        ("mpreg_messages_in_custody",): 0.0,
        ("mpreg_state_bytes",): len("local:l-us-1/k") + len(hub.replication.store.payload(*held)),
        ("mpreg_state_keys",): 1.0,
        ("mpreg_certificate_expiry_timestamp_seconds",): 5.0,
        ("mpreg_records_rejected_total", "local:l-us-1"): 4.0,
        ("mpreg_records_rejected_total", "regional:us"): 0.0,
        ("mpreg_transport_connections_open",): 2.0,
        ("mpreg_transport_dials_total",): 3.0,
    }
    assert {name: numbers.get(name) for name in expected} == expected
    assert numbers["mpreg_gossip_items", "local:l-us-1"] > 0
    for tls in (None, SimpleNamespace(ends_ms=0)):  # its certificate has no end yet
        assert ("mpreg_certificate_expiry_timestamp_seconds", ()) not in counters(driver, tls)


@pytest.mark.slow
def test_members_that_speak_another_protocol_are_told_as_long_as_they_are_there(federation):
    fed = federation()
    fed.grow(regions=("us",), hubs=1, clusters=2)
    fed.world.run(20)
    (pool, _) = fed.world.nodes["l-us-1"].core.state.lowest_first()
    a, b = (f"local:l-us-1: c-us-1-{number} runs x, this node y" for number in (1, 2))
    pool.refused = {("c-us-1-2", "gossip"): ("y", "x"), ("c-us-1-1", "gossip"): ("y", "x")}
    assert incompatible(mismatches([pool])) == {"gossip": [a, b]}
    fed.world.crash("c-us-1-1")
    fed.world.run(20)
    assert incompatible(mismatches([pool])) == {"gossip": [b]}
    fed.world.start("c-us-1-1")
    fed.world.run(5)
    pool.refused["c-us-1-1", "gossip"] = ("y", "x")
    assert incompatible(mismatches([pool])) == {"gossip": [b]}, "it may follow the others"
    fed.world.run(10)
    assert len(incompatible(mismatches([pool]))["gossip"]) == 2
