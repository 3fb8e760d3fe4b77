"""Nodes from before 0.5.0 are refused at the handshake, whichever side they are on."""

import pytest
from msgspec import structs

from mpreg_core import JoinRefused
from mpreg_node.features.node_core import NodeCore
from mpreg_node.kernel.state import CORE_PROTOCOL


def with_an_old_node(fleet, old):
    """A hub and a node below it. The one named `old` speaks the protocol before that of 0.5.0."""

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
    return fed


@pytest.mark.parametrize("old", ["hub", "child"])
def test_a_node_does_not_join_across_the_release(fleet, old):
    nodes = with_an_old_node(fleet, old).world.nodes
    assert [it.id for it in nodes["hub"].core.state.stacks["global"].table.present()] == ["hub"]
    assert (nodes["child"].core.state.phase, nodes["child"].core.state.upper_stack()) == ("joining", None)
    (refusal,) = (it.event for it in nodes["child"].events if isinstance(it.event, JoinRefused))
    assert refusal.reason == f"wire: expected mpreg 0.5.0 or later at {old}, got old"
    assert refusal.hint.startswith("upgrade through 0.5.0")


def test_a_node_that_a_hub_of_0_5_0_has_admitted_keeps_others_out_and_is_reported(fleet, monkeypatch):
    monkeypatch.setattr("mpreg_node.kernel.hierarchy.admission.too_old", lambda member: None)  # as in 0.5.0
    fed = with_an_old_node(fleet, "child")
    late = fed.add("late", "regional", "eu", "hub")
    fed.world.run(10)
    assert late.core.state.upper_stack() is None
    assert late.core.joining.refusal.startswith("wire: expected mpreg 0.5.0 or later at child")
    found = fed.world.nodes["hub"].core.plugin_features["operations"].findings.known()
    assert ("global", True) in [(it.where, it.is_critical) for it in found if it.kind == "unsupported_release"]
