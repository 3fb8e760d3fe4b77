"""Causes that the simulator cannot inject, and findings that a cause must not absorb."""

import pytest
from fleets import formed
from msgspec.structs import replace

from mpreg_core import Address, Cluster
from mpreg_node.features.operations.causes import Viewpoint, diagnose
from mpreg_node.features.operations.finding import OTHER_SERVICES, Subject
from mpreg_node.features.operations.kinds import finding_of
from mpreg_node.features.probes.links import LinkReport
from mpreg_node.wire.hub_summary import HubSummary

HUBS = {
    name: HubSummary(hub=name, tier=tier, region=region, address=Address(f"{name}.net"), incarnation=1, sequence=1)
    for region in ("us", "eu", "ap")
    for name, tier in ((f"g-{region}", "global"), (f"r-{region}", "regional"))
}
SEEN = Viewpoint("l-ap", "ap", HUBS, {"r-ap"})


def found(kind, where, *also, **more):
    return finding_of(kind, where, 1, also, what="", **more)


def dead(hub):
    return found("dead_hub", hub, Subject("host", f"{hub}.net"))


def silent(node, peer):
    return LinkReport(node, node[2:], peer, peer[2:], "silent", 1)


def causes(findings, links=()):
    return [(it.kind, it.where, [each.kind for each in below]) for it, below in diagnose(findings, links, SEEN)]


@pytest.mark.slow
def test_silence_that_only_one_end_reports_is_no_dead_link():
    assert causes([], [silent("r-eu", "r-us"), silent("g-us", "g-eu")]) == []


def test_a_link_explains_neither_another_path_nor_a_disk():
    findings = [
        found("closed_port", "r-us", Subject("node", "r-eu")),
        found("closed_port", "l-eu", Subject("node", "r-eu")),
        found("storage", "r-eu", is_critical=True),
    ]
    assert causes(findings, [silent("r-eu", "r-us"), silent("r-us", "r-eu")]) == [
        ("storage", "r-eu", []),
        ("link_down", "r-eu", ["closed_port"]),
        ("closed_port", "l-eu", []),
    ]


def test_an_expired_certificate_is_named_although_its_node_cannot_report_it():
    refusal = found("different_keys", "g-us", Subject("expired_host", "r-eu.net"))
    assert causes([dead("r-eu"), refusal]) == [("certificates", "r-eu", ["dead_hub", "different_keys"])]
    assert causes([refusal]) == [("different_keys", "g-us", [])], "it may be a client on that machine"


def test_a_lost_instance_comes_before_the_breaker_that_it_opened():
    findings = [found("breaker_open", "web"), found("served_from_far_away", "web")]
    assert causes(findings) == [("served_from_far_away", "web", ["breaker_open"])]
    failing = found("service_failing", "web")
    assert causes([findings[0], failing]) == [("service_failing", "web", ["breaker_open"])]


def test_a_summary_of_further_services_explains_no_other_summary():
    def of(where):
        return causes([found(kind, where) for kind in ("service_failing", "breaker_open")])

    assert of("pay") == [("service_failing", "pay", ["breaker_open"])]
    assert [symptoms for _, _, symptoms in of(OTHER_SERVICES)] == [[], []]


@pytest.mark.slow
@pytest.mark.parametrize("name", ["shop", "service", "healthy"])
def test_a_dead_node_explains_the_services_that_it_served_whatever_its_name(federation, name):
    fed = formed(federation, regions=("us",), hubs=1, clusters=3)
    fed.add(name, "cluster", "us", "l-us-1")
    shop = Cluster(id="shop-1", services=("shop",), endpoints=("http://127.0.0.1/shop",), status="unhealthy")
    fed.world.command("l-us-1", lambda core: core.registrations.register(shop))
    fed.world.run(5)
    fed.world.command(name, lambda core: core.registry.serve("pay"))
    fed.world.run(5)
    fed.world.crash(name)
    fed.world.run(20)
    known = fed.world.nodes["g"].core.plugin_features["operations"].findings.known()
    known = [it for it in known if it.kind != "quorum_at_risk"]
    for findings in (known, [replace(it, what="") for it in known]):
        diagnosed = {(it.kind, it.where): [each.where for each in below] for it, below in diagnose(findings, (), SEEN)}
        assert diagnosed == {("dead_node", name): ["pay"], ("no_healthy_instance", "shop"): []}


def test_a_service_with_the_name_of_a_pool_is_no_symptom_of_a_dead_hub():
    outage = found("no_healthy_instance", "global")
    assert causes([dead("g-us"), outage]) == [("dead_hub", "g-us", []), ("no_healthy_instance", "global", [])]
