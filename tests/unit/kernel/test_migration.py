"""A pool runs two strategies of a family side by side, and changes from one to the other."""

from dataclasses import replace

import pytest

from mpreg_core.contracts.effects import Emit
from mpreg_core.contracts.events import Verdict
from mpreg_node.kernel.migration import StrategyMigration

POOL = "local:l-us-1"
FAMILIES = ("failure_detector", "gossip", "routing")


@pytest.fixture
def fed(federation):
    fed = federation()
    fed.grow(regions=("us",), hubs=1, clusters=2)
    fed.world.run(5)
    return fed


def pools(fed):
    for name, node in fed.world.nodes.items():
        if POOL in node.core.state.stacks:
            yield name, node.core, node.core.state.stacks[POOL]


def step(fed, act):
    """Have each member do a step of a swap, one after the other."""
    for name, core, stack in list(pools(fed)):
        fed.world.command(name, lambda _, core=core, stack=stack: act(StrategyMigration(core.state, core.pools), stack))
        fed.world.run(0.5)


def other(stack, family):
    """The same machine, which speaks another protocol."""
    return replace(stack.leading(family).part, strategy="other", protocol="other")


@pytest.mark.slow
@pytest.mark.parametrize("family", FAMILIES)
def test_one_leads_and_both_are_told_of_members(fed, family):
    muted = []
    step(fed, lambda beside, stack: beside.begin(stack, other(stack, family), muted.append))
    fed.add("late", "cluster", "us", "l-us-1")  # it speaks the old protocol alone, and all understand it
    fed.world.run(10)
    assert fed.complete()
    for _, core, stack in pools(fed):
        assert stack.refused == {}
        if core.state.id != "late":
            assert [hosted.part.strategy for hosted in stack.hosted[4:]] == ["other"]
            assert len(stack.hosted) == 5
    del fed.world.nodes["late"]


@pytest.mark.slow
def test_the_word_of_a_detector_that_does_not_lead_goes_nowhere(fed):
    muted = []
    step(fed, lambda beside, stack: beside.begin(stack, other(stack, "failure_detector"), muted.append))
    core = fed.world.nodes["l-us-1"].core
    stack = core.state.stacks[POOL]
    verdict = Verdict("c-us-1-1", "failed", stack.table.member("c-us-1-1").incarnation, "lie")
    new = stack.detector.beside
    fed.world.command("l-us-1", lambda _: new.apply([Emit(verdict)]))
    assert (muted[-1:], fed.status("l-us-1", POOL, "c-us-1-1")) == ([verdict], "alive")
    fed.world.command("l-us-1", lambda _: StrategyMigration(core.state, core.pools).lead(stack, "failure_detector"))
    assert stack.detector is new
    fed.world.command("l-us-1", lambda _: new.apply([Emit(verdict)]))
    assert fed.status("l-us-1", POOL, "c-us-1-1") == "failed"


@pytest.mark.slow
def test_datagrams_of_both_get_through_a_crowd(fed):
    step(fed, lambda beside, stack: beside.begin(stack, other(stack, "failure_detector"), lambda event: None))
    core = fed.world.nodes["l-us-1"].core
    both = core.state.stacks[POOL].by_plane["membership"]
    assert len(both) == 2
    crowd = [(hosted.sealer.frame(b"1"), "x") for hosted in both] * 50
    assert core.sealing.screen(core.state.now_ns, "membership", crowd) == crowd


@pytest.mark.slow
@pytest.mark.parametrize("family", FAMILIES)
def test_the_new_one_leads_and_the_old_one_ends(fed, family):
    before = {name: {*core.pools.channels} for name, core, _ in pools(fed)}
    step(fed, lambda beside, stack: beside.begin(stack, other(stack, family), lambda event: None))
    step(fed, lambda beside, stack: beside.lead(stack, family))
    step(fed, lambda beside, stack: beside.end(stack, family))
    fed.world.run(10)
    assert fed.complete()
    for name, core, stack in pools(fed):
        assert (len(stack.hosted), stack.refused) == (4, {})
        assert stack.leading(family).part.strategy == "other"
        assert len(before[name] ^ {*core.pools.channels}) == 2, "one channel for another"
        speaks = {each.family: each.strategy for each in core.state.own_record("local").speaks}
        assert speaks[family] == "other"
        assert stack.table.member("l-us-1").speaks == core.state.own_record("local").speaks


def test_a_member_that_still_speaks_the_old_protocol_alone_is_refused_until_it_follows(fed):
    names = [name for name, _, _ in pools(fed)]
    for name in names:
        core = fed.world.nodes[name].core
        stack = core.state.stacks[POOL]
        beside = StrategyMigration(core.state, core.pools)
        part = other(stack, "gossip")
        fed.world.command(name, lambda _, beside=beside, stack=stack, part=part: beside.begin(stack, part, print))
        if name != names[-1]:
            fed.world.command(name, lambda _, beside=beside, stack=stack: beside.lead(stack, "gossip"))
    fed.world.run(2)
    assert {len(stack.refused) for _, _, stack in pools(fed)} == {0}
    last = fed.world.nodes[names[-1]].core
    fed.world.command(
        names[-1], lambda _: StrategyMigration(last.state, last.pools).end(last.state.stacks[POOL], "gossip")
    )
    step(fed, lambda beside, stack: stack.gossip.beside and beside.end(stack, "gossip"))
    fed.world.run(2)
    assert {node for _, _, stack in pools(fed) for node, _ in stack.refused} == {names[-1]}
