"""Takeovers after random faults, and the rules that only matter when two things go wrong."""

import dataclasses
from contextlib import suppress
from random import Random

import pytest
from msgspec import msgpack
from services import Services

from mpreg_core.api.clusters import Cluster
from mpreg_core.errors import ConflictError
from mpreg_node.features.shared import tables

pytestmark = pytest.mark.slow

HOME = "l-us-1"
SIBLINGS = ("l-us-2", "l-us-3")


@pytest.fixture
def pay(federation):
    return Services(federation)


def holders(pay, name="app-0"):
    return [node.id for node in pay.world.nodes.values() if node.alive and name in node.core.registrations.held_keys()]


@pytest.mark.parametrize("seed", range(2))
def test_after_random_crashes_and_partitions_each_registration_is_at_home_and_known_everywhere(federation, seed):
    pay, rng, hubs = Services(federation, seed), Random(seed), (HOME, *SIBLINGS, "l-eu-1")
    world = pay.world
    pay.place(*hubs)
    for _ in range(10):
        hub, fault = rng.choice(hubs), rng.choice(("crash", "partition", "heal", "register"))
        if not world.nodes[hub].alive:
            world.start(hub)
        elif fault == "crash":
            world.crash(hub)
        elif fault == "partition":
            world.network.partition([hub])
        elif fault == "heal":
            world.network.heal()
        else:
            pay.place(hub)
        world.run(rng.choice((0.3, 1, 3, 6)))
    world.network.heal()
    for hub in hubs:
        if not world.nodes[hub].alive:
            world.start(hub)
    world.run(40)
    assert {name: holders(pay, name) for name in pay.at} == {name: [hub] for name, hub in pay.at.items()}
    for hub in ("g", "r-us", "r-eu", "r-ap"):
        assert sum(group.healthy for group in pay.core(hub).directory.groups("pay")) == len(pay.at)
    pay.stream("l-ap-1", 0.2)
    assert pay.outcomes == {"ok": 20}


def test_of_two_successors_that_were_cut_off_from_each_other_one_gives_way(pay):
    pay.place(HOME)
    pay.world.network.partition(["l-us-2"])
    pay.world.crash(HOME)
    pay.world.run(15)
    assert holders(pay) == list(SIBLINGS)
    pay.world.network.heal()
    pay.world.run(20)
    assert len(holders(pay)) == 1


def test_a_hub_that_drains_is_no_successor(pay):
    pay.place(HOME)
    pay.world.command("l-us-2", lambda core: (core.state.set_phase("draining"), core.state.announce()))
    pay.world.run(1)
    core = pay.core(HOME)
    assert core.takeover.successors(core.registrations.get("app-0"), core.state.member(HOME)) == ["l-us-3", "r-us"]


@pytest.mark.parametrize("has_tombstone", [True, False])
def test_a_late_handoff_does_not_undo_a_deregistration(pay, has_tombstone):
    if not has_tombstone:
        pay.world.network.partition(["l-us-2"])
    pay.world.command(HOME, lambda core: core.registrations.register(Cluster(id="late", services=("pay",))))
    pay.world.command(HOME, lambda core: core.registrations.deregister("late"))
    pay.world.command(HOME, lambda core: (core.state.set_phase("draining"), core.state.announce()))
    pay.world.run(0.2)
    guest = Cluster(id="late", services=("pay",), home=HOME)
    with suppress(ConflictError):
        pay.world.command("l-us-2", lambda core: core.registrations.take_in(guest))
    pay.world.network.heal()
    pay.world.run(10)
    assert holders(pay, "late") == []


def test_a_hub_without_a_replica_takes_in_what_was_registered_again(pay):
    for hub in SIBLINGS:
        pay.core(hub).registrations.copies = lambda cluster: []
    pay.world.command(HOME, lambda core: core.registrations.register(Cluster(id="app-0", services=("pay",))))
    pay.world.command(HOME, lambda core: core.registrations.deregister("app-0"))
    pay.world.run(0.2)
    pay.place(HOME)
    pay.world.command(HOME, lambda core: (core.state.set_phase("draining"), core.state.announce()))
    pay.world.run(2)
    assert len({*holders(pay)} & {*SIBLINGS}) == 1


def test_guests_do_not_take_the_room_of_a_hubs_own_registrations(pay):
    state = pay.core(HOME).state
    state.settings = dataclasses.replace(state.settings, capacity=1)
    guest = Cluster(id="guest", services=("pay",), home="gone")
    pay.world.command(HOME, lambda core: core.registrations.take_in(guest))
    pay.place(HOME)
    assert holders(pay) == holders(pay, "guest") == [HOME]


def test_a_registration_under_another_key_is_not_taken_over(pay):
    row = msgpack.encode(Cluster(id="app-0", services=("pay",)))
    pay.world.command(HOME, lambda core: core.takeover._table.put("regional", "other", row))
    pay.world.run(1)
    pay.world.crash(HOME)
    pay.world.run(10)
    assert holders(pay) == []


def test_a_hub_that_fails_again_is_missed_with_what_it_has_then(pay):
    pay.place(HOME)
    pay.world.crash(HOME)
    pay.world.run(10)
    pay.world.start(HOME)
    pay.world.run(10)
    pay.place(HOME, services=("mail",), endpoints=("http://127.0.0.1:9000/",))
    pay.world.crash(HOME)
    pay.world.run(10)
    assert [group.lost for group in pay.core("r-us").directory.groups("mail")] == [1]


def test_the_copies_of_all_hubs_together_are_bounded(pay, monkeypatch):
    pay.place(HOME)
    regional = pay.core("r-us")
    replicas = regional.takeover._table.replicas(regional.state.own_pool())
    monkeypatch.setattr(tables, "TABLES_BYTES_MAX", replicas[HOME].size + 1)
    pay.place("l-us-2")
    assert [name for replica in replicas.values() for name in replica.rows] == ["app-0"]
