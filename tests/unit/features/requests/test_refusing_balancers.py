"""A balancer may refuse a request, and one that is required fails closed."""

import pytest
import trial_balancers
from custom_balancers import Balanced
from msgspec import structs

from mpreg_client.wire.selectors import selector_of
from mpreg_core import BalancerSpec, InvalidInputError, Principal, StrategyFailed
from mpreg_core.api.headers import encode_headers

EU, NOWHERE = {"region": "eu"}, {"region": "ch"}


@pytest.fixture
def fed(federation):
    it = Balanced(federation, "strict", require_balancer=True)
    it.us, it.eu = it.place("l-us-1", "l-eu-1")
    it.world.run(1)
    return it


@pytest.mark.slow_except_first
@pytest.mark.parametrize("at", ["l-us-1", "c-1", "g", "l-ap-1"])
def test_the_caller_gets_the_reason_at_once_and_others_are_still_served(fed, at):
    began_ns, reply = fed.world.now_ns, fed.request(at, NOWHERE)
    assert (reply.code, reply.delivered) == ("forbidden", False)
    assert reply.message == "balancer strict refused the request: no instance in ch"
    assert fed.world.now_ns - began_ns < 2e8
    assert fed.request(at, EU).instance == fed.eu


@pytest.mark.slow
def test_a_refusal_does_not_wait_for_a_slot(federation):
    fed = Balanced(federation, "strict")
    (app,) = fed.place("l-us-1", concurrency=1)
    fed.takes(app, 4)
    fed.start("l-us-1", 0.01, timeout_s=9)
    fed.world.run(0.1)
    assert fed.request("l-us-1", NOWHERE, timeout_s=1).code == "forbidden"


@pytest.mark.slow
def test_a_named_instance_needs_the_approval_too(fed):
    assert "no instance in eu" in fed.request("l-ap-1", EU, cluster=fed.us).message
    (other,) = fed.place("l-us-2", services=("other",))
    assert fed.request("l-us-2", EU, cluster=other).code == "forbidden"
    assert fed.request("l-ap-1", EU, cluster=fed.eu).instance == fed.eu


@pytest.mark.slow
@pytest.mark.parametrize(("broken", "others"), [("us", None), ("eu", None), ("eu", EU)])
def test_no_retry_probe_canary_or_last_resort_leaves_the_region(fed, broken, others):
    fed.codes[getattr(fed, broken)], replies = "handler_failed", []
    for _ in range(60):
        fed.request("l-us-1", others, idempotent=True)
        replies.append(fed.request("l-us-1", EU, idempotent=True))
        fed.world.run(0.1)
    assert {it.instance for it in replies} == {fed.eu}
    assert broken == "eu" or "half_open" in {it.state for it in fed.breakers()}


@pytest.mark.slow
def test_a_leaf_with_an_instance_leaves_a_refusal_to_its_hub(fed):
    fed.place("c-1")
    assert fed.request("c-1").where == "c-1"
    assert fed.request("c-1", EU).instance == fed.eu
    assert fed.request("c-1", NOWHERE).code == "forbidden"


@pytest.mark.slow
def test_a_later_region_of_a_failover_policy_is_shown_before_a_refusal(fed):
    fed.put("mpreg.failover/pay", {"groups": [{"us": 1}, {"eu": 1}]})
    assert fed.request("l-us-1", EU).instance == fed.eu


@pytest.mark.slow
def test_an_error_of_a_required_balancer_fails_only_its_own_request(fed):
    for _ in range(3):
        reply = fed.request("l-us-1", {"region": "raise"})
        assert (reply.code, reply.delivered) == ("unavailable", False)
        assert fed.request("l-us-1", EU).instance == fed.eu
    (problem,) = fed.core("l-us-1").balancers.problems()
    assert "choose raised KeyError" in problem.what
    assert sum(isinstance(it.event, StrategyFailed) for it in fed.world.nodes["l-us-1"].events) == 1


@pytest.mark.slow
@pytest.mark.parametrize(("lacking", "at"), [("l-us-1", "l-us-1"), ("c-1", "c-1"), ("l-us-1", "g")])
def test_a_node_that_lacks_a_required_balancer_serves_nothing(federation, lacking, at):
    fed = Balanced(federation, "strict", [lacking], require_balancer=True)
    fed.place("l-us-1")
    reply = fed.request(at)
    assert (reply.code, reply.delivered) == ("unavailable", False)
    assert f"requires balancer strict, which is missing or fails at {lacking}" in reply.message
    assert structs.astuple(fed.core(lacking).balancers.at_work()[0]) == ("pay", "none", "strict")
    fed.put("mpreg.policy/pay", {"balancer": "strict"})
    assert not fed.request(at).code


@pytest.mark.slow
@pytest.mark.parametrize(("fault", "code"), [("create", "unavailable"), ("hold", "overloaded")])
def test_the_default_never_stands_in_for_a_required_balancer(federation, fault, code):
    fed = Balanced(federation, {"strategy": "last", "fault": fault}, require_balancer=True)
    fed.place("l-us-1")
    assert [fed.request("l-us-1").code for _ in range(2)] == [code, code]


