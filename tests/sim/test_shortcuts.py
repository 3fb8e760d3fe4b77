"""Steady requests skip the regional hubs, and all that holds along the tree holds there too."""

from collections import Counter
from dataclasses import replace

import pytest
from fleets import Fleet, with_defaults
from services import Services

from mpreg_node.features.requests.routing.route_queries import RouteQueries
from mpreg_testkit import World, installed_parts
from mpreg_testkit.sim.network import Link

pytestmark = pytest.mark.slow

DIRECT, TREE = ("l-us-1", "l-eu-1"), ("l-us-1", "r-us", "r-eu", "l-eu-1")


@pytest.fixture
def planet():
    return Services(with_defaults)


def steady(planet, seconds=2, at="l-us-1", **how):
    """Ask until a shortcut can have been found, then for so long. Gives the later replies."""
    planet.start(at, 2, **how)
    planet.world.run(2)
    return more(planet, seconds, at, **how)


def more(planet, seconds, at="l-us-1", **how):
    planet.calls.clear()
    replies = planet.start(at, seconds, **how)
    planet.world.run(seconds)
    return replies


def finished(planet, replies, count):
    planet.world.run_until(lambda: len(replies) == count, 6)
    return Counter(reply.code or "ok" for reply in replies)


def paths(replies):
    return {reply.path for reply in replies}


def why(planet, at="l-us-1"):
    (flow,) = planet.core(at).requests.shortcuts._flows.values()
    return flow.reason


def change(planet, node, **settings):
    state = planet.core(node).state
    state.settings = replace(state.settings, **settings)


def cut(planet, a, b):
    planet.world.network.block(a, b)
    planet.world.network.block(b, a)


def test_steady_requests_go_from_hub_to_hub_and_rare_ones_along_the_tree(planet):
    planet.place("l-eu-1")
    assert paths(steady(planet, 3, rate=3)) == {TREE}
    assert paths(steady(planet)) == {DIRECT}
    assert paths(steady(planet, at="c-1")) == {("c-1", *DIRECT)}
    assert paths(steady(planet, at="r-us")) == {("r-us", "l-eu-1")}
    assert len(planet.core("r-us").requests) > 0 == len(planet.core("r-eu").requests)


def test_a_request_for_one_instance_takes_a_shortcut_too(planet):
    _, second = planet.place("l-eu-2", "l-eu-1")
    assert paths(steady(planet, cluster=second)) == {DIRECT}
    assert planet.shares() == {second: 1}


def test_instances_keep_their_shares_whichever_hub_they_are_at(planet):
    names = [*planet.place("l-eu-1", "l-eu-1", "l-eu-2", "r-eu"), *planet.place("l-eu-3", capacity=4)]
    planet.place("l-ap-1")
    assert {len(path) for path in paths(steady(planet, 4))} == {2}
    assert [planet.shares()[name] for name in names] == pytest.approx([1 / 8] * 4 + [1 / 2], abs=0.02)


def test_the_weights_of_a_failover_policy_hold(planet):
    eu, ap = planet.place("l-eu-1", "l-ap-1")
    policy = {"groups": [{"eu": 1, "ap": 3}]}
    planet.world.command("g", lambda core: core.replication.put("mpreg.failover/pay", policy, "federation", None, None))
    planet.world.run(1)
    steady(planet, 1)
    assert paths(more(planet, 4)) == {DIRECT, ("l-us-1", "l-ap-1")}
    assert [planet.shares()[name] for name in (eu, ap)] == pytest.approx([0.25, 0.75], abs=0.07)


def test_a_new_instance_gets_requests_within_two_seconds_and_its_share_after_slow_start(planet):
    planet.place("l-eu-1")
    steady(planet)
    (new,) = planet.place("l-eu-2")
    more(planet, 1.5)
    more(planet, 2)
    assert 0.1 < planet.shares()[new] < 0.3
    more(planet, 7)
    more(planet, 2)
    assert planet.shares()[new] == pytest.approx(0.5, abs=0.05)


def test_no_request_fails_when_an_instance_goes_or_its_hub_drains(planet):
    first, _, _ = planet.place("l-eu-1", "l-eu-2", "l-ap-1")
    steady(planet)
    replies = planet.start("l-us-1", 6, timeout_s=3)
    planet.world.run(1)
    planet.world.command("l-eu-1", lambda core: core.registrations.deregister(first))
    planet.world.run(1)
    hub = planet.world.nodes["l-eu-2"]
    planet.world._do(hub, hub.core.drain(planet.world._now(hub)))
    planet.world.run(4)
    assert finished(planet, replies, 600) == {"ok": 600}
    assert "l-eu-2" not in {reply.where for reply in replies[-100:]}
    assert {len(reply.path) for reply in replies[-100:]} == {2}


