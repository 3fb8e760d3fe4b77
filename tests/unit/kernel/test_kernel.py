"""The kernel knows no feature: a node without any is a full member, and a feature that needs no other works alone."""

import pytest
from fleets import formed

from mpreg_core.contracts.consensus import Proposal
from mpreg_core.contracts.events import Decided, Published, RouteChanged
from mpreg_node.features.messages.messages import Messages
from mpreg_node.features.registry.directory import Directory
from mpreg_node.features.registry.instances import Instances
from mpreg_node.features.registry.registrations import RegistrationStore
from mpreg_node.features.registry.registry import NodeRegistry
from mpreg_node.features.shared.tables import Tables
from mpreg_node.features.topology.hierarchy import Hierarchy
from mpreg_node.kernel.feature import Feature
from mpreg_node.kernel.kernel import Kernel
from mpreg_node.kernel.state import NodeState


def grown(federation, make_core):
    fed = federation(make_core=make_core)
    fed.grow()
    assert fed.world.run_until(fed.complete, 20) < 20
    return fed


def events(fed, node, kind):
    return [occurrence.event for occurrence in fed.world.nodes[node].events if isinstance(occurrence.event, kind)]


@pytest.mark.slow
def test_nodes_find_each_other_decide_and_notice_a_loss_without_other_features(federation):
    def make(settings, parts_of):
        core = Kernel(NodeState(settings, parts_of))
        core.add(Hierarchy(core.state))  # without it, a node may know no other hub
        return core

    fed = grown(federation, make)
    proposal = Proposal("1", "k", b"v", "l-us-1", 0, 5_000_000_000)

    def propose(core):
        stack = core.state.stacks["regional:us"]
        stack.consensus.call("on_proposal", proposal)

    fed.world.command("l-us-1", propose)
    fed.world.run(1)
    assert [event.status for event in events(fed, "r-us", Decided)] == ["committed"]
    fed.world.crash("l-us-1")
    fed.world.run(20)
    assert fed.world.nodes["r-us"].core.state.stacks["regional:us"].table.member("l-us-1").status == "failed"
    assert fed.world.nodes["c-us-1-1"].core.state.parent == "l-us-2"


@pytest.mark.slow
def test_messages_need_no_other_feature_but_tables(federation):
    def make(settings, parts_of):
        core = Kernel(NodeState(settings, parts_of))
        tables = Tables(core.state)
        core.messages = Messages(core.state, tables, core.pacer)
        for feature in (core.messages.fanout.propagation, core.messages, tables):
            core.add(feature)
        return core

    fed = grown(federation, make)
    fed.world.command("c-eu-1-1", lambda core: core.messages.subscribe("orders.#"))
    fed.world.run(2)
    fed.world.command("c-us-2-1", lambda core: core.messages.publish("orders.new", b"1"))
    fed.world.run(2)
    assert [event.payload for event in events(fed, "c-eu-1-1", Published)] == [b"1"]


@pytest.mark.slow
def test_the_registry_needs_no_other_feature_but_tables(federation):
    def make(settings, parts_of):
        state = NodeState(settings, parts_of)
        core, tables = Kernel(state), Tables(state)
        core.directory = Directory(state, tables, Instances(state))
        core.registry = NodeRegistry(state, RegistrationStore(state), core.directory)
        for feature in (core.directory, core.registry, tables):
            core.add(feature)
        return core

    fed = grown(federation, make)
    fed.world.command("c-eu-1-1", lambda core: core.registry.serve("pay"))
    fed.world.run(5)
    assert [offer.member.id for offer in fed.world.nodes["r-us"].core.directory.offers("pay")] == ["r-eu"]


def test_whoever_hears_of_an_event_may_leave_a_pool(federation):
    fed = formed(federation, regions=("us",), hubs=1)
    core, heard = fed.world.nodes["r-us"].core, []
    upper = core.state.upper_stack()

    class Leaver(Feature):
        def __init__(self):
            self.events = {RouteChanged: self.on_changed}

        def on_changed(self, stack, event):
            heard.append(event.reason)
            if event.reason == "go":
                core.pools.leave(upper, "test")

    core.add(Leaver())
    core.step(fed.world.now_ns)
    for reason in ("go", "1", "2"):
        core.state.emit(upper, RouteChanged("x", None, reason))
    core.finish()
    assert heard == ["go", "1", "2"]