@pytest.mark.slow
def test_a_held_request_does_not_switch_the_balancer_off_for_others(federation):
    fed = Balanced(federation, "erratic")
    _, eu = fed.place("l-us-1", "l-eu-1")
    assert not fed.request("l-us-1", NOWHERE).code
    assert [fed.request("l-us-1", EU).instance for _ in range(20)].count(eu) > 10


@pytest.mark.parametrize(
    ("declared", "message"),
    [
        ({"http_headers": "region"}, "expected a tuple of names"),
        ({"http_headers": ("a b",)}, "expected a name"),
        ({"follows_shares": True, "may_refuse": True}, "remove `follows_shares`"),
    ],
)
def test_a_spec_that_cannot_work_is_refused(declared, message):
    with pytest.raises(InvalidInputError, match=message):
        BalancerSpec(name="x", summary="X.", options=object, create=object, **declared)


@pytest.mark.slow
def test_many_held_requests_do_not_keep_others_from_an_idle_instance(federation):
    fed = Balanced(federation, "strict")
    us, eu = fed.place("l-us-1", "l-eu-1", concurrency=1)
    fed.takes(us, 0.05), fed.takes(eu, 5)
    fed.world.run(1)
    fed.start("l-us-1", 0.2, rate=1_000, timeout_s=3_000, headers=encode_headers(EU))
    fed.world.run(1)
    replies = fed.start("l-us-1", 0.004, rate=1_000, timeout_s=30)
    assert fed.world.run_until(lambda: len(replies) == 4, 5) < 1
    assert {it.instance for it in replies} == {us}


@pytest.mark.slow
def test_a_caller_with_many_connections_gets_one_turn(federation):
    fed = Balanced(federation, "strict")
    fed.takes(*fed.place("l-us-1", concurrency=1), 0.1)
    for number in range(50):
        fed.start("l-us-1", 0.01, timeout_s=30, client=f"flood-{number}", identity=Principal("flood"))
    fed.world.run(0.05)
    assert not fed.request("l-us-1", timeout_s=0.5, client="quiet", identity=Principal("quiet")).code


@pytest.mark.slow
def test_after_a_temporary_refusal_a_request_may_wait_for_an_instance(fed):
    reply = fed.request("l-us-1", {"region": "ap"})
    assert (reply.code, reply.message) == ("no_route", "balancer strict refused the request: no instance in ap")
    replies = fed.start("l-us-1", 0.01, timeout_s=9, headers=encode_headers({"region": "ap"}), wait_for_ready=True)
    fed.world.run(3)
    (ap,) = fed.place("l-ap-1")
    fed.world.run(3)
    assert [it.instance for it in replies] == [ap]


@pytest.mark.slow
def test_the_first_request_with_tags_waits_to_learn_of_far_instances(federation):
    fed = Balanced(federation, "strict")
    _, eu = fed.place("l-us-1", "l-eu-1", tags={"v": "2"})
    fed.place("l-eu-2")
    fed.world.run(1)
    assert fed.request("l-us-1", EU, selector=selector_of({"v": "2"}, None, None)).instance == eu


@pytest.mark.slow
def test_a_leaf_gets_back_the_request_that_only_it_may_serve(federation):
    fed = Balanced(federation, "strict", split=[{"tags": {"v": "2"}, "percent": 50}])
    fed.place("c-1"), fed.place("l-eu-1", tags={"v": "2"})
    fed.world.run(1)
    assert {fed.request("c-1", {"region": "us"}).where for _ in range(20)} == {"c-1"}


@pytest.mark.slow
@pytest.mark.parametrize("at", ["l-us-1", "c-1"])
def test_a_temporary_refusal_does_not_wait_long_while_others_are_served(fed, at):
    fed.start(at, 6, rate=20)
    fed.world.run(0.5)
    began_ns, reply = fed.world.now_ns, fed.request(at, {"region": "ap"})
    assert (reply.code, reply.is_refused) == ("no_route", True)
    assert 1e9 <= fed.world.now_ns - began_ns < 1.5e9


@pytest.mark.slow
def test_a_named_instance_is_shown_as_the_nearest_one(fed, monkeypatch):
    def choose(self, now_ns, request, candidates):
        shown.extend((it.level, it.region, it.state) for it in candidates)
        return candidates[0]

    shown = []
    monkeypatch.setattr(trial_balancers.Strict, "choose", choose)
    assert fed.request("l-us-1", cluster=fed.us).instance == fed.us
    assert shown == [(0, "us", "free")]


@pytest.mark.slow
def test_the_watchdog_sees_which_call_of_a_balancer_runs(fed, monkeypatch):
    def choose(self, now_ns, request, candidates):
        running.append(calls.running)
        return candidates[0]

    fed.request("l-us-1")
    running, calls = [], fed.core("l-us-1").balancers.of("pay")._calls
    monkeypatch.setattr(trial_balancers.Strict, "choose", choose)
    for _ in range(2):
        fed.request("l-us-1")
    assert 0 == calls.running < running[0] < running[-1]
