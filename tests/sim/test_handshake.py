"""Nodes from before 0.5.0 are refused at the handshake, whichever side they are on."""

import pytest
from msgspec import structs

from mpreg_core import JoinRefused
from mpreg_node.features.node_core import NodeCore
from mpreg_node.kernel.state import CORE_PROTOCOL


def with_an_old_node(fleet, old):
    """A hub and a node below it. The one named `old` speaks the protocol before 0.5.0's, and refuses nobody."""

    def make_core(settings, parts_of):
        core = NodeCore(settings, parts_of)
        own_record, before = core.state.own_record, structs.replace(CORE_PROTOCOL, wire_min=2, wire_max=9)

        def old_record(tier):
            it = own_record(tier)
            return structs.replace(it, version="old", speaks=(*it.speaks[:-1], before))

        if settings.id == old:
            core.state.own_record = old_record
        return core

    fed = fleet(make_core=make_core)
    fed.add("hub", "global", "us", None)
    fed.add("child", "regional", "us", "hub")
    fed.world.run(10)
    return fed.world.nodes


@pytest.mark.parametrize("old", ["hub", "child"])
def test_a_node_does_not_join_across_the_release(fleet, old):
    nodes = with_an_old_node(fleet, old)
    assert [it.id for it in nodes["hub"].core.state.stacks["global"].table.present()] == ["hub"]
    assert (nodes["child"].core.state.phase, nodes["child"].core.state.upper_stack()) == ("joining", None)
    (refusal,) = (it.event for it in nodes["child"].events if isinstance(it.event, JoinRefused))
    assert refusal.reason == f"wire: expected mpreg 0.5.0 or later at {old}, got old"
    assert refusal.hint.startswith("upgrade through 0.5.0")
