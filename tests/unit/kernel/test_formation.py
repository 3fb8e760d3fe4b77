"""Nodes find each other: pools fill, parents are found, failures re-attach, restarts come back."""

from itertools import pairwise

import pytest
from fleets import formed
from msgspec.structs import replace

from mpreg_core.contracts.events import (
    JoinRefused,
    MemberChanged,
    NameConflict,
    ParentChanged,
)
from mpreg_core.names import Endpoint
from mpreg_core.units import NS_PER_S
from mpreg_node.kernel.frames import Hello
from mpreg_testkit.sim.world import address_of


def events_of(node, kind):
    return [occurrence.event for occurrence in node.events if isinstance(occurrence.event, kind)]


def status_of(fed, at, pool, node):
    return fed.world.nodes[at].core.state.stacks[pool].table.member(node).status


@pytest.mark.slow
def test_all_pools_of_three_tiers_are_complete_soon(federation):
    fed = federation()
    fed.grow()
    assert fed.world.run_until(fed.complete, 10) < 2
    pools = {name: sorted(node.core.state.stacks) for name, node in fed.world.nodes.items()}
    assert pools["g"] == ["global"]
    assert pools["r-eu"] == ["global", "regional:eu"]
    assert pools["l-us-1"] == ["local:l-us-1", "regional:us"]
    assert pools["c-us-1-1"] == ["local:l-us-1"]
    assert all(node.core.state.phase == "ready" for node in fed.world.nodes.values())


@pytest.mark.slow
def test_pools_are_complete_whatever_the_order_of_starts_and_under_loss(federation):
    for seed in range(5):
        fed = federation(seed, loss=0.1)
        fed.add("c", "cluster", "us", "l")
        fed.world.run(seed / 3)
        fed.add("l", "local", "us", "r")
        fed.add("r", "regional", "us", "g")
        fed.world.run(seed / 2)
        fed.add("g", "global", "us", None)
        assert fed.world.run_until(fed.complete, 20) < 12, f"seed {seed}"
        assert fed.world.nodes["c"].core.state.parent == "l"


@pytest.mark.slow
def test_the_same_seed_replays_the_same_frames(federation):
    digests = []
    for _ in range(2):
        fed = federation(7, loss=0.05)
        fed.grow()
        fed.world.run(5)
        fed.world.crash("l-us-1")
        fed.world.run(5)
        digests.append(fed.world.digest())
    other = federation(8, loss=0.05)
    other.grow()
    other.world.run(10)
    assert digests[0] == digests[1] != other.world.digest()


@pytest.mark.slow
def test_clusters_of_a_killed_hub_attach_to_its_sibling_and_go_home_when_it_is_back(federation):
    fed = formed(federation, settle_s=1, clusters=2)
    before = fed.world.nodes["l-us-1"].core.state.incarnation
    fed.world.crash("l-us-1")
    children = [fed.world.nodes["c-us-1-1"], fed.world.nodes["c-us-1-2"]]
    moved = fed.world.run_until(lambda: all(c.core.state.parent == "l-us-2" for c in children), 20)
    assert moved < 10
    assert status_of(fed, "r-us", "regional:us", "l-us-1") == "failed"
    assert fed.world.run_until(fed.complete, 10) < 5
    fed.world.start("l-us-1")
    assert fed.world.run_until(lambda: all(c.core.state.parent == "l-us-1" for c in children), 30) < 20
    assert fed.world.run_until(fed.complete, 10) < 5
    assert fed.world.nodes["l-us-1"].core.state.incarnation > before
    assert [event.parent for event in events_of(children[0], ParentChanged)] == ["l-us-1", None, "l-us-2", "l-us-1"]


@pytest.mark.slow
def test_local_hubs_of_a_killed_regional_hub_attach_to_another_region(federation):
    fed = formed(federation, settle_s=1)
    fed.world.crash("r-us")
    hubs = [fed.world.nodes["l-us-1"], fed.world.nodes["l-us-2"]]
    assert fed.world.run_until(lambda: all(h.core.state.parent == "r-eu" for h in hubs), 30) < 15
    reply = fed.request("c-us-1-1", "mpreg.echo", node="c-eu-1-1").reply
    assert reply.code == ""
    assert reply.where == "c-eu-1-1"


@pytest.mark.slow
def test_a_node_that_leaves_is_left_everywhere_and_not_failed(federation):
    fed = formed(federation)
    fed.world.leave("l-us-2")
    fed.world.run(1)
    assert status_of(fed, "r-us", "regional:us", "l-us-2") == "left"
    fed.world.run(10)
    assert status_of(fed, "l-us-1", "regional:us", "l-us-2") == "left"
    changes = {e.change for e in events_of(fed.world.nodes["r-us"], MemberChanged) if e.member.id == "l-us-2"}
    assert "failed" not in changes


