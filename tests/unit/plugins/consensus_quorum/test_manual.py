"""What operators said holds also if the voters change."""

from collections import Counter
from functools import partial
from typing import Any

import pytest

from mpreg_consensus_quorum.messages import Commit, Vote
from mpreg_consensus_quorum.options import QuorumOptions
from mpreg_core import Decided

MANUAL = QuorumOptions(voting="manual")


@pytest.mark.slow
@pytest.mark.parametrize("dead", [(), ("n2",)], ids=["all there", "one dead"])
@pytest.mark.parametrize("leavers", [(), ("n1",), ("n1", "n2")], ids=str)
def test_a_rejected_proposal_is_never_committed_by_the_next_voters(make_pool: Any, leavers: Any, dead: Any) -> None:
    for seed in range(5):
        pool = make_pool(5, voters=3, options=MANUAL, seed=seed)
        pool.run(0.5)
        refused = pool.propose("n0", timeout=3600)
        pool.run(0.1)
        for voter in ("n1", "n2"):
            pool.vote(voter, refused, False)
        assert pool.run(1, lambda pool=pool, refused=refused: pool.status(refused, "n0") == ["rejected"])
        for node in {*dead} - {*leavers}:
            pool.crash(node)
        staying = [node for node in pool.nodes if node not in leavers]
        pool.set_voters(staying, 2)
        for node in leavers:
            pool.step(pool.nodes[node], lambda m, pool=pool: m.on_leave(pool.now_ns))
        pool.run(75)
        assert list(pool.nodes["n0"].machine.voters()) == staying
        good = pool.propose("n3", timeout=60)
        pool.run(2)
        for node in staying:
            pool.vote(node, good, True)
        pool.run(10)
        assert pool.status(refused, "n0") == ["rejected"]
        assert pool.status(good, "n3") == ["committed"]
        pool.check()


def test_a_proposal_waits_for_its_operators_also_if_the_voters_change(make_pool: Any) -> None:
    pool = make_pool(5, voters=3, options=MANUAL)
    pool.run(0.5)
    name = pool.propose("n0", timeout=3600)
    pool.run(0.1)
    pool.set_voters(pool.nodes, 2)
    pool.run(100)
    assert len(pool.nodes["n0"].machine.voters()) == 5
    assert pool.status(name, "n0") == []
    for node in ("n3", "n4"):
        pool.vote(node, name, True)
    pool.run(5)
    assert len(pool.committed_at(name)) == 5
    pool.check()


@pytest.mark.slow
def test_whatever_fails_and_whoever_votes_a_rejected_proposal_is_not_committed(make_pool: Any) -> None:
    """Voters come, go and crash, and operators say yes or no. The pool's checker knows what was rejected."""
    ends = Counter[str]()
    for seed in range(12):
        pool = make_pool(6, voters=3, options=MANUAL, seed=seed, delay=(0.001, 0.05), disk=(0.001, 0.02))
        rng, names = pool.rng, sorted(pool.nodes)

        def change(pool: Any = pool, rng: Any = rng, names: Any = names) -> None:
            pool.set_voters(rng.sample(names, rng.randint(3, 6)), rng.getrandbits(30))

        def crash(pool: Any = pool, rng: Any = rng, names: Any = names) -> None:
            name = rng.choice(names)
            if pool.nodes[name].running:
                pool.crash(name)
                pool.after((0.05, 2), partial(pool.start, name))

        def propose(pool: Any = pool, rng: Any = rng, names: Any = names) -> None:
            name = rng.choice(names)
            if pool.nodes[name].running:
                proposal, yes = pool.propose(name, rng.choice("ab"), timeout=20), rng.random()
                for voter in names:
                    pool.after((0, 3), partial(pool.vote, voter, proposal, rng.random() < yes))

        for act, count in ((change, 6), (crash, 6), (propose, 12)):
            for _ in range(count):
                pool.after((0.2, 9), act)
        pool.run(60)
        pool.check()
        ends.update(event.status for _, _, event in pool.events if isinstance(event, Decided))
    assert min(ends["rejected"], ends["committed"]) > 20, ends


@pytest.mark.slow
def test_a_voter_that_starts_late_does_not_hide_what_the_new_voters_chose(make_pool: Any) -> None:
    pool = make_pool(4, voters=3, options=MANUAL)
    pool.run(0.5)
    chosen = pool.propose("n0", timeout=3600)  # of the old voters, only n0 accepts it
    pool.run(0.1)
    pool.set_voters(["n0", "n1", "n3"], 2)
    assert pool.run(100, lambda: "n3" in pool.nodes["n0"].machine.voters())
    pool.partition(["n0", "n1", "n2"], ["n3"])
    pool.run(1)
    pool.lost = (Vote,)
    pool.vote("n1", chosen, True)
    pool.partition()
    assert pool.run(60, lambda: pool.nodes["n3"].machine.snapshot().active == 3)
    pool.lost = (Commit,)
    assert pool.run(60, lambda: pool.committed_at(chosen) == ["n0"])
    pool.crash("n0")
    pool.run(0.1)
    pool.lost = ()
    later = pool.propose("n3", timeout=60)
    for voter in ("n1", "n3"):
        pool.vote(voter, later, True)
        pool.vote(voter, chosen, True)
    assert pool.run(60, lambda: "n3" in pool.committed_at(later))
    pool.check()
    assert pool.checker.chosen == {("k", 1): chosen, ("k", 2): later}
