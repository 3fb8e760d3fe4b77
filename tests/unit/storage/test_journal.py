"""What a consensus engine wrote is what the next one of the same pool reads, in one life of the node or in two."""

from dataclasses import replace

import pytest
from fleets import formed

from mpreg_core.contracts.effects import Persist
from mpreg_node.features.node_core import NodeCore
from mpreg_node.kernel.actions import WriteRecord
from mpreg_node.kernel.journal import Journal

POOL = "local:l-us-1"
AWAY = "local:l-us-2"
MEMBER = "c-us-1-1"


def engine(federation, pool=POOL):
    return federation.world.nodes[MEMBER].core.state.stacks[pool].consensus.machine


def decide(federation, key):
    federation.world.ask(MEMBER, lambda core, answer: core.decisions.propose(answer, "pool", key, 1, 5_000_000_000))
    federation.world.run(1)


def in_pool(federation, pool):
    return lambda: pool in federation.world.nodes[MEMBER].core.state.stacks


@pytest.mark.slow
def test_a_member_that_was_in_another_pool_meanwhile_finds_its_journal_again(federation):
    pools = formed(federation, regions=("us",), hubs=2)
    for number in range(3):
        decide(pools, f"k{number}")
    first = engine(pools)
    assert first.index == 3
    pools.world.crash("l-us-1")
    assert pools.world.run_until(in_pool(pools, AWAY), 60) < 60
    assert engine(pools, AWAY).index == 0
    pools.world.start("l-us-1")
    assert pools.world.run_until(in_pool(pools, POOL), 120) < 120
    assert engine(pools) is not first
    assert engine(pools).index == 3


@pytest.mark.slow
def test_who_waits_for_a_record_waits_for_all_before_it_and_no_longer():
    written, told = [], []
    journal = Journal("pool", (), written.append)
    journal.when_durable(lambda: told.append("nothing to wait for"))
    for name in ("a", "b"):
        journal.append(name.encode(), lambda name=name: told.append(name))
    journal.when_durable(lambda: told.append("both"))
    assert told == ["nothing to wait for"]
    for token, expected in ((written[0].token, ["a"]), (written[1].token, ["b", "both"]), (written[0].token, [])):
        told.clear()
        for act in journal.persisted(token):
            act()
        assert told == expected


@pytest.mark.slow
def test_an_engine_hears_of_all_records_that_a_durable_checkpoint_replaced(federation):
    pools = formed(federation, regions=("us",), hubs=1)
    core = pools.world.nodes[MEMBER].core
    stack, told = core.state.stacks[POOL], []
    stack.consensus.machine.on_persisted = lambda now_ns, token: told.append(token)
    for token in (101, 102, 103):
        stack.consensus.apply([Persist(token, b"x", checkpoint=token == 102)])
    tokens = [action.token for action in core.state.actions if isinstance(action, WriteRecord)]
    core.on_persisted(pools.world.now_ns, stack.consensus.journal.name, tokens[1])
    assert told == [101, 102]


def test_a_checkpoint_replaces_what_is_held_until_a_feature_takes_it():
    journal = Journal("pool", (b"a",), lambda record: None)
    journal.append(b"b")
    assert journal.records() == (b"a", b"b")
    journal.wants_all = True
    journal.append(b"ab", checkpoint=True)
    journal.append(b"c")
    assert not journal.wants_all
    assert journal.take() == (b"ab", b"c")
    journal.append(b"d")
    assert journal.records() == ()


@pytest.mark.slow
@pytest.mark.parametrize("durable", [True, False])
def test_a_node_without_a_disk_waits_for_none(federation, durable):
    alone = federation(make_core=lambda settings, parts_of: NodeCore(replace(settings, durable=durable), parts_of))
    alone.grow(regions=("us",), hubs=1, clusters=0)
    assert alone.world.run_until(alone.complete, 20) < 20
    core, told = alone.world.nodes["l-us-1"].core, []
    core.step(alone.world.now_ns)
    core.decisions.propose(told.append, "pool", "k", 1, 5_000_000_000)
    kinds = {type(action) for action in core.finish()}
    assert (WriteRecord in kinds, len(told)) == (durable, not durable)
