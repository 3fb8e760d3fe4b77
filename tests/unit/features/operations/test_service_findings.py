"""Every node hears of services that are not healthy, and the gauges count them."""

import pytest
from fleets import formed

from mpreg_core.api.clusters import Cluster
from mpreg_node.features.operations.finding import OTHER_SERVICES
from mpreg_node.features.operations.findings import FINDING, FINDINGS_PER_NOTICE_MAX
from mpreg_node.features.operations.kinds import OF_SERVICES
from mpreg_node.features.operations.services.service_index import LABELLED_MAX, ServiceIndex
from mpreg_node.features.registry.instances import LocalInstance
from mpreg_node.features.shared.tables import Table


@pytest.fixture
def fed(federation):
    return formed(federation)


def register(fed, hub, name, *services, status="healthy"):
    cluster = Cluster(id=name, services=services, endpoints=(f"http://{name}/",), status=status)
    fed.world.command(hub, lambda core: core.registrations.register(cluster))


def found(fed, node, kinds=OF_SERVICES):
    return [
        each for each in fed.world.nodes[node].core.plugin_features["operations"].findings.known() if each.kind in kinds
    ]


def until_all_know(fed, *wanted, kinds=OF_SERVICES, within_s=7):
    """Wait until each running node has just these (kind, where). Gives the findings of a leaf."""
    nodes = [name for name, node in fed.world.nodes.items() if node.alive]

    def is_known():
        return all(sorted((it.kind, it.where) for it in found(fed, name, kinds)) == sorted(wanted) for name in nodes)

    fed.world.run_until(is_known, within_s)
    assert is_known(), str({name: [it.where for it in found(fed, name, kinds)] for name in nodes})
    return found(fed, nodes[-1], kinds)


def never(fed, condition, for_s=10):
    for _ in range(for_s * 4):
        fed.world.run(0.25)
        assert not [
            it for name, node in fed.world.nodes.items() if node.alive for it in found(fed, name) if condition(it)
        ]


def gauges(fed, node, name):
    known = fed.world.nodes[node].core.plugin_features["operations"].gauges()
    return {
        tuple(value for _, value in labels): count for (key, labels), count in known.items() if key == name and count
    }


def eject(core, service, key):
    breakers = core.requests.locator.planner.breakers
    backend = breakers.backend(service, key, key, is_local=False)
    for _ in range(3):
        breakers.record(backend, ("", ""), core.state.now_ns, "refused", "connection refused")


@pytest.mark.slow
def test_a_service_goes_from_degraded_to_far_away_to_unhealthy_and_back(fed):
    for hub, name in (("l-us-1", "a"), ("l-us-2", "b"), ("l-eu-1", "c")):
        register(fed, hub, name, "orders")
    register(fed, "l-eu-1", "only-in-eu", "mail")
    never(fed, lambda _: True, 5)
    register(fed, "l-us-1", "a", "orders", status="unhealthy")
    (finding,) = until_all_know(fed, ("service_degraded", "orders"))
    assert "2 healthy, 1 unhealthy" in finding.what
    register(fed, "l-us-2", "b", "orders", status="unhealthy")
    (finding,) = until_all_know(fed, ("served_from_far_away", "orders"))
    assert "only from eu, with no healthy instance in us" in finding.what
    assert not finding.is_critical
    register(fed, "l-eu-1", "c", "orders", status="unhealthy")
    fed.world.run(1.2)
    assert found(fed, "g"), "the earlier finding stands until the next one has settled"
    (finding,) = until_all_know(fed, ("no_healthy_instance", "orders"))
    assert finding.is_critical
    assert "c: it reports that it is unhealthy" in finding.what
    assert gauges(fed, "g", "mpreg_services") == {("federation", "healthy"): 1, ("federation", "unhealthy"): 1}
    assert gauges(fed, "r-us", "mpreg_instances") == {("federation", "healthy"): 1, ("federation", "unhealthy"): 3}
    assert gauges(fed, "l-us-1", "mpreg_service_instances") == {("node", "orders", "unhealthy"): 1}
    for hub, name in (("l-us-1", "a"), ("l-us-2", "b"), ("l-eu-1", "c")):
        fed.world.command(hub, lambda core, name=name: core.registrations.deregister(name))
    until_all_know(fed)
    assert gauges(fed, "g", "mpreg_instances") == {("federation", "healthy"): 1}


@pytest.mark.slow
@pytest.mark.parametrize("tier", ["global", "local"])
def test_a_single_hub_misses_a_lost_client_until_it_is_deregistered_and_hides_its_body_services(federation, tier):
    fed = federation()
    fed.add("hub", tier, "us", None)
    fed.world.run(2)
    for service in ("body.greet", "greet", "body-parts.x"):
        fed.world.command(
            "hub", lambda core, it=service: core.registry.serve(it, LocalInstance("key", "till", "client"))
        )
        fed.world.run(0.1)
    assert gauges(fed, "hub", "mpreg_services") == {("federation", "healthy"): 1}
    for service in ("body.greet", "greet", "body-parts.x"):
        fed.world.command("hub", lambda core, it=service: core.registry.unserve(it, "key", "its connection broke"))
    (finding,) = until_all_know(fed, ("no_healthy_instance", "greet"), within_s=3)
    assert finding.what == "service greet has no healthy instance: till, lost at hub: its connection broke"
    fed.world.command("hub", lambda core: core.directory.instances.forget_id("till"))
    until_all_know(fed)


