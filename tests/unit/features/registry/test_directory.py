"""The directory knows every service whatever their number, and a change costs one small row."""

import pytest
from services import Services

from mpreg_core.api.clusters import Cluster
from mpreg_core.limits import REAP_AFTER_NS
from mpreg_node.features.registry import registry
from mpreg_node.features.registry.instances import LocalInstance

pytestmark = pytest.mark.slow


@pytest.fixture
def pay(federation):
    return Services(federation)


def test_thousands_of_services_are_all_known_and_reached(pay):
    def register(core):
        for number in range(150):
            names = tuple(f"service-{number}-{each}" for each in range(32))
            core.registrations.register(Cluster(id=f"shop-{number}", services=names, endpoints=("http://shop/",)))

    pay.world.command("l-eu-1", register)
    pay.world.run(1)
    assert {len(pay.core(hub).directory.services()) for hub in ("g", "r-us", "l-us-1", "l-eu-2")} == {4_800}
    assert pay.core("c-1").directory.services() == set(), "it has a default route"
    pay.world.nodes["l-eu-1"].handlers["service-149-31"] = lambda invoke: ("", b"1")
    assert pay.fed.request("c-1", "service-149-31").reply.instance == "shop-149"
    assert pay.fed.request("c-1", "service-150-0").reply.message.startswith("no known instance of 'service-150-0'")


def test_a_load_below_the_capacity_changes_no_row_and_other_regions_hear_only_of_the_first_instance(pay):
    (name,) = pay.place("l-eu-1")

    def versions():
        return [pay.core(hub).directory.version for hub in ("l-eu-2", "r-us")]

    before = versions()
    pay.report(name, load=0.97)
    assert versions() == before
    row = pay.core("l-us-1").directory.offers("pay")[0].groups
    pay.place("l-eu-2")
    assert pay.core("l-us-1").directory.offers("pay")[0].groups == row
    assert [group.healthy for group in pay.core("r-us").directory.groups("pay")] == [2]


def test_hubs_know_how_many_clusters_and_which_services_are_below_the_others(pay):
    pay.place("l-eu-1", "l-eu-2", "c-1")
    for at in ("g", "r-us", "l-us-2"):
        assert pay.core(at).directory.below("r-eu") == (2, ["pay"]), at
        assert pay.core(at).directory.below("r-ap") == (0, []), at
    assert pay.core("l-us-2").directory.below("l-us-1") == (1, ["pay"])
    assert pay.core("c-1").directory.below("r-eu") == (None, [])


def serve(pay, node, name):
    pay.world.command(node, lambda core: core.registry.serve("pay", LocalInstance(f"host:{name}", name, "client")))
    pay.world.run(0.5)


def lose(pay, node, name):
    pay.world.command(node, lambda core: core.registry.unserve("pay", f"host:{name}", "its connection has ended"))
    pay.world.run(0.5)


def lost(pay):
    return sum(group.lost for group in pay.core("g").directory.groups("pay"))


@pytest.mark.parametrize("node", ["l-us-1", "c-1"])
def test_a_service_that_has_lost_its_last_instance_is_missed_for_a_day(pay, node):
    serve(pay, node, "billing")
    lose(pay, node, "billing")
    pay.world.run(20)
    message = pay.fed.request("l-eu-1", "pay").reply.message
    assert message == "'pay' cannot be served: its only instance is unhealthy: billing: its connection has ended"
    (missed,) = pay.core(node).directory.instances.lost["pay"].values()
    pay.core(node).directory.instances.lost["pay"]["billing"] = type(missed)(missed.local, -REAP_AFTER_NS)
    pay.world.run(6)
    assert pay.core("g").directory.services() == set()


def test_a_lost_instance_is_forgotten_when_its_region_has_another(pay):
    for node, name in (("l-us-1", "a"), ("l-eu-1", "far")):
        serve(pay, node, name)
    lose(pay, "l-us-1", "a")
    pay.world.run(20)
    assert lost(pay) == 1
    serve(pay, "l-us-2", "b")
    pay.world.run(6)
    assert lost(pay) == 0


def test_a_node_whose_clients_do_not_fit_into_its_record_still_names_its_services(pay, monkeypatch):
    monkeypatch.setattr(registry, "ITEM_BYTES_MAX", 600)
    for number in range(20):
        serve(pay, "c-1", f"billing-{number}")
    assert [group.healthy for group in pay.core("l-us-1").directory.groups("pay")] == [1]
    assert pay.core("c-1").state.counters["mpreg_service_records_cut_total", ()] > 0


def test_a_hub_that_has_just_joined_waits_for_the_directory_before_it_refuses(federation):
    pay = Services(federation)
    pay.place("l-us-2")
    pay.world.crash("r-us")
    pay.world.run(0.1)
    pay.world.start("r-us")
    assert pay.world.run_until(lambda: pay.core("r-us").state.phase == "ready", 5) < 5
    replies = pay.start("r-us", 0.5, rate=2_000, timeout_s=5.0)
    pay.world.run(6)
    assert {reply.code for reply in replies} == {""}
