"""Which balancer a service gets, and how the default replaces one that fails."""

from functools import cache

import pytest
import trial_balancers
from msgspec import structs

from mpreg_balancer_nearest.machine import NearestBalancer
from mpreg_core import BODY, PARTS, InvalidInputError, StrategyFailed, ns
from mpreg_node import NodeConfig
from mpreg_node.assembly import parts_of
from mpreg_node.config.load import read_config
from mpreg_node.features.requests.balancing.guard import RETIRE_AFTER
from mpreg_node.features.swap.record import Pick
from mpreg_node.plugins.discovery import load_plugins
from mpreg_node.plugins.resolve import resolve
from mpreg_testkit import FakeCandidate, FakeRequest, Fleet

NEAR, FAR = CANDIDATES = FakeCandidate("near"), FakeCandidate("far", "far", level=2, share=0.0)


@cache
def plugins():
    return load_plugins(extra=[("last", trial_balancers)], block=["nearest"])


@pytest.fixture(autouse=True)
def installed(monkeypatch):
    monkeypatch.setattr("mpreg_testkit.installed._plugins", plugins)


class Hub:
    def __init__(self, *specs, tier="global", **sections):
        config, _ = read_config(data={"node": {"id": "hub"}, **sections}, env={})
        self.fleet = Fleet(parts_of(resolve(config, plugins(), specs)))
        self.node = self.fleet.add("hub", tier, "region-1", None)
        self.world, self.balancers = self.fleet.world, self.node.core.balancers

    def put(self, balancer, **more):
        policy = {"balancer": balancer, **more}
        self.world.command(
            "hub", lambda core: core.replication.put("mpreg.policy/pay", policy, "federation", None, None)
        )

    def choose(self, service="pay", now_ns=0, candidates=CANDIDATES):
        return self.balancers.of(service).choose(now_ns, FakeRequest(), candidates)

    def problems(self):
        return {it.kind: it.what for it in self.balancers.problems()}

    def swap(self, pick):
        token = self.world.ask(
            "hub",
            lambda core, answer: core.plugin_features["swap"].swap(answer, "global", "balancer", pick, within_ns=ns(9)),
        )
        self.world.run_until(lambda: token in self.node.results, 10)
        return self.node.results[token]


def test_the_default_runs_without_a_guard_even_if_its_plugin_is_blocked():
    hub = Hub("nearest")
    assert type(hub.balancers.of("pay")) is NearestBalancer
    assert hub.balancers.follows_shares("pay")


@pytest.mark.parametrize(
    ("spec", "expected"), [("last", FAR), ("local:last", FAR), ("regional:balancer=last", FAR), ("global:last", NEAR)]
)
def test_a_node_uses_the_balancer_of_either_of_its_pools(spec, expected):
    assert Hub(spec, tier="local").choose() is expected


def test_the_lower_pool_comes_first():
    assert Hub("last", tier="local", tiers={"regional": {"balancer": {"fault": "hold"}}}).choose() is FAR


def test_the_environment_selects_a_balancer_and_its_options():
    config, _ = read_config(data={}, env={"MPREG_BALANCER__STRATEGY": "last", "MPREG_BALANCER__DELAY_S": "500ms"})
    assert resolve(config, plugins()).pools["local"]["balancer"].options.delay_s == 0.5
    assert resolve(NodeConfig(), plugins()).pools["local"]["balancer"].spec.name == "nearest"


def test_parts_and_internal_services_keep_the_default():
    hub = Hub("last")
    assert [hub.choose(it) for it in (BODY + "pay", PARTS + "x", "mpreg.echo")] == [FAR, NEAR, NEAR]


def test_a_policy_selects_a_balancer_for_its_service_and_its_bodies_at_once():
    hub, changed = Hub(), []
    hub.balancers.observers.append(changed.append)
    assert hub.choose() is NEAR
    hub.put("last")
    assert [hub.choose(it) for it in ("pay", BODY + "pay", "other")] == [FAR, FAR, NEAR]
    assert not hub.balancers.follows_shares("pay")
    hub.put({"strategy": "last"}, fail_open=True)
    assert changed == ["pay", BODY + "pay"]
    hub.world.command("hub", lambda core: core.replication.delete("mpreg.policy/pay", "federation", None))
    assert hub.choose() is NEAR