@pytest.mark.slow
def test_a_node_that_stops_looks_for_no_other_hub(federation):
    fed = formed(federation, regions=("us",))
    leaving = fed.world.nodes["l-us-2"]
    fed.world._do(leaving, leaving.core.leave(fed.world.now_ns))
    fed.world.leave("r-us")
    fed.world.run(30)
    assert leaving.core.state.phase == "stopped"
    assert not events_of(leaving, JoinRefused)


@pytest.mark.slow
def test_a_restarted_node_is_back_with_a_higher_incarnation_though_it_lost_its_disk(federation):
    fed = formed(federation)
    fed.world.crash("c-us-1-1")
    hub = fed.world.nodes["l-us-1"]
    fed.world.run_until(lambda: status_of(fed, "l-us-1", "local:l-us-1", "c-us-1-1") == "failed", 10)
    known = hub.core.state.stacks["local:l-us-1"].table.member("c-us-1-1").incarnation
    fed.world.nodes["c-us-1-1"].disk.wipe()
    fed.world.start("c-us-1-1")
    assert fed.world.run_until(fed.complete, 10) < 5
    assert hub.core.state.stacks["local:l-us-1"].table.member("c-us-1-1").incarnation > known


@pytest.mark.slow
def test_a_healed_partition_makes_every_pool_whole_without_an_operator(federation):
    fed = formed(federation)
    eu = [name for name in fed.world.nodes if "eu" in name]
    fed.world.network.partition(eu)
    fed.world.run(6)
    assert status_of(fed, "g", "global", "r-eu") == status_of(fed, "r-eu", "global", "g") == "failed"
    fed.world.network.heal()
    assert fed.world.run_until(fed.complete, 20) < 10


def refusal(fed, node):
    fed.world.run(2)
    refused = events_of(fed.world.nodes[node], JoinRefused)
    assert refused, "the node was told why"
    return refused[0]


@pytest.mark.slow
def test_a_parent_of_the_wrong_tier_refuses_and_says_what_to_do(federation):
    fed = formed(federation)
    fed.add("c-lost", "cluster", "us", "r-us")
    refused = refusal(fed, "c-lost")
    assert refused.reason == "tier: r-us is of tier regional and has no local pool for a node of tier leaf"
    assert "one tier above" in refused.hint


@pytest.mark.slow
def test_a_full_hub_sends_the_node_to_its_sibling(federation):
    fed = formed(federation, settle_s=1, clusters=1, capacity=2)
    fed.add("c-2", "cluster", "us", "l-us-1")
    fed.world.run(1)
    fed.add("c-3", "cluster", "us", "l-us-1")
    node = fed.world.nodes["c-3"]
    assert fed.world.run_until(lambda: node.core.state.parent == "l-us-2", 10) < 5
    assert "full" in events_of(node, JoinRefused)[0].reason


def test_of_two_nodes_with_one_id_the_younger_steps_aside_when_two_halves_meet(federation):
    fed = formed(federation, regions=("us",), hubs=1, clusters=2)
    older = fed.world.nodes["c-us-1-1"]
    fed.world.network.partition(["c-us-1-1", "c-us-1-2"])
    fed.world.run(10)
    younger = fed.world.add(older.settings, fed.parts_of, host="twin")
    assert fed.world.run_until(lambda: younger.core.state.phase == "ready", 10) < 5
    fed.world.network.heal()
    hub = fed.world.nodes["l-us-1"].core.state.stacks["local:l-us-1"]

    def only_the_older():
        return younger.core.state.phase == "joining" and hub.table.member("c-us-1-1").address.host == "c-us-1-1"

    assert fed.world.run_until(only_the_older, 30) < 20
    fed.world.run(10)
    assert only_the_older()
    assert older.core.state.phase == "ready"
    assert hub.table.member("c-us-1-1").status == "alive"
    (conflict,) = [event for event in events_of(younger, NameConflict) if event.ours]
    assert (conflict.kept, conflict.refused) == ("c-us-1-1:2", "twin:2")
    assert "id_in_use: c-us-1-1 is alive at c-us-1-1:2" in younger.core.joining.refusal
    fed.world.crash("c-us-1-1")
    assert fed.world.run_until(lambda: younger.core.state.phase == "ready", 30) < 20, "the id is free again"


@pytest.mark.slow
def test_no_node_steps_aside_for_a_record_alone(federation):
    """Nobody listens at the address, or another node does."""
    fed = formed(federation, regions=("us",))
    for host in ("nobody", "l-us-2"):
        for name, pool in (("c-us-1-1", "local:l-us-1"), ("r-us", "global"), ("g", "global")):
            core = fed.world.nodes[name].core
            me = core.state.stacks[pool].table.member(name)
            older = replace(me, incarnation=me.incarnation + 5, started_ms=0, address=replace(me.address, host=host))
            stack = core.state.stacks[pool]
            fed.world.command(name, lambda core, stack=stack, older=older: stack.take(older, "gossip"))
            fed.world.run(2)
            assert core.state.incarnation > older.incarnation
        assert fed.complete()
        assert not [event for node in fed.world.nodes.values() for event in events_of(node, NameConflict)]