@pytest.mark.parametrize("trouble", ["fails", "hangs", "is slow"])
def test_the_breakers_of_the_tree_eject_an_outlier(planet, trouble):
    bad, _, _ = planet.place("l-eu-1", "l-eu-2", "l-eu-3")
    steady(planet)
    if trouble == "fails":
        planet.codes[bad] = "handler_failed"
    else:
        planet.takes(bad, 30 if trouble == "hangs" else 0.4)
    replies = more(planet, 8, idempotent=True)
    assert trouble != "fails" or {reply.code for reply in replies} == {""}
    assert [(it.backend, it.state) for it in planet.breakers()][:1] == [("l-eu-1", "open")]
    more(planet, 5, idempotent=True)
    assert planet.shares()[bad] < 0.02


def test_a_clients_report_of_an_outlier_leaves_only_that_service_to_the_breakers(planet):
    planet.place("l-eu-1")
    planet.world.command("l-ap-1", lambda core: core.registry.serve("rare"))
    assert paths(steady(planet)) == {DIRECT}
    planet.fed.request("l-us-1", "rare")
    for service, path in (("rare", DIRECT), ("pay", TREE)):
        planet.world.command("l-us-1", lambda core, it=service: core.requests.shortcuts.suspend(it, "an outlier"))
        assert paths(more(planet, 0.5)) == {path}


def test_a_hop_without_a_measured_round_trip_counts_with_its_routes_cost(planet, monkeypatch):
    def unmeasured(self, number, hop, *more):
        monkeypatch.setattr(hop.stack.table.get(hop.member.id), "rtt_ns", None)
        send(self, number, hop, *more)

    send = RouteQueries.send
    monkeypatch.setattr(RouteQueries, "send", unmeasured)
    planet.place("l-eu-1")
    assert paths(steady(planet)) == {DIRECT}


def test_an_only_instance_that_fails_runs_each_request_once_and_keeps_its_shortcut(planet):
    planet.place("l-eu-1")
    replies = steady(planet, payload=lambda number: b"0", idempotent=True)
    assert finished(planet, replies, 200) == {"handler_failed": 200}
    assert paths(replies) == {DIRECT}
    assert len(planet.calls) < 210


@pytest.mark.parametrize("others", [("l-eu-2", "l-eu-3"), ("l-eu-2", "l-eu-2"), ("l-ap-1", "l-ap-2")])
def test_the_tree_retries_a_handlers_error_at_one_other_instance(planet, others):
    planet.place("l-eu-1", *others)
    for _ in range(6):
        assert {len(path) for path in paths(steady(planet, 1, rate=31))} == {2}
        planet.world.run(0.2)
        replies = more(planet, 0.1, rate=10, idempotent=True, payload=lambda number: b"0")
        assert finished(planet, replies, 1) == {"handler_failed": 1}
        assert len(planet.calls) == len(planet.shares()) == 2


def test_behind_a_firewall_the_tree_carries_on_until_it_opens(planet):
    planet.place("l-eu-1")
    cut(planet, *DIRECT)
    replies = steady(planet, 4)
    assert finished(planet, replies, 400) == {"ok": 400}
    assert paths(replies) == {TREE}
    assert why(planet).startswith("l-eu-1 cannot be reached: ")
    planet.world.network.heal()
    more(planet, 8)
    assert paths(more(planet, 1)) == {DIRECT}


def test_a_path_that_drops_large_packets_is_not_taken(planet):
    planet.place("l-eu-1")
    stream = planet.world.network.stream
    planet.world.network.stream = lambda now_ns, source, target, size=0: (
        now_ns + 10**12 if (target, source) == DIRECT and size > 9_000 else stream(now_ns, source, target, size)
    )
    assert paths(steady(planet, 3)) == {TREE}


def test_a_shortcut_that_breaks_in_silence_costs_no_idempotent_request(planet):
    planet.place("l-eu-1")
    assert paths(steady(planet)) == {DIRECT}
    planet.world.network.links[DIRECT] = planet.world.network.links[DIRECT[::-1]] = Link(delay_s=60)
    replies = more(planet, 3, idempotent=True, timeout_s=2)
    assert finished(planet, replies, 300) == {"ok": 300}
    assert paths(replies) == {TREE}


@pytest.mark.parametrize("delay_s", [1.5, 5])
def test_a_request_that_a_lost_shortcut_delivers_late_disturbs_nothing(planet, delay_s):
    """It arrives while its retry runs, or after that one's deadline."""
    (name,) = planet.place("l-eu-1")
    steady(planet)
    planet.world.run(0.2)
    planet.takes(name, 1.5)
    planet.world.network.links[DIRECT] = Link(delay_s=delay_s)
    replies = more(planet, 0.01, idempotent=True, timeout_s=4)
    planet.world.run(delay_s + 1.2)
    assert delay_s < 4 or len(planet.core("l-eu-1").requests) == 0
    assert finished(planet, replies, 1) == {"ok": 1}


