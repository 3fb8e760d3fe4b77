"""The end of the engine: what is left is decided, and all members come to the same."""

import pytest

from mpreg_consensus_quorum import closure
from mpreg_consensus_quorum.messages import Commit, Vote
from mpreg_core import Closed, Decided


def close(pool, *names):
    for name in names or pool.nodes:
        pool.step(pool.nodes[name], lambda machine: machine.on_close(pool.now_ns))


def closed(pool):
    """What each member said, and the proposals that it gives to the next engine."""
    return {
        name: (event, [each.proposal for each in pool.nodes[name].machine.decided()])
        for _, name, event in pool.events
        if isinstance(event, Closed)
    }


def ended(pool, size, within=5):
    assert pool.run(within, until=lambda: len(closed(pool)) == size), closed(pool)
    pool.check()
    events, decided = zip(*closed(pool).values(), strict=True)
    assert len({(event.number, event.voters) for event in events}) == 1
    assert all(each == decided[0] for each in decided)
    return decided[0]


@pytest.mark.slow
@pytest.mark.parametrize("piece_bytes", [0, closure.PIECE_BYTES], ids=["many pieces", "one piece"])
def test_what_was_voted_for_is_decided_by_the_end(make_pool, monkeypatch, piece_bytes):
    monkeypatch.setattr(closure, "PIECE_BYTES", piece_bytes)
    pool = make_pool(5)
    pool.run(1)
    pool.lost = (Vote, Commit)
    names = [pool.propose("n4", f"k{number}") for number in range(4)]
    pool.run(0.1)
    pool.crash("n4")
    pool.lost = ()
    close(pool)
    assert ended(pool, 4) == names
    assert all(sorted(pool.committed_at(name)) == ["n0", "n1", "n2", "n3"] for name in names)


def test_a_decision_that_only_dead_members_knew_is_told(make_pool):
    pool = make_pool(5)
    pool.run(1)
    pool.lost = (Commit,)
    name = pool.propose("n4")
    assert pool.run(1, until=lambda: pool.status(name, "n4") == ["committed"])
    pool.crash("n4")
    pool.lost = ()
    close(pool)
    assert ended(pool, 4) == [name]


def test_what_nobody_voted_for_is_for_the_next_engine(make_pool):
    pool = make_pool(3)
    pool.run(1)
    close(pool)
    late = pool.propose("n1", "k")
    refused = pool.propose("n1", "k", after=0)
    ended(pool, 3)
    pool.run(30)
    views = {view.proposal.id: view.status for view in pool.nodes["n1"].machine.proposals()}
    assert (views[late], views[refused]) == ("pending", "pending")
    assert not [event for _, _, event in pool.events if isinstance(event, Decided)]


def test_a_proposal_whose_condition_no_longer_holds_is_rejected_at_the_end(make_pool):
    pool = make_pool(3)
    pool.run(1)
    first = pool.propose("n0", "k")
    assert pool.run(1, until=lambda: len(pool.committed_at(first)) == 3)
    close(pool)
    stale = pool.propose("n1", "k", after=0)
    ended(pool, 3)
    assert pool.status(stale, "n1") == ["rejected"]


def test_the_end_is_durable_before_the_next_engine_begins(make_pool):
    pool = make_pool(3)
    pool.run(1)
    close(pool)
    assert pool.run(5, until=lambda: "n1" in closed(pool))
    for name in pool.nodes:
        pool.crash(name)
    pool.events.clear()
    pool.start("n1")
    close(pool, "n1")
    ended(pool, 1)


@pytest.mark.slow
def test_a_minority_does_not_end_the_engine(make_pool):
    pool = make_pool(5)
    pool.run(1)
    close(pool, "n0", "n1")
    pool.run(30)
    assert closed(pool) == {}
    name = pool.propose("n3")
    assert pool.run(5, until=lambda: pool.status(name, "n3") == ["committed"])
    close(pool, "n2")
    pool.run(5)
    assert set(closed(pool)) == {"n0", "n1", "n2"}
    close(pool)  # the others are late, and it comes again at the first three
    assert ended(pool, 5) == [name]


def test_a_member_that_restarts_ends_again(make_pool):
    pool = make_pool(3)
    pool.run(1)
    pool.propose("n0")
    pool.run(1)
    close(pool)
    ended(pool, 3)
    pool.crash("n1")
    pool.events.clear()
    pool.start("n1")
    close(pool, "n1")
    ended(pool, 1)
    assert not closed(pool)["n1"][0].forgot


def test_a_rejected_proposal_leaves_its_key_as_it_was(make_pool):
    pool = make_pool(3, validate=lambda proposal: proposal.value != b"bad")
    pool.run(1)
    good, bad = pool.propose("n0"), pool.propose("n0", value=b"bad")
    assert pool.run(5, until=lambda: pool.status(bad, "n0") == ["rejected"])
    close(pool)
    assert ended(pool, 3) == [good]
