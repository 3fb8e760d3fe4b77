"""Where a request may go from each node of the tree, best first: down and across as far as is known, else up."""

import pytest
from fleets import formed
from msgspec.structs import replace
from restored import restored

from mpreg_core.api.clusters import Cluster
from mpreg_node.features.registry.policies import (
    FAILOVER,
)
from mpreg_node.features.requests.capacity.search import Search
from mpreg_node.features.requests.lifecycle.frames import NO_ENVELOPE, FlowKey
from mpreg_node.features.requests.lifecycle.request_state import PendingRequest
from mpreg_node.features.requests.routing.locator import CACHE_NS, Locator


@restored
def _two_regions(federation):
    """`pay` is served below three local hubs; `shop` sells by HTTP, and is registered with the hub `l-us-1`."""
    fed = formed(federation, regions=("us", "eu"))
    for node in ("c-us-1-1", "c-us-2-1", "c-eu-1-1"):
        fed.world.command(node, lambda core: core.registry.serve("pay"))
    shop = Cluster(id="shop", services=("sell",), endpoints=("http://shop/",))
    fed.world.command("l-us-1", lambda core: core.registrations.register(shop))
    fed.world.run(3)
    return fed.world


@pytest.fixture
def world(federation):
    return _two_regions(federation)


def asking(service="pay", **more):
    return FlowKey(service, **more)


def candidates(world, at, flow):
    """A dry run takes no turn, so equal candidates come by their names."""
    found = []
    for candidate in world.nodes[at].core.requests.locator.candidates(flow, None):
        to = candidate.target
        if to is None:
            found.append(candidate.local.endpoint if candidate.local else "here")
        elif to.node is not None:
            found.append(to.node + f" below {to.hub}" * (to.hub is not None) + "?" * (not candidate.is_known))
        else:
            found.append(f"{to.hub} in {to.region}")
            assert (candidate.flow.hub, candidate.flow.region) == (to.hub, to.region)
    return found


@pytest.mark.slow
def test_the_hub_above_is_told_no_region(world):
    """Else it would take that for the choice of a failover policy, and not apply its own."""
    found = world.nodes["l-us-1"].core.requests.locator.candidates(asking(), None)
    assert [
        (candidate.flow.served_in, candidate.flow.beyond_pool) for candidate in found if candidate.key == "r-us"
    ] == [(None, True)] * 2


SELLS = {"service": "sell"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("at", "target", "expected"),
    [
        ("l-us-1", {}, ["c-us-1-1 below l-us-1", "l-us-2 in us", "r-us", "r-us?"]),
        ("l-eu-2", {}, ["l-eu-1 in eu", "r-eu", "r-eu?"]),
        ("c-eu-2-1", {}, ["l-eu-2?"]),
        ("r-us", {}, ["l-us-1 in us", "l-us-2 in us", "r-eu in eu", "g?"]),
        ("r-us", {"beyond_pool": True}, ["r-eu in eu", "l-us-1 in us", "l-us-2 in us", "g?"]),
        ("g", {}, ["r-us in us", "r-eu in eu"]),
        ("r-us", {"hub": "r-us"}, ["l-us-1 in us", "l-us-2 in us"]),  # another region chose this one
        ("l-us-1", {"hub": "l-us-1"}, ["c-us-1-1 below l-us-1"]),
        ("l-us-1", {"hub": "r-eu", "region": "eu"}, ["r-eu in eu"]),
        ("c-eu-2-1", {"hub": "c-eu-2-1"}, []),  # it was a hub a moment ago
        ("l-us-1", SELLS, ["http://shop/", "r-us?"]),
        ("l-us-1", {**SELLS, "instance": "shop"}, ["http://shop/", "r-us?"]),
        ("l-us-1", {**SELLS, "instance": "another"}, ["r-us?"]),
        ("l-us-2", {**SELLS, "instance": "shop"}, ["l-us-1 in us", "r-us?"]),
        ("r-eu", {**SELLS, "node": "shop"}, ["r-us in us", "g?"]),  # whoever asked took it for a node
        ("l-us-2", {**SELLS, "instance": "another"}, ["r-us?"]),
        ("l-us-1", {"service": "mpreg.echo"}, ["here"]),
        ("l-us-1", {"service": "mpreg.echo", "node": "shop"}, ["shop"]),
        ("l-us-1", {"service": "mpreg.echo", "instance": "shop"}, ["r-us?"]),
        ("l-us-1", {"node": "l-us-1"}, ["here"]),
        ("l-us-1", {"node": "r-eu"}, ["r-eu below r-eu", "r-eu"]),
        ("r-us", {"node": "c-eu-1-1"}, ["c-eu-1-1 below r-eu", "c-eu-1-1"]),
        ("r-us", {"node": "nobody"}, ["nobody"]),
        ("r-us", {"climb": "global"}, ["here"]),
        ("l-us-1", {"climb": "global"}, ["r-us"]),
        ("g", {"climb": "regional"}, []),
    ],
)
def test_the_places_for_a_request_best_first(world, at, target, expected):
    assert candidates(world, at, asking(**target)) == expected