@pytest.mark.slow
def test_a_takeover_and_a_short_failure_are_no_finding(fed):
    register(fed, "l-us-1", "a", "orders")
    register(fed, "l-eu-1", "b", "mail", status="unhealthy")
    fed.world.run(1.2)
    register(fed, "l-eu-1", "b", "mail")
    never(fed, lambda _: True, 2)
    fed.world.crash("l-us-1")
    never(fed, lambda _: True)
    assert not found(fed, "g", ["lost_clusters"])


@pytest.mark.slow
def test_an_application_that_is_deregistered_after_a_takeover_is_not_lost(fed):
    register(fed, "r-us", "a", "orders")
    fed.add("r-us-2", "regional", "us", "g")
    fed.world.run(10)
    fed.world.crash("r-us")
    fed.world.run(15)
    running = [name for name, node in fed.world.nodes.items() if node.alive]
    (holder,) = [name for name in running if "a" in fed.world.nodes[name].core.registrations.held_keys()]
    fed.world.command(holder, lambda core: core.registrations.deregister("a"))
    fed.world.run(5)
    assert not found(fed, "g", ["lost_clusters"])


@pytest.mark.slow
def test_a_drain_is_never_critical(fed):
    register(fed, "l-us-1", "a", "orders")
    for name in ("l-us-1", "c-eu-1-1"):
        fed.world.command(name, lambda core, name=name: core.registry.serve(f"of-{name}"))
    fed.world.run(2)
    for name in ("l-us-1", "c-eu-1-1"):
        fed.world._do(fed.world.nodes[name], fed.world.nodes[name].core.drain(fed.world.now_ns))
    never(fed, lambda it: it.is_critical)
    until_all_know(fed, *(("service_degraded", name) for name in ("orders", "of-l-us-1", "of-c-eu-1-1")))


@pytest.mark.slow
def test_a_drain_degrades_no_service_that_has_a_healthy_instance_and_hides_no_other_cause(fed):
    register(fed, "l-us-1", "a", "orders", "mail")
    register(fed, "l-us-2", "b", "mail", status="degraded")
    register(fed, "l-us-2", "c", "orders", "mail")
    fed.world.run(2)
    fed.world._do(fed.world.nodes["l-us-1"], fed.world.nodes["l-us-1"].core.drain(fed.world.now_ns))
    never(fed, lambda it: it.where == "orders")
    until_all_know(fed, ("service_degraded", "mail"))


def answer(fed, hub, service, key, *results):
    def record(core):
        breakers = core.requests.locator.planner.breakers
        for result in results:
            breakers.record(breakers.backend(service, key, key, is_local=True), (hub, ""), core.state.now_ns, result)

    fed.world.command(hub, record)


@pytest.mark.slow
@pytest.mark.parametrize(("successes", "within_s"), [(33, 7), (0, 65)])
def test_a_service_that_fails_most_requests_is_reported_until_it_answers_or_is_idle(fed, successes, within_s):
    register(fed, "l-us-1", "a", "orders", "rare", "sometimes")
    fed.world.run(2)
    answer(fed, "l-us-1", "orders", "a", *["ok"] * 20, *["error"] * 80)
    answer(fed, "l-us-1", "rare", "a", *["error"] * 16, "ok", "error", "error")
    answer(fed, "l-us-1", "sometimes", "a", *["ok", "ok", "error"] * 30)
    (finding,) = until_all_know(fed, ("service_failing", "orders"))
    assert finding.what == "service orders fails 80 % of its requests at l-us-1"
    answer(fed, "l-us-1", "orders", "a", *["ok"] * successes)
    until_all_know(fed, within_s=within_s)


@pytest.mark.slow
def test_a_local_hub_reports_a_half_open_instance_as_critical_only_if_no_other_serves(fed):
    register(fed, "l-us-1", "a", "orders", "mail", "near")
    register(fed, "l-eu-1", "b", "mail")
    register(fed, "l-us-2", "c", "near")
    fed.world.run(2)
    for service in ("orders", "mail", "near"):
        answer(fed, "l-us-1", service, "a", *["refused"] * 3)
    fed.world.run(12)
    until_all_know(fed, ("no_healthy_instance", "orders"), kinds=["no_healthy_instance"])
    answer(fed, "l-us-1", "orders", "a", "ok")
    until_all_know(fed, kinds=["no_healthy_instance"])


