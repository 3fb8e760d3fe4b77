"""What a balancer hears of requests and calls, wherever the instances are."""

import pytest
from custom_balancers import Balanced

from mpreg_core import Principal, affinity_of
from mpreg_core.api.affinity import with_affinity


def events(fed, at):
    return [it[0] if it[0] != "end" else it[1] for it in fed.machine(at).heard]


@pytest.mark.slow_except_first
@pytest.mark.parametrize("hub", ["l-eu-1", "l-us-2", "l-us-1"])
def test_the_first_and_the_last_hub_hear_of_each_call_with_its_caller_size_and_affinity(federation, hub):
    fed, affinity = Balanced(federation, "strict"), affinity_of("x" * 200)
    (app,) = fed.place(hub)
    fed.world.run(1)
    assert not fed.request("l-us-1", with_affinity(None, affinity), identity=Principal("alice")).code
    fed.codes[app] = "handler_failed"
    fed.request("l-us-1")
    for at in ("l-us-1", hub):
        assert events(fed, at) == ["start", "item", "ok", "start", "error"]
        first, second = (it for it in fed.machine(at).heard if it[0] == "start")
        assert (first[3:], second[3:]) == (("alice", 3, affinity), ("", 3, None))
        assert first[2] != second[2]
    assert fed.machine(hub).heard[0][1] == app


@pytest.mark.slow
def test_a_far_hub_hears_the_latency_and_the_result_that_only_the_gateway_sees(federation):
    fed = Balanced(federation, "strict")
    fed.place("l-eu-1", streams=2)
    fed.world.run(1)
    fed.ask("l-us-1", 1.0, then_s=0.8)
    assert events(fed, "l-us-1") == events(fed, "l-eu-1") == ["start", "item"]
    assert fed.machine("l-us-1").heard[1][1] == pytest.approx(0.15e9, rel=0.1)
    assert fed.machine("l-eu-1").heard[1][1] < 0.02e9
    fed.world.run(2)
    assert events(fed, "l-us-1") == events(fed, "l-eu-1") == ["start", "item", "ok"]


@pytest.mark.slow
def test_each_request_of_a_burst_ends_as_one_success_however_often_it_was_sent_back(federation):
    fed = Balanced(federation, "strict")
    for app in fed.place("l-us-1", "l-us-2", "l-eu-1", concurrency=2):
        fed.takes(app, 0.2)
    fed.world.run(1)
    replies = fed.start("l-us-1", 0.1, rate=400, timeout_s=30)
    fed.world.run_until(lambda: len(replies) == 40, 30)
    heard = events(fed, "l-us-1")
    assert heard.count("ok") == heard.count("item") == 40
    assert heard.count("start") == 40 + heard.count("unserved") > 40
    assert not fed.machine("l-us-1").open


@pytest.mark.slow
def test_an_observer_outlives_a_pause_but_not_its_service(federation):
    fed = Balanced(federation, "strict")
    (app,) = fed.place("l-us-1")
    fed.request("l-us-1")
    machine = fed.machine("l-us-1")
    fed.world.run(130)
    assert fed.machine("l-us-1") is machine
    fed.world.command("l-us-1", lambda core: core.registrations.deregister(app))
    fed.world.run(1)
    assert fed.machine("l-us-1") is not machine