def test_a_policy_may_select_the_default():
    hub = Hub("last")
    hub.put("nearest")
    assert (hub.choose(), hub.choose("other")) == (NEAR, FAR)


@pytest.mark.parametrize(
    ("balancer", "message"),
    [
        ("lst", "did you mean 'last'"),
        ("", "has no name"),
        ({"fault": ""}, "has no name"),
        ({"strategy": 1}, "has no name"),
        (["last"], "got `array`"),
        ({"strategy": "last", "falt": ""}, "unknown field `falt`; see `mpreg plugins show last`"),
        ({"strategy": "last", "delay_s": "soon"}, "Expected `float`"),
        ({"strategy": "last", "password": "hunter2-hunter2"}, "contain a secret"),
    ],
)
def test_a_wrong_policy_is_refused(balancer, message):
    with pytest.raises(InvalidInputError, match=f"mpreg.policy/pay.*{message}"):
        Hub().put(balancer)


def test_a_node_that_lacks_the_balancer_of_a_policy_uses_its_own():
    hub = Hub("last")
    hub.node.core.replication.check_balancer = None  # as if another node had taken the write
    hub.put("other")
    assert hub.choose() is FAR
    assert hub.problems()["balancer_missing"].startswith("hub cannot use balancer other, which mpreg.policy/pay names")
    assert [*map(structs.astuple, hub.balancers.at_work())] == [("pay", "last", "other"), ("*", "last", "last")]
    hub.put(None)
    assert not hub.problems()


@pytest.mark.parametrize(
    ("fault", "why"),
    [
        ("create", "KeyError: 'no model'"),
        ("raise", "choose raised KeyError: 'price' (support/trial_balancers.py:"),
        ("exit", "choose raised SystemExit"),
        ("index", "choose: expected one of the candidates or None, got int"),
        ("copy", "got a candidate that it was not given"),
        ("nan", "rank: expected a number, got NaN"),
        ("tuple", "rank: expected a number, got tuple"),
    ],
)
def test_the_default_replaces_a_faulty_balancer_until_the_choice_changes(fault, why):
    hub = Hub()
    hub.put({"strategy": "last", "fault": fault})
    assert hub.balancers.of("pay").rank(0, FakeRequest()) in (0, 7)
    assert hub.choose() is NEAR
    hub.balancers.forget("pay")
    assert hub.choose() is NEAR
    assert why in hub.problems()["balancer_failed"]
    hub.put("last")
    assert (hub.choose(), hub.problems()) == (FAR, {})
    assert sum(isinstance(it.event, StrategyFailed) for it in hub.node.events) == 1


def test_the_failures_of_many_services_take_bounded_memory():
    hub = Hub("last", balancer={"strategy": "last", "fault": "raise"})
    assert {hub.choose(f"s{number}") for number in range(RETIRE_AFTER + 9)} == {NEAR}
    assert len(hub.balancers.at_work()) == RETIRE_AFTER + 1


def test_holding_requests_is_a_stall_only_while_all_instances_are_idle_and_the_process_runs():
    hub = Hub(balancer={"strategy": "last", "fault": "hold"})
    busy = (FakeCandidate("busy", in_flight=1), FAR)
    assert not any(hub.choose(now_ns=at, candidates=busy) for at in range(0, ns(5), ns(0.025)))
    assert not any(hub.choose(now_ns=at) for at in (ns(5), ns(60)))
    assert next(at for at in range(ns(60), ns(70), ns(0.025)) if hub.choose(now_ns=at)) == ns(61.9)
    assert "held requests for 2 s" in hub.problems()["balancer_failed"]
    assert hub.choose("other") is None


def test_a_swap_reaches_all_members_and_survives_other_swaps_and_a_restart():
    hub = Hub()
    member = hub.fleet.add("member", "regional", "region-1", "hub")
    hub.world.run(5)
    assert hub.swap(Pick("last")).done
    hub.world.ask(
        "hub",
        lambda core, answer: core.plugin_features["swap"].swap(
            answer, "global", "gossip", Pick("random"), within_ns=ns(9)
        ),
    )
    hub.world.run(3)
    assert [*member.core.plugin_features["swap"].strategies("global").runs] == ["gossip"]
    hub.world.crash("member")
    hub.world.start("member")
    assert member.core.balancers.at_work()[-1].strategy == "last"
    hub.world.run(5)
    assert hub.swap(Pick("nearest")).done
    assert hub.choose() is NEAR
