"""A region has one registration for each id, and what was deregistered or replaced does not come back."""

import pytest
from msgspec import msgpack
from registered import Registered
from services import Services

from mpreg_core.api.clusters import Cluster
from mpreg_core.errors import ConflictError
from mpreg_testkit.sim.network import Closed

pytestmark = pytest.mark.slow

HOME = "l-us-1"
APP = {"id": "app-0", "endpoints": ("http://app-0",)}


@pytest.fixture
def pay(federation):
    return Services(federation)


def holders(pay):
    return [
        node.id for node in pay.world.nodes.values() if node.alive and "app-0" in node.core.registrations.held_keys()
    ]


def lose(pay, hub=HOME):
    pay.world.crash(hub)
    pay.world.run(8)
    (successor,) = holders(pay)
    return successor


def deregister(pay, hub):
    pay.world.command(hub, lambda core: core.registrations.deregister("app-0"))
    pay.world.run(1)


def restart(pay, hub, seconds=8):
    pay.world.start(hub)
    pay.world.run(seconds)


@pytest.mark.parametrize("hub", [HOME, "g"])
def test_a_deregistration_outlives_the_hub_that_took_it(pay, hub):
    pay.place(hub)
    successor = lose(pay, hub)
    deregister(pay, successor)
    pay.world.crash(successor)
    if hub == "g":
        restart(pay, successor)
    pay.world.run(15)
    restart(pay, hub)
    assert holders(pay) == []


def test_a_deregistration_that_no_other_hub_heard_of_outlives_a_crash(pay):
    pay.place(HOME)
    pay.world.network.partition([HOME])
    deregister(pay, HOME)
    pay.world.network.heal()
    lose(pay)
    restart(pay, HOME, 20)
    assert holders(pay) == []


def test_a_deregistration_at_a_hub_that_has_not_rejoined_yet_is_final(pay):
    pay.place(HOME)
    lose(pay)
    pay.world.network.partition([HOME])
    restart(pay, HOME, 1)
    deregister(pay, HOME)
    pay.world.run(40)
    pay.world.network.heal()
    pay.world.run(60)
    assert holders(pay) == []


@pytest.mark.parametrize(("endpoint", "left"), [("http://app-0", []), ("http://other", [HOME])])
def test_a_deregistration_removes_an_earlier_registration_that_its_hub_did_not_know(pay, endpoint, left):
    pay.world.network.partition([HOME])
    for hub, url in ((HOME, endpoint), ("r-us", "http://app-0")):
        cluster = Cluster(id="app-0", services=("pay",), endpoints=(url,))
        pay.world.command(hub, lambda core, cluster=cluster: core.registrations.register(cluster))
        pay.world.run(1)
    deregister(pay, "r-us")
    pay.world.crash("r-us")
    restart(pay, "r-us")
    pay.world.network.heal()
    pay.world.run(40)
    assert holders(pay) == left


def test_a_tombstone_outlives_a_restart_of_all_hubs_of_the_region(pay):
    pay.place(HOME)
    deregister(pay, lose(pay))
    pay.core("r-us").state.journal("clusters").wants_all = True
    pay.world.run(1)
    for hub in ("r-us", "l-us-2", "l-us-3"):
        pay.world.crash(hub)
    restart(pay, "r-us")
    restart(pay, HOME)
    assert holders(pay) == []


def test_a_new_description_outlives_the_hub_that_took_it(pay):
    pay.place(HOME, tags={"v": "1"})
    successor = lose(pay)
    pay.place(successor, **APP, tags={"v": "2"})
    lose(pay, successor)
    restart(pay, HOME)
    assert [pay.core(hub).registrations.get("app-0").tags for hub in holders(pay)] == [{"v": "2"}]


def test_a_guest_on_the_disk_of_a_dead_successor_is_not_revived(pay):
    pay.place(HOME)
    successor = lose(pay)
    lose(pay, successor)
    restart(pay, HOME)
    deregister(pay, HOME)
    restart(pay, successor)
    assert holders(pay) == []


def test_a_tombstone_spares_a_later_registration_also_after_a_restart(pay):
    pay.place(HOME)
    deregister(pay, lose(pay))
    restart(pay, HOME, 3)
    pay.place(HOME, **APP)
    lose(pay)
    restart(pay, HOME)
    assert holders(pay) == [HOME]


def test_a_journal_without_versions_opens():
    clusters = Registered().registrations
    clusters.restore(msgpack.encode([[Cluster(id="old", services=("pay",))], []]))
    assert clusters.versions == {"old": 0}


@pytest.mark.parametrize("hub", ["l-us-2", "r-us"])
def test_an_application_that_registers_at_another_hub_of_the_region_moves(pay, hub):
    pay.place(HOME)
    for at in (hub, HOME, hub):
        pay.place(at, **APP)
        assert holders(pay) == [at]
    deregister(pay, hub)
    assert holders(pay) == []


def test_another_application_with_the_id_is_refused_in_the_region_only(pay):
    pay.place(HOME)
    other = Cluster(id="app-0", services=("pay",), endpoints=("http://other",))
    with pytest.raises(ConflictError, match="is taken by endpoints http://app-0, got it from endpoints http://other"):
        pay.core("l-us-2").registrations.register(other)
    pay.place("l-eu-1", id="app-0", endpoints=other.endpoints)
    pay.place("l-ap-1", **APP)
    assert holders(pay) == [HOME, "l-eu-1", "l-ap-1"]


