"""A move to etcd is paced by the keys that have arrived there."""

from random import Random

from etcd_members import record

from mpreg_consensus_etcd.takeover import STAGGER_NS, Takeover
from mpreg_core import Address, Closed, ConsensusContext, Member
from mpreg_core.toolbox import committed


def takeover_at(name):
    me = Member(id=name, incarnation=1, status="alive", tier="global", region="eu", address=Address("h"), started_ms=1)
    decided = [committed(record(f"k{number}", bytes(40_000)).proposal, 1) for number in range(20)]
    closed = Closed(1, ("a", "b"), False, ())
    return Takeover(ConsensusContext(me, "global", "global", Random(1), 0, (), bytes, closed, decided))


def written(takeover, now_ns):
    return [each.question.record.proposal.key for each in takeover.advance(now_ns)]


def test_further_keys_are_written_as_earlier_ones_arrive():
    takeover = takeover_at("a")
    assert (written(takeover, 0), written(takeover, 1)) == (["k0", "k1"], [])
    takeover.learn(2, "k0")
    assert written(takeover, 2) == ["k2", "k3"]
    assert written(takeover, 2 + STAGGER_NS) == ["k1", "k2", "k3"], "they may have failed"


def test_the_second_voter_waits_while_the_first_one_makes_progress():
    takeover = takeover_at("b")
    takeover.learn(STAGGER_NS, "k0")
    assert (written(takeover, STAGGER_NS), written(takeover, 2 * STAGGER_NS)) == ([], ["k1", "k2"])