@pytest.mark.parametrize(
    ("service", "tried", "expected"), [("pay", ("c-us-1-1", "r-us"), ["l-us-2"]), ("sell", ("shop",), ["r-us"])]
)
def test_no_place_is_tried_twice(world, monkeypatch, service, tried, expected):
    core = world.nodes["l-us-1"].core
    monkeypatch.setattr(core.state, "actions", [])
    pending = PendingRequest("x", FlowKey(service), NO_ENVELOPE, ("a", "l-us-1"), 0, 0, search=Search(tried))
    for _ in range(3):
        core.requests.dispatcher.dispatch(pending)
    assert [attempt.to for attempt in pending.attempts] == expected


@pytest.mark.parametrize(
    ("status", "expected"), [("left", ["c-eu-1-1"]), ("failed", ["c-eu-1-1 below r-eu", "c-eu-1-1"])]
)
def test_to_a_node_below_a_failed_hub_there_may_be_a_way(world, monkeypatch, status, expected):
    stack = world.nodes["r-us"].core.state.stacks["global"]
    monkeypatch.setitem(stack.summaries, "r-eu", replace(stack.summaries["r-eu"], status=status))
    assert candidates(world, "r-us", asking(node="c-eu-1-1")) == expected


@pytest.mark.parametrize(
    ("target", "why"),
    [
        ({"node": "x"}, "no route to node x"),
        ({"instance": "x"}, "no route to instance x"),
        ({"climb": "regional"}, "this node has no hub towards the regional pool"),
        ({"service": "lend"}, "no known instance of 'lend'"),
    ],
)
def test_a_refusal_says_what_is_not_known(world, target, why):
    why_not = world.nodes["g"].core.requests.locator.why_not
    assert why_not(asking(**target)) == why
    beginning = "no route to an instance of 'lend': " if "service" in target else ""
    assert why_not(asking(**target), "the link is down") == f"{beginning}the link is down"


EU, EU_OR_US = {"groups": [{"eu": 1}]}, {"groups": [{"eu": 1}, {"us": 1}]}


@pytest.mark.parametrize(
    ("at", "policy", "target", "expected"),
    [
        ("c-eu-2-1", EU, {}, ["l-eu-2?"]),  # its hub decides
        ("l-us-1", EU, {}, ["r-us", "r-us?"]),
        ("r-us", EU, {}, ["r-eu in eu"]),
        ("r-eu", EU, {}, ["l-eu-1 in eu"]),
        ("l-us-1", EU_OR_US, {}, ["r-us", "c-us-1-1 below l-us-1", "l-us-2 in us", "r-us?"]),
        ("r-us", EU_OR_US, {"served_in": "us"}, ["l-us-1 in us", "l-us-2 in us", "r-eu in eu"]),
        ("r-us", EU, {"served_in": "us"}, ["l-us-1 in us", "l-us-2 in us", "r-eu in eu"]),
        ("r-us", EU, {"hub": "r-us"}, ["l-us-1 in us", "l-us-2 in us"]),
        ("r-us", EU, {"instance": "c-us-1-1"}, ["l-us-1 in us", "g?"]),
    ],
)
def test_the_first_hub_chooses_the_region_by_policy_and_the_others_keep_to_it(
    world, monkeypatch, at, policy, target, expected
):
    known = world.nodes[at].core.requests.locator
    monkeypatch.setattr(known, "_policy", lambda kind, *_: kind.read(policy, "x") if kind is FAILOVER else None)
    assert candidates(world, at, asking(**target)) == expected


def test_a_policy_is_looked_up_once_in_a_moment(world, monkeypatch):
    core, looked = world.nodes["l-us-1"].core, []
    known = Locator(
        core.state,
        core.directory,
        core.uplink,
        core.requests.locator.splits,
        lambda kind, service: looked.append(service),
        core.balancers,
    )
    monkeypatch.setattr(core.requests, "locator", known)
    monkeypatch.setattr(core.state, "now_ns", core.state.now_ns // CACHE_NS * CACHE_NS)
    for step, count in ((0, 1), (CACHE_NS - 1, 1), (1, 2)):
        monkeypatch.setattr(core.state, "now_ns", core.state.now_ns + step)
        for service in ("pay", "sell"):
            candidates(world, "l-us-1", asking(service=service))
        assert looked == ["pay", "pay", "sell", "sell"] * count, "once for each kind"