def test_a_loopback_address_on_another_machine_is_another_application(pay):
    pay.place(HOME, endpoints=("http://127.0.0.1:9000/",))
    with pytest.raises(ConflictError, match="on another machine"):
        pay.core("l-us-2").registrations.register(pay.core(HOME).registrations.get("app-0"))


def test_of_two_registrations_on_both_sides_of_a_partition_the_later_stays(pay):
    pay.world.network.partition(["l-us-2"])
    pay.place(HOME)
    pay.place("l-us-2", **APP)
    pay.world.network.heal()
    pay.world.run(10)
    assert holders(pay) == ["l-us-2"]


def test_a_time_to_live_begins_anew_after_a_stall(pay):
    pay.place("l-eu-1", endpoints=("http://127.0.0.1:9000/",), ttl=6.0)
    pay.world.pause("l-eu-1")
    pay.world.run(9)
    pay.world.resume("l-eu-1")
    pay.world.run(5)
    assert holders(pay) == ["l-eu-1"]
    pay.world.run(2)
    assert holders(pay) == []


@pytest.mark.parametrize("is_deregistered", [False, True])
def test_a_status_that_only_reached_the_successor_goes_home_and_revives_nothing(pay, is_deregistered):
    pay.place(HOME)
    pay.world.network.partition([HOME])
    pay.world.run_until(lambda: len(holders(pay)) == 2, 10)
    pay.world.command(holders(pay)[1], lambda core: core.registrations.heartbeat("app-0", status="unhealthy"))
    if is_deregistered:
        deregister(pay, HOME)
    pay.world.network.heal()
    pay.world.run(10)
    found = {hub: pay.core(hub).registrations.get("app-0").status for hub in holders(pay)}
    assert found == ({} if is_deregistered else {HOME: "unhealthy"})


@pytest.mark.parametrize("after_s", [0.0001, 2])
def test_what_is_deregistered_at_a_draining_hub_is_gone_also_on_its_way(pay, after_s):
    pay.place(HOME)
    pay.world.command(HOME, lambda core: (core.state.set_phase("draining"), core.state.announce()))
    pay.world.run(after_s)
    deregister(pay, HOME)
    assert holders(pay) == []


def test_a_hub_that_was_cut_off_does_not_bring_back_what_was_deregistered_at_home(pay):
    pay.place(HOME, ttl=30.0, check="tcp://app:80", check_interval=1.0)
    pay.world.network.partition(["l-us-2"])
    pay.world.run(15)
    assert holders(pay) == [HOME, "l-us-2"]
    deregister(pay, HOME)
    pay.world.run(25)
    pay.world.network.heal()
    pay.world.run(60)
    assert holders(pay) == []
    assert not pay.core(HOME).registrations.tombstones


def test_a_tombstone_stays_until_each_live_hub_has_acknowledged_it(pay):
    pay.place(HOME)
    pay.world.run(12)
    pay.world.network.closed.add(Closed("stream", plane="gossip"))
    pay.world.command("l-us-2", lambda core: core.registrations.register(pay.core(HOME).registrations.get("app-0")))
    deregister(pay, "l-us-2")
    pay.world.run(35)
    assert holders(pay) == [HOME]
    pay.world.network.closed.clear()
    pay.world.run(40)
    assert holders(pay) == []
    assert not pay.core("l-us-2").registrations.tombstones


@pytest.mark.parametrize("absent", ["l-us-2", "l-us-3"])
def test_a_hub_that_missed_a_deregistration_learns_of_it_after_the_home_hub_has_died(pay, absent):
    pay.place(HOME)
    pay.world.run(12)
    pay.world.pause(absent)
    pay.world.network.partition([absent])
    pay.world.run(10)
    deregister(pay, HOME)
    pay.world.run(30)
    pay.world.crash(HOME)
    pay.world.network.heal()
    pay.world.resume(absent)
    pay.world.run(40)
    assert holders(pay) == []
    restart(pay, HOME, 60)
    assert not any(node.core.registrations.tombstones for node in pay.world.nodes.values())


def test_a_guest_in_another_region_goes_home(pay):
    def change(hub, how):
        node = pay.world.nodes[hub]
        pay.world._do(node, getattr(node.core, how)(pay.world._now(node)))
        pay.world.run(20)

    pay.place(HOME)
    change("r-us", "drain")
    for hub in ("l-us-2", "l-us-3"):
        change(hub, "drain")
    pay.world.crash(HOME)
    pay.world.run(15)
    assert [pay.core(hub).state.settings.region for hub in holders(pay)] in (["eu"], ["ap"])
    change("r-us", "resume")
    restart(pay, HOME, 60)
    assert holders(pay) == [HOME]


def test_a_program_cannot_say_that_its_cluster_is_a_guest(pay):
    pay.place(HOME, home="l-us-2")
    assert (pay.core(HOME).registrations.get("app-0").home, pay.core(HOME).registrations.guests) == ("", set())


def test_a_hub_that_has_failed_over_to_another_region_keeps_its_tombstones(pay):
    pay.place(HOME)
    pay.world.crash("r-us")
    pay.world.run(30)
    assert pay.core(HOME).state.parent in ("r-eu", "r-ap")
    pay.world.command(HOME, lambda core: core.registrations.deregister("app-0"))
    pay.world.run(25)
    assert "app-0" in pay.core(HOME).registrations.tombstones, "r-us may return with an earlier registration"
