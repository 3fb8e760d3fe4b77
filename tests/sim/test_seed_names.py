"""Seeds whose name has several addresses or comes late, and hubs that wait for each other: `bootstrap_expect`."""

import pytest
from diagnosis import health_of

from mpreg_core.contracts.members import Address
from mpreg_node.features.operations.advice import advise
from mpreg_node.features.operations.failed_checks import Evidence, Undecided, findings_of
from mpreg_testkit.sim.world import PORTS

HUBS = ("g1", "g2", "g3")
SEEDS = (Address("hubs", membership=PORTS["membership"]),)


def started(made, hubs=HUBS, **settings):
    for hub in hubs:
        made.add(hub, "global", "us", None, seeds=SEEDS, **settings)
    return made


def pool_at(fed, node):
    return {member.id for member in fed.world.nodes[node].core.state.stacks["global"].table.present()}


def commits(fed, node):
    made = fed.propose(node, "lock", node, timeout_s=3)
    return getattr(made, "applied", False)


@pytest.mark.slow
def test_hubs_meet_at_all_addresses_of_one_name(fleet):
    fed = fleet()
    fed.world.network.names["hubs"] = HUBS
    started(fed).world.run(2)
    assert [pool_at(fed, hub) for hub in HUBS] == [{*HUBS}] * 3
    assert not any(fed.world.nodes[hub].core.joining.alone() for hub in HUBS)


def test_a_hub_says_that_it_is_alone_until_the_name_resolves(fleet):
    fed = fleet()
    fed.world.network.names["hubs"] = ()
    started(fed).world.run(20)
    said = fed.world.nodes["g1"].core.joining.alone()
    assert said.startswith("this hub has seeds, and is alone in the global pool")
    assert "name not known" in said
    fed.world.network.names["hubs"] = HUBS
    fed.world.run(8)
    assert [pool_at(fed, hub) for hub in HUBS] == [{*HUBS}] * 3
    assert fed.world.nodes["g1"].core.joining.alone() == ""


@pytest.mark.slow
def test_two_halves_meet_when_the_name_gets_the_addresses_of_both(fleet):
    fed, names = fleet(), {"hubs": ("g1", "g2"), "others": ("g3", "g4")}
    fed.world.network.names |= names
    started(fed, names["hubs"])
    for hub in names["others"]:
        fed.add(hub, "global", "us", None, seeds=(Address("others", membership=PORTS["membership"]),))
    fed.world.run(10)
    assert pool_at(fed, "g1") == {"g1", "g2"}
    fed.world.network.names["hubs"] += names["others"]
    fed.world.run(40)
    assert pool_at(fed, "g1") == pool_at(fed, "g4") == {"g1", "g2", "g3", "g4"}


@pytest.mark.slow
def test_the_last_addresses_serve_while_the_name_server_is_down(fleet):
    fed = fleet()
    fed.world.network.names["hubs"] = HUBS
    started(fed, ["g1"]).world.run(5)
    fed.world.network.names["hubs"] = ()
    fed.world.run(10)
    fed.add("g2", "global", "us", None)
    fed.world.run(8)
    assert pool_at(fed, "g1") == {"g1", "g2"}


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["default", "raft"])
def test_nothing_is_decided_until_the_expected_hubs_have_met(fleet, engine):
    fed = fleet(combination=engine)
    fed.world.network.names["hubs"] = HUBS
    started(fed, HUBS[:2], bootstrap_expect=3)
    for region in ("eu", "ap"):  # their names come first, so they would found the engine
        fed.add(region, "regional", region, "g1")
    fed.world.run(30)
    assert not commits(fed, "g1")
    assert not commits(fed, "g2")
    assert "found 2 of the 3 global hubs" in fed.world.nodes["g1"].core.state.stacks["global"].undecided()
    assert "waits for other hubs" in fed.world.nodes["eu"].core.state.stacks["global"].undecided()
    started(fed, HUBS[2:], bootstrap_expect=3).world.run(20)
    assert all(commits(fed, hub) for hub in HUBS)
    assert pool_at(fed, "g1") == {*HUBS, "eu", "ap"}


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["default", "raft"])
def test_a_majority_that_restarts_with_its_disks_does_not_wait_for_the_rest(fleet, engine):
    fed = fleet(combination=engine)
    fed.world.network.names["hubs"] = HUBS
    started(fed, bootstrap_expect=3).world.run(15)
    for hub in HUBS:
        fed.world.crash(hub)
    for hub in HUBS[:2]:
        fed.world.start(hub)
    fed.world.run(15)
    assert commits(fed, "g1")
    assert not any(fed.world.nodes[hub].core.state.stacks["global"].awaited() for hub in HUBS[:2])


@pytest.mark.slow
@pytest.mark.parametrize(("host", "within_s"), [("behind-nat", 10), ("127.0.0.1", 5)])
def test_a_node_whose_address_the_hub_cannot_use_names_the_key(fleet, host, within_s):
    fed = fleet()
    fed.add("g", "global", "us", None)
    fed.add("r", "regional", "us", "g")
    fed.world.crash("r")
    fed.world.replace("r", host)
    fed.world.network.moved = {host: ""}  # only answers on its own connections reach it
    fed.world.run_until(lambda: fed.world.nodes["r"].core.uplink.lost_ns is not None, 10)
    fed.world.run(within_s)
    refusal = fed.world.nodes["r"].core.joining.refusal
    assert f"g answers, but does not reach this node at {host}:2" in refusal
    assert "network.advertise_host" in refusal


def test_the_advice_for_hubs_that_wait_for_others_is_to_start_those(fleet):
    fed = fleet()
    fed.world.network.names["hubs"] = HUBS
    started(fed, HUBS[:2], bootstrap_expect=3).world.run(5)
    why = fed.world.nodes["g1"].core.state.stacks["global"].undecided()
    (found,) = findings_of(
        health_of(fed.world, "g1"), "g1", 0, Evidence({"global": Undecided(why, True, awaits_hubs=True)})
    )
    assert advise(found).do.startswith("Start the other global hubs")
