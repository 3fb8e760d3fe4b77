"""A voter of the engine `quorum` lies about who votes. All others keep their vote, and decide without it in the end."""

import msgspec
import pytest
from certified import Certified
from liar import LIAR, POOL, VICTIMS, Liar

from mpreg_consensus_quorum.messages import (
    VOTERS_KEY,
    Accept,
    Ballot,
    ClusterId,
    Commit,
    ConfigId,
    Decision,
    Prepare,
    VoterConfig,
    VoterStatus,
)
from mpreg_core.contracts.consensus import Proposal

pytestmark = pytest.mark.slow


class Voter(Liar):
    """The liar, and what it knows of the voters."""

    def __init__(self, fed):
        super().__init__(fed)
        config = self.stack.consensus.machine._state.ledger.config
        self.stamp, self.voters = ConfigId(config.epoch, config.cluster), config.ids
        self.rounds = 0

    def vote(self, message):
        self.say(self.stack.consensus, message)

    def proposal(self, *ids, boot=0):
        voter_config = VoterConfig(ids, (boot,) * len(ids), self.voters)
        return Proposal("false", VOTERS_KEY, msgspec.msgpack.encode(voter_config), LIAR, 0, 1)

    def decide(self, proposal, instance):
        self.vote(Commit(self.stamp.cluster, Decision(instance, proposal, self.stamp.epoch, self.voters, ()), 0))


def decides(*ids, ahead=0, boot=0):
    """These vote from now on."""
    return lambda liar: liar.decide(liar.proposal(*ids, boot=boot), liar.stamp.epoch + ahead)


def has_others_vote(*ids, boot=0):
    """As the protocol has it: in two phases, and then it tells the end."""

    def lie(liar):
        liar.rounds += 100
        ballot, proposal, instance = Ballot(liar.rounds, LIAR, 1), liar.proposal(*ids, boot=boot), liar.stamp.epoch
        liar.vote(Prepare(liar.stamp, VOTERS_KEY, instance, ballot))
        liar.vote(Accept(liar.stamp, VOTERS_KEY, instance, ballot, proposal))
        liar.decide(proposal, instance)

    return lie


EVERYBODY = ("c-us-1-1", "c-us-1-2", "c-us-1-3", "l-us-1")
GHOSTS = tuple(f"ghost-{number}" for number in range(9))

LIES = {
    "it alone votes": decides(LIAR),
    "it alone votes from now on and for long": decides(LIAR, ahead=1_000),
    "nobody votes who exists": decides(*GHOSTS),
    "all are new voters": decides(*EVERYBODY, boot=1 << 50),
    "it wants to vote alone": has_others_vote(LIAR),
    "it wants ghosts to vote": has_others_vote(*EVERYBODY, *GHOSTS),
    "it wants all to have forgotten": has_others_vote(*EVERYBODY, boot=1),
    "it founded an older cluster": lambda liar: liar.vote(VoterStatus(ConfigId(1, ClusterId(1, LIAR)), 1)),
    "it decided in an older cluster": lambda liar: liar.vote(
        Commit(ClusterId(1, LIAR), Decision(1, liar.proposal(LIAR), 1, (LIAR,), ()), 0)
    ),
}


@pytest.mark.parametrize("lie", LIES)
def test_no_voter_takes_the_vote_of_another(fleet, lie):
    fed = fleet(make_core=Certified)
    fed.grow(regions=("us",), clusters=3, secured=True)
    world, honest = fed.world, sorted({*EVERYBODY} - {LIAR})

    def missing():
        """Whom the honest members do not count."""
        stacks = [world.nodes[name].core.state.stacks.get(POOL) for name in honest]
        return {name for stack in stacks for name in {*honest} - {*(stack.counted() if stack else ())}}

    assert world.run_until(lambda: not missing(), 30) < 30
    world.run(5)
    liar = Voter(fed)
    for _ in range(20):
        LIES[lie](liar)
        world.run(0.5)
    assert missing() == set()
    world.crash(LIAR)
    world.run(1)
    for victim in VICTIMS:
        assert fed.propose(victim, "k", victim).decided.status == "committed"


@pytest.mark.parametrize("lie", ["it alone votes", "it founded an older cluster"])
def test_who_joins_while_a_voter_lies_counts_those_that_vote(fleet, lie):
    fed = fleet(make_core=Certified)
    fed.grow(regions=("us",), clusters=3, secured=True)
    fed.world.run(10)
    liar = Voter(fed)
    fed.add("c-us-1-4", "cluster", "us", "l-us-1", secured=True)
    liar.others.append("c-us-1-4")
    for _ in range(200):
        LIES[lie](liar)
        fed.world.run(0.05)
    assert {*EVERYBODY} <= set(fed.world.nodes["c-us-1-4"].core.state.stacks[POOL].counted())