def test_a_large_request_on_a_slow_link_is_sent_once(planet):
    planet.place("l-eu-1")
    steady(planet)
    planet.world.run(0.2)
    planet.world.network.links[DIRECT] = Link(delay_s=1.6)
    replies = more(planet, 0.01, idempotent=True, timeout_s=4, payload=lambda number: bytes(400_000))
    assert finished(planet, replies, 1) == {"ok": 1}
    assert paths(replies) == {DIRECT}


def test_a_request_that_may_have_run_is_not_repeated_and_its_error_is_not_definite(planet):
    planet.place("l-eu-1")
    steady(planet)
    planet.world.run(0.2)
    planet.world.network.links[DIRECT[::-1]] = Link(delay_s=60)
    replies = more(planet, 2, timeout_s=2)
    outcomes = finished(planet, replies, 200)
    assert len(planet.calls) == 200
    assert 0 < outcomes["timeout"] == 200 - outcomes["ok"] < 100
    assert all(reply.delivered for reply in replies)


def test_a_direct_path_that_is_slower_than_the_tree_is_not_taken(planet):
    planet.place("l-eu-1")
    planet.world.network.links[DIRECT] = Link(delay_s=0.1)
    assert paths(steady(planet)) == {TREE}
    assert why(planet).startswith("the round trip to l-eu-1 is ")


def test_a_detour_that_the_router_measured_as_faster_wins():
    planet = Services(lambda seed: Fleet(World(seed), installed_parts("routing=graph")))
    planet.place("l-ap-1")
    links = planet.world.network.links
    links["r-us", "r-ap"] = links["r-ap", "r-us"] = Link(delay_s=0.1)
    planet.world.run(40)
    assert paths(steady(planet)) == {("l-us-1", "r-us", "g", "r-ap", "l-ap-1")}
    assert why(planet) == "the router of global takes a detour over g"


@pytest.mark.parametrize("hub", TREE)
def test_any_hub_of_the_route_can_switch_shortcuts_off(planet, hub):
    planet.place("l-eu-1")
    assert paths(steady(planet, 1)) == {DIRECT}
    change(planet, hub, shortcuts=False)
    assert paths(steady(planet, 1)) == {TREE}
    assert why(planet) == f"{hub} has network.shortcuts off"


def test_paths_are_bounded_and_end_when_they_are_idle(planet, monkeypatch):
    monkeypatch.setattr("mpreg_node.features.requests.routing.shortcut_paths.SHORTCUTS_MAX", 1)
    planet.place("l-eu-1", "l-eu-2")
    assert {len(path) for path in paths(steady(planet))} == {4}
    assert "limit" in why(planet)
    shortcuts = planet.core("l-us-1").requests.shortcuts
    assert len([*shortcuts.paths]) == 1
    planet.world.run(12)
    planet.world.command("l-us-1", lambda core: core.requests.clean())
    assert ([*shortcuts.paths], shortcuts._flows, shortcuts._open) == ([], {}, {})


class TestStandbyHubs:
    @pytest.fixture
    def planet(self, planet):
        for region in ("us", "eu"):
            hub = f"r-{region}"
            address = planet.core(hub).state.settings.address
            planet.fed.add(f"s-{region}", "regional", region, "g", stands_by_for=hub, primary_address=address)
        planet.world.run(3)
        planet.place("l-eu-1")
        return planet

    @pytest.mark.parametrize("obstacle", ["firewall", "switched off"])
    def test_share_the_traffic_that_cannot_go_directly(self, planet, obstacle):
        if obstacle == "firewall":
            cut(planet, *DIRECT)
        else:
            change(planet, "l-us-1", shortcuts=False)
        replies = steady(planet)
        assert finished(planet, replies, 200) == {"ok": 200}
        taken = Counter(reply.path for reply in replies)
        assert taken == pytest.approx({TREE: 100, ("l-us-1", "s-us", "s-eu", "l-eu-1"): 100}, abs=5)

    @pytest.mark.parametrize("fault", ["crash", "pause"])
    def test_may_fail_without_cost_to_idempotent_requests(self, planet, fault):
        change(planet, "l-us-1", shortcuts=False)
        steady(planet)
        getattr(planet.world, fault)("s-eu")
        replies = more(planet, 10, idempotent=True, timeout_s=2)
        assert finished(planet, replies, 1000) == {"ok": 1000}
        assert {reply.path[1:3] for reply in replies[-100:]} == {("r-us", "r-eu"), ("s-us", "r-eu")}
