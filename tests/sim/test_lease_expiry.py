"""The end of leases: when many end together, when the engine is full, and when voters restart or are replaced."""

import pytest

from mpreg_client.wire.payload import decode_payload, encode_payload
from mpreg_core.units import NS_PER_S
from mpreg_node.features.state.decisions import DecisionMade

pytestmark = pytest.mark.usefixtures("replays")
engines = pytest.mark.parametrize("engine", ["default", "raft"])

CHECKPOINT_S = 5


def formed(fleet, engine, others=("r1", "r2")):
    fed = fleet(1, engine, delay_s=0.02, jitter_s=0.0)
    fed.add("g", "global", "us", None)
    for name in others:
        fed.add(name, "regional", name, "g")
    fed.world.run_until(fed.complete, 30)
    fed.world.run(15)
    return fed


def core(fed, node="g"):
    return fed.world.nodes[node].core


def write(fed, key, ttl=None):
    def propose(core, answer):
        lease = core.leases.lease(ttl, ephemeral=False)
        core.decisions.propose(answer, "federation", key, 1, 5 * NS_PER_S, lease=lease)

    return fed.world.ask("g", propose)


def outcome(fed, token):
    results = fed.world.nodes["g"].results
    while token not in results:
        fed.world.run(0.01)
    return results.pop(token)


def renew(fed, entry):
    def act(core, answer):
        core.plugin_features["locks"].leases.renew(answer, "federation", entry.key, entry.index)

    return outcome(fed, fed.world.ask("g", act))


def is_applied(made):
    return isinstance(made, DecisionMade) and made.applied


def serve_ages(sim):
    def answer(invoke):
        return "", encode_payload(sim.core.plugin_features["locks"].leases.ages.answer(decode_payload(invoke.payload)))

    sim.handlers["mpreg.locks.ages"] = answer


def ends_at_s(fed, key, node):
    fed.world.run_until(lambda: not core(fed, node).replication.list(key, None), 300)
    return fed.world.now_ns / NS_PER_S


@pytest.mark.slow
@engines
def test_keys_that_expire_together_leave_room_for_renewals_and_writes(fleet, engine):
    fed = formed(fleet, engine)
    end_s = fed.world.now_ns / NS_PER_S + 10
    for batch in range(24):
        tokens = [write(fed, f"seen/{batch}/{n}", end_s - fed.world.now_ns / NS_PER_S) for n in range(50)]
        assert all(is_applied(outcome(fed, token)) for token in tokens)
    leader = outcome(fed, write(fed, "leader", 60)).entry
    while next(core(fed).replication.entries("seen/", None), None):
        assert is_applied(outcome(fed, write(fed, "other")))
        assert is_applied(renew(fed, leader))
    assert end_s <= fed.world.now_ns / NS_PER_S < end_s + 5
    fed.world.run(2)
    assert len(core(fed).plugin_features["locks"].leases.ages.begun) == 1


@pytest.mark.slow
@engines
def test_a_renewal_gets_the_next_room_of_a_full_engine(fleet, engine):
    fed = formed(fleet, engine)
    leader = outcome(fed, write(fed, "leader", 5)).entry
    for number in range(100 if engine == "default" else 1_000):
        write(fed, f"bulk/{number}")
    begun_ns = fed.world.now_ns
    assert is_applied(renew(fed, leader))
    assert fed.world.now_ns - begun_ns < NS_PER_S // 2


@pytest.mark.slow
def test_eventual_keys_that_expire_together_are_removed_in_several_steps(fleet):
    fed = formed(fleet, "default", ())

    def put(core):
        for number in range(750):
            core.replication.put(f"k{number}", 1, "federation", None, None, core.leases.lease(2, ephemeral=False))

    fed.world.command("g", put)
    left = {750}
    while 0 not in left:
        fed.world.run(0.002)
        left.add(len(core(fed).replication.store.leased))
    assert len(left) > 3


@pytest.mark.slow_except_first
@pytest.mark.parametrize("others", [(), ("r1", "r2")], ids=["one hub", "three hubs"])
@engines
def test_a_ttl_goes_on_after_restarts_of_all_voters(fleet, engine, others):
    fed = formed(fleet, engine, others)
    end_s = fed.world.now_ns / NS_PER_S + 100
    assert is_applied(outcome(fed, write(fed, "k", 100)))
    for _ in range(2):
        fed.world.run(39)
        for hub in ("g", *others):
            fed.world.jump(hub, 3600)
            fed.world.crash(hub)
        for hub in ("g", *others):
            fed.world.start(hub)
    fed.world.run(10)
    assert end_s <= ends_at_s(fed, "k", "g") < end_s + 2 * CHECKPOINT_S + 3


@pytest.mark.slow
@engines
def test_a_renewal_before_a_restart_begins_the_ttl_again(fleet, engine):
    fed = formed(fleet, engine, ())
    entry = outcome(fed, write(fed, "k", 30)).entry
    fed.world.run(25)
    end_s = fed.world.now_ns / NS_PER_S + 30
    assert is_applied(renew(fed, entry))
    fed.world.crash("g")
    fed.world.start("g")
    fed.world.run(10)
    assert end_s <= ends_at_s(fed, "k", "g") < end_s + CHECKPOINT_S


@pytest.mark.slow
@engines
def test_a_ttl_goes_on_if_each_voter_in_turn_loses_its_disk(fleet, engine):
    fed = formed(fleet, engine)
    for sim in fed.world.nodes.values():
        serve_ages(sim)
    end_s = fed.world.now_ns / NS_PER_S + 300
    assert is_applied(outcome(fed, write(fed, "k", 300)))
    for hub in ("r1", "r2", "g"):
        fed.world.run(10)
        fed.world.crash(hub)
        fed.world.replace(hub)
        fed.world.run(80)
    assert end_s <= ends_at_s(fed, "k", "r1") < end_s + 3