@pytest.mark.slow
def test_garbage_is_dropped_and_counted_and_changes_nothing(federation):
    fed = formed(federation)
    node = fed.world.nodes["l-us-1"]
    rng = fed.world.network.rng
    frames = [bytes(rng.randrange(256) for _ in range(rng.randrange(200))) for _ in range(500)]
    frames += [b"\x94\x01\x00\xa1x" + b"\x91" * 5000, b"", b"\x94\x02\x00\xa1x\xc0", b"\x94\x01\xcd\xff\xff\xa1x\xc0"]
    members = len(node.core.state.stacks["regional:us"].table)
    node.core.state.counters.clear()
    for frame in frames:
        fed.world._do(node, node.core.on_frames(fed.world.now_ns, "gossip", Endpoint("x", 1), [frame]))
    dropped = {key[1]: n for key, n in node.core.state.counters.items() if key[0] == "mpreg_frames_dropped_total"}
    assert sum(dropped.values()) == len(frames)
    reasons = {dict(labels)["reason"] for labels in dropped}
    assert {"bad_envelope", "wire_version", "unknown_channel"} <= reasons
    assert len(node.core.state.stacks["regional:us"].table) == members
    assert len([o for o in node.events if type(o.event).__name__ == "FrameDropped"]) <= len(reasons)


@pytest.mark.slow
def test_guests_are_not_asked_to_vote(federation):
    """They go together when their own hub comes back, and could take a majority along."""
    fed = formed(federation)
    fed.world.crash("l-us-1")
    host = fed.world.nodes["l-us-2"].core.state
    fed.world.run_until(lambda: host.stacks["local:l-us-2"].table.member("c-us-1-1") is not None, 60)
    fed.world.run(2)
    assert host.stacks["local:l-us-2"].voters.ids == ("c-us-2-1", "l-us-2")


@pytest.mark.slow
def test_a_node_that_does_not_go_home_stays_with_the_hub_that_took_it_in(federation):
    fed = federation()
    fed.add("r", "regional", "us", None)
    for hub in ("l-1", "l-2"):
        fed.add(hub, "local", "us", "r")
    fed.add("stays", "cluster", "us", "l-1", goes_home=False)
    fed.add("returns", "cluster", "us", "l-1")
    fed.world.run(5)
    fed.world.crash("l-1")
    fed.world.run(10)
    fed.world.start("l-1")
    fed.world.run(20)
    assert {name: fed.world.nodes[name].core.state.parent for name in ("stays", "returns")} == {
        "stays": "l-2",
        "returns": "l-1",
    }


@pytest.mark.slow
def test_global_hubs_that_start_apart_meet_although_most_others_stay_dead(federation, monkeypatch):
    """They ask a few of those that their pool lacks, in turn and not often."""
    fed = federation()
    hubs = [f"g{number}" for number in range(1, 7)]
    for hub in hubs:
        fed.add(hub, "global", "us", None, seeds=() if hub == "g1" else (address_of("g1"),))
    fed.add("r-us", "regional", "us", "g5")
    fed.add("r-eu", "regional", "eu", "g6")
    fed.world.run(15)
    for node in fed.ids:
        fed.world.crash(node)
    fed.world.network.partition(["g6", "r-eu"])
    for node in fed.ids[4:]:
        fed.world.start(node)
    fed.world.run(60)
    state, asked_ns = fed.world.nodes["g5"].core.state, []
    send = state.send

    def spied(to, channel, plane, message, lane="stream"):
        asked_ns.extend([state.now_ns] if to and isinstance(message, Hello) else [])
        send(to, channel, plane, message, lane)

    monkeypatch.setattr(state, "send", spied)
    fed.world.run(100)
    assert min(after - before for before, after in pairwise(asked_ns)) > 20 * NS_PER_S
    fed.world.network.heal()
    tables = [fed.world.nodes[hub].core.state.stacks["global"].table for hub in ("g5", "g6")]
    assert fed.world.run_until(lambda: all(len(table) == 4 for table in tables), 300) < 100


@pytest.mark.slow
def test_a_global_hub_still_asks_its_seed_when_only_regional_hubs_have_joined_it(federation):
    fed = federation()
    fed.add("g2", "global", "us", None, seeds=(address_of("g1"),))
    fed.add("r", "regional", "us", "g2")
    fed.world.run(20)
    fed.add("g1", "global", "us", None)
    assert fed.world.run_until(fed.complete, 60) < 40
    assert len(fed.world.nodes["g1"].core.state.stacks["global"].table) == 3