def test_an_only_instance_whose_breaker_is_half_open_is_not_healthy(federation):
    fed = federation()
    fed.add("hub", "global", "us", None)
    register(fed, "hub", "a", "orders")
    answer(fed, "hub", "orders", "a", *["refused"] * 3)
    fed.world.run(12)
    findings = until_all_know(fed, ("no_healthy_instance", "orders"), ("breaker_open", "orders"))
    assert all("is half-open" in it.what for it in findings)
    assert gauges(fed, "hub", "mpreg_services") == {("federation", "unhealthy"): 1}
    answer(fed, "hub", "orders", "a", "ok")
    until_all_know(fed)
    assert gauges(fed, "hub", "mpreg_services") == {("federation", "healthy"): 1}


@pytest.mark.slow
def test_a_breaker_that_only_one_hub_has_opened_is_known_everywhere(fed):
    register(fed, "l-us-1", "a", "orders")
    fed.world.run(2)
    fed.world.command("l-us-2", lambda core: eject(core, "orders", "l-us-1"))
    (finding,) = until_all_know(fed, ("breaker_open", "orders"))
    assert finding.what.endswith("breaker of l-us-1 is open at l-us-2: unreachable: connection refused")
    assert gauges(fed, "l-us-2", "mpreg_breakers_open") == {("unreachable",): 1}
    until_all_know(fed, within_s=45)


@pytest.mark.slow
def test_hundreds_of_sick_services_are_summed_up_in_findings_and_gauges(fed):
    for number in range(5):
        register(fed, "l-us-1", f"ok-{number}", *(f"a-{number}-{it}" for it in range(60)))
        register(fed, "l-eu-1", f"sick-{number}", *(f"z-{number}-{it}" for it in range(60)), status="unhealthy")
    fed.world.crash("c-us-2-1")
    fed.world.run(12)
    findings = found(fed, "c-us-1-1")
    (rest,) = [it for it in findings if it.where == OTHER_SERVICES]
    assert rest.is_critical
    assert rest.what.startswith(f"at least {300 - len(findings) + 1} more services without a healthy instance: z-")
    assert found(fed, "c-eu-1-1", ["dead_node"]), "they push no other finding out"
    series = gauges(fed, "g", "mpreg_service_instances")
    assert series.pop(("federation", OTHER_SERVICES, "healthy")) == 300
    assert series.pop(("federation", OTHER_SERVICES, "unhealthy")) == 300 - LABELLED_MAX
    assert [status for _, _, status in series] == ["unhealthy"] * LABELLED_MAX


@pytest.mark.slow
def test_the_breakers_of_many_nodes_are_summed_up_on_their_way(federation):
    fed = formed(federation, regions=("us",), hubs=1, clusters=12)
    for number in range(3 * 12):
        fed.world.command(f"c-us-1-{number // 3 + 1}", lambda core, it=number: eject(core, f"s-{it}", "l-us-1"))
    fed.world.run(6)
    findings = found(fed, "g")
    assert len(findings) < FINDINGS_PER_NOTICE_MAX < 3 * 12
    assert any(it.what.startswith("at least 33 more services with an open circuit breaker") for it in findings)


@pytest.mark.slow
def test_healthy_services_cost_no_notice_and_a_change_is_counted_alone(fed, monkeypatch):
    register(fed, "l-us-1", "many", *(f"s-{number}" for number in range(100)))
    fed.world.run(5)
    counted, groups = [], ServiceIndex._groups
    monkeypatch.setattr(ServiceIndex, "_groups", lambda index, name: counted.append(name) or groups(index, name))
    register(fed, "l-us-1", "one", "new")
    fed.world.run(3)
    assert set(counted) == {"new"}
    assert not any(stack.told[FINDING] for stack in fed.world.nodes["r-us"].core.state.lowest_first())


@pytest.mark.slow
def test_a_member_that_confirms_no_change_is_named_until_it_has_caught_up(fed, monkeypatch):
    on_rows, kinds = Table.on_rows, ["outdated_directory"]
    deaf = fed.world.nodes["l-us-2"].core.state
    with monkeypatch.context() as patch:
        patch.setattr(Table, "on_rows", lambda table, *args: table._state is deaf or on_rows(table, *args))
        register(fed, "l-us-1", "a", "orders")
        (finding,) = until_all_know(fed, ("outdated_directory", "l-us-1"), kinds=kinds, within_s=22)[:1]
        assert "directory of l-us-2 is stale" in finding.what
    until_all_know(fed, kinds=kinds, within_s=40)


@pytest.mark.slow
def test_a_record_that_was_cut_is_reported_for_a_while(federation):
    fed, kinds = federation(), ["service_record_cut"]
    fed.add("hub", "global", "us", None)
    fed.world.command("hub", lambda core: core.state.count("mpreg_service_records_cut_total"))
    until_all_know(fed, ("service_record_cut", "hub"), kinds=kinds)
    until_all_know(fed, kinds=kinds, within_s=302)
