"""A hub asks the clusters that registered with a check how they are."""

from itertools import pairwise

import pytest
from fleets import formed
from msgspec.structs import replace

from mpreg_core.api.clusters import Cluster
from mpreg_core.errors import InvalidInputError
from mpreg_core.units import NEVER_NS
from mpreg_node.kernel.actions import CheckHealth


@pytest.fixture
def fed(federation):
    return formed(federation, regions=("us",))


def register(fed, name="shop", at="l-us-1", **more):
    cluster = Cluster(id=name, services=("pay",), endpoints=(f"http://{name}/",), check="tcp://shop:80", **more)
    fed.world.command(at, lambda core: core.registrations.register(cluster))


def shop(fed, at="l-us-1", name="shop"):
    return next((each for each in fed.world.nodes[at].core.registry.instances() if each.id == name), None)


@pytest.mark.slow
def test_a_cluster_that_fails_its_checks_becomes_unhealthy_and_comes_back(fed):
    register(fed)
    fed.world.run(3)
    assert shop(fed).status == "healthy"
    hub = fed.world.nodes["l-us-1"]
    hub.checks["shop"] = "connection refused"
    assert fed.world.run_until(lambda: shop(fed).status == "degraded", 20) < 12
    assert shop(fed).check_error == "connection refused"
    assert fed.world.run_until(lambda: shop(fed).status == "unhealthy", 20) < 12
    assert hub.core.requests.locator.regions("pay") == []
    del hub.checks["shop"]
    assert fed.world.run_until(lambda: shop(fed).status == "healthy", 20) < 12
    assert shop(fed).check_error == ""


@pytest.mark.slow
def test_a_passed_check_is_a_heartbeat_and_a_failed_one_is_none(fed):
    register(fed, ttl=15.0, check_interval=5.0)
    fed.world.run(60)
    assert shop(fed) is not None
    fed.world.nodes["l-us-1"].checks["shop"] = "down"
    fed.world.run(25)
    assert shop(fed) is None


@pytest.mark.slow
def test_checks_of_many_clusters_are_spread_over_time(fed):
    for number in range(100):
        register(fed, f"shop-{number}", check_interval=10.0)
    times = []
    hub = fed.world.nodes["l-us-1"].core
    ask = hub.registrations.checks.due.on_deadline

    def watched():
        before = len(hub.state.actions)
        ask()
        times.extend([hub.state.now_ns // 10**8] * (len(hub.state.actions) - before))

    hub.registrations.checks.due.on_deadline = watched
    fed.world.run(40)
    assert len(times) > 380
    busiest = max(times.count(tenth) for tenth in set(times))
    assert busiest < 30


@pytest.mark.slow
def test_a_cluster_that_is_gone_or_registers_anew_is_asked_no_more_than_it_should(fed):
    register(fed)
    register(fed)
    fed.world.command("l-us-1", lambda core: core.registrations.deregister("shop"))
    assert fed.world.nodes["l-us-1"].core.registrations.checks.due.due_ns == NEVER_NS


@pytest.mark.slow
def test_a_cluster_that_registers_anew_without_a_check_is_asked_no_more(fed):
    register(fed)
    fed.world.command("l-us-1", lambda core: core.registrations.register(replace(shop(fed), check="")))
    assert fed.world.nodes["l-us-1"].core.registrations.checks.due.due_ns == NEVER_NS


@pytest.mark.slow
def test_a_hub_runs_commands_for_others_only_if_its_operator_says_so(fed):
    cluster = Cluster(id="shop", services=("pay",), endpoints=("http://x/",), check="command:/bin/true")
    with pytest.raises(
        InvalidInputError, match=r"command health checks are disabled on this hub; set hubs\.check_commands"
    ):
        fed.world.nodes["l-us-1"].core.registrations.register(cluster)


@pytest.mark.slow
def test_an_answer_about_a_cluster_that_is_gone_changes_nothing(fed):
    register(fed)
    checks = fed.world.nodes["l-us-1"].core.registrations.checks
    fed.world.command("l-us-1", lambda core: core.registrations.deregister("shop"))
    fed.world.command("l-us-1", lambda core: checks.on_checked("shop", "late"))
    assert shop(fed) is None
    assert not checks._monitors


def test_a_long_error_is_cut_and_each_answer_is_counted(fed):
    register(fed)
    core = fed.world.nodes["l-us-1"].core
    for error in ("x" * 1_000, "", "no"):
        fed.world.command("l-us-1", lambda core, error=error: core.registrations.checks.on_checked("shop", error))
        assert shop(fed).check_error == error[:200]
    counted = {dict(labels)["outcome"]: n for (name, labels), n in core.state.counters.items()
               if name == "mpreg_cluster_checks_total"}  # fmt: skip
    assert counted == {"failed": 2, "passed": 1}
    assert shop(fed).status == "degraded", "one that passed made it healthy"


@pytest.mark.slow
@pytest.mark.parametrize(("interval_s", "timeout_s"), [(2.0, 2.0), (60.0, 10.0)])
def test_a_check_has_until_the_next_one_and_ten_seconds_at_most(fed, interval_s, timeout_s):
    register(fed, check_interval=interval_s)
    core = fed.world.nodes["l-us-1"].core
    asked = []
    while len(asked) < 3:
        core.step(core.registrations.checks.due.due_ns)
        core.registrations.checks.on_deadline()
        asked += [(core.state.now_ns, action) for action in core.finish() if isinstance(action, CheckHealth)]
    assert {(action.cluster, action.timeout_ns) for _, action in asked} == {("shop", timeout_s * 1e9)}
    waits_s = [(after - before) / 1e9 for (before, _), (after, _) in pairwise(asked)]
    assert all(0.9 * interval_s <= wait_s <= 1.1 * interval_s for wait_s in waits_s)


@pytest.mark.slow
def test_a_dead_cluster_stays_unhealthy_over_a_restart_of_its_hub(fed):
    register(fed, check_interval=5.0)
    fed.world.nodes["l-us-1"].checks["shop"] = "refused"
    assert fed.world.run_until(lambda: shop(fed).status == "unhealthy", 40) < 20
    fed.world.run(1)
    fed.world.crash("l-us-1")
    fed.world.run(1)
    fed.world.start("l-us-1").checks["shop"] = "refused"
    seen = set()
    for _ in range(40):
        fed.world.run(0.1)
        seen.add(shop(fed).status)
    assert seen == {"unhealthy"}
