"""What members tell each other straight about the strategies of their pool."""

import pytest

from mpreg_node.builtin.swap.plugin import mpreg_features
from mpreg_node.features.swap.messages import KnownIndex
from mpreg_node.features.swap.record import Change, Pick, Strategies, read, write
from mpreg_node.kernel.actions import Transmit

POOL = "local:l-us-1"


@pytest.fixture
def fed(federation):
    fed = federation(features=mpreg_features())
    fed.grow(regions=("us",), hubs=1, clusters=2)
    fed.world.run(5)
    return fed


def answers(fed, source, known, times=1):
    """What the hub sends after it got so many questions."""
    core, sent = fed.world.nodes["l-us-1"].core, []

    def hear(core):
        for _ in range(times):
            core.plugin_features["swap"]._stragglers.on_known(source, known)
        sent.extend(action for action in core.state.actions if isinstance(action, Transmit))

    fed.world.command("l-us-1", hear)
    assert core.state.core_errors.last is None
    return sent


@pytest.mark.slow
def test_a_flood_of_questions_gets_one_answer(fed):
    assert len(answers(fed, "c-us-1-1", KnownIndex(POOL, 7), times=100)) == 1
    assert answers(fed, "c-us-1-1", KnownIndex(POOL, 7)) == []
    fed.world.run(2)
    assert len(answers(fed, "c-us-1-1", KnownIndex(POOL, 7))) == 1


@pytest.mark.slow
def test_a_member_that_knows_as_much_hears_who_answers(fed):
    """It may have missed a record of this node, whose gossip it does not understand."""
    (sent,) = answers(fed, "c-us-1-1", KnownIndex(POOL, 0))
    assert (sent.to[0].host, sent.lane) == ("c-us-1-1", "stream")


@pytest.mark.slow
def test_strangers_get_no_answer(fed):
    assert answers(fed, "nobody", KnownIndex(POOL, 7)) == []
    assert answers(fed, "c-us-1-1", KnownIndex("local:other", 7)) == []


def test_what_is_no_value_of_the_key_is_not_read():
    swap = Change("1", "gossip", Pick("plumtree", {"links": 4}), "a", 5)
    strategies = Strategies(2, {"routing": Pick("graph")}, swap, "0")
    assert read(write(strategies)) == strategies
    for value in (None, 1, {"epoch": "many"}, [], {"runs": {"gossip": 1}}):
        assert read(value) is None
