"""A change of voters that needs a lost voter stays undecided, until an operator ends it.

Of three voters, one has accepted a configuration of two, one has not, and the third is lost. The lost one may have
decided it, so Paxos allows no other value. The configuration has no quorum without the lost one, so completing it would
stop the pool. The survivors therefore keep the old voters, and go on deciding keys.
"""

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from quorum_story import member
from swarm.federation import Federation, NodeHost, formed
from swarm.plan import draw

from mpreg_consensus_quorum.messages import VOTERS_KEY, Commit, Vote
from mpreg_core import ConflictError


def has_accepted_a_change(engine: Any) -> bool:
    return engine._state.ledger.slot(VOTERS_KEY).accepted is not None


# the engine alone


def announce(pool: Any, name: str, status: str) -> None:
    for process in pool.nodes.values():
        pool.step(process, lambda engine: engine.on_members(pool.now_ns, [member(name, status)]))


def have_voters(pool: Any, *ids: str) -> bool:
    return all(process.machine.voters() == [*ids] for process in pool.nodes.values() if process.running)


@pytest.mark.parametrize("is_decided", [True, False])
def test_the_survivors_wait_for_a_voter_that_may_have_decided_the_change(make_pool: Any, is_decided: bool) -> None:
    pool = make_pool(4, voters=3)
    pool.run(1)
    pool.partition(["n0", "n1"], ["n2", "n3"])
    pool.lost = (Commit,) if is_decided else (Vote,)  # the survivors receive the same in both cases
    pool.set_voters(["n0", "n1"], 2, at=["n0", "n1"])
    assert pool.run(1, lambda: has_accepted_a_change(pool.nodes["n1"].machine))
    pool.run(0.01)
    assert (pool.nodes["n0"].machine.voters() == ["n0", "n1"]) == is_decided
    pool.crash("n0")
    announce(pool, "n0", "failed")
    pool.lost = ()
    pool.partition()

    pool.set_voters(["n1", "n2", "n3"], 3)
    pool.run(120)
    write = pool.propose("n2")
    assert pool.run(1, lambda: "n2" in pool.committed_at(write))
    assert have_voters(pool, "n0", "n1", "n2")
    assert pool.nodes["n2"].machine._state.ledger.slot(VOTERS_KEY).refusals

    pool.start("n0")
    announce(pool, "n0", "alive")
    pool.set_voters(["n1", "n2", "n3"], 3)
    assert pool.run(60, lambda: have_voters(pool, "n1", "n2", "n3"))
    pool.run(1)
    assert "n3" in pool.committed_at(write)
    pool.check()


# whole nodes


@pytest.fixture
def federation(tmp_path: Path) -> Iterator[Federation]:
    """global-1 is lost while it removes global-3, which returns. global-2 has accepted that. global-4 waits to vote."""
    plan = replace(draw(0, "quorum"), layout="hubs:3", loss=0, settings={}, has_domains=False)
    with formed(plan, tmp_path) as made:
        lost, acceptor, refuser = made.hubs
        refuser.stop()
        made.world.run(5)
        lost.process.spawn(lambda: lost.api.feature("operations").force_leave(refuser.name))
        assert made.wait(lambda: has_accepted_a_change(acceptor.stack().consensus.machine), 5, 0.0001)
        lost.kill()
        lost.wipe()
        made.world.run(20)
        refuser.start()
        made.world.run(20)
        made.hubs.append(made.node("global-4", "global", lost.region))
        made.hubs[-1].start()
        made.world.run(90)
        made.call(refuser, lambda node: node.state.put("key", 1, consistency="linearizable"))
        assert acceptor.voters() == refuser.voters() == {"global-1", "global-2", "global-3"}
        yield made


def findings_at(hub: NodeHost) -> dict[str, str]:
    return {each.kind: each.what for each in hub.look(lambda node: node.findings())}


def assert_all_vote_and_have_the_key(federation: Federation, hubs: list[NodeHost]) -> None:
    assert federation.wait(lambda: all(hub.voters() == {each.name for each in hubs} for hub in hubs), 120)
    for hub in hubs:
        assert federation.call(hub, lambda node: node.state.get("key", consistency="linearizable")).value == 1


@pytest.mark.slow
def test_doctor_names_the_lost_voter_and_force_leave_does_not_remove_it(federation: Federation) -> None:
    hub = federation.hubs[1]
    assert "global-1" in findings_at(hub)["quorum_at_risk"]
    federation.call(hub, lambda node: node.feature("operations").force_leave("global-1"))
    federation.world.run(30)
    assert "global-1" in hub.voters()
    assert "global-1" in findings_at(hub)["quorum_at_risk"]


@pytest.mark.slow
@pytest.mark.parametrize("was_forced_out", [False, True])
def test_an_empty_hub_with_the_lost_id_ends_it(federation: Federation, was_forced_out: bool) -> None:
    if was_forced_out:
        federation.call(federation.hubs[1], lambda node: node.feature("operations").force_leave("global-1"))
    federation.hubs[0].start()
    assert_all_vote_and_have_the_key(federation, federation.hubs)


@pytest.mark.slow
@pytest.mark.parametrize(("at", "other"), [(1, 2), (2, 1)], ids=["at the acceptor", "at the refuser"])
def test_recover_ends_it_only_while_the_other_survivor_is_stopped(federation: Federation, at: int, other: int) -> None:
    hubs = federation.hubs
    with pytest.raises(ConflictError, match="has a quorum"):
        federation.call(hubs[at], lambda node: node.feature("backup").recover("global"))
    hubs[other].stop()
    assert federation.wait(lambda: not hubs[other].is_alive, 60)
    federation.call(hubs[at], lambda node: node.feature("backup").recover("global"))
    hubs[other].start()
    assert_all_vote_and_have_the_key(federation, hubs[1:])
