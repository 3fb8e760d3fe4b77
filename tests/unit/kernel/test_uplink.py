"""The way up from a pool, and whom a hub takes in that has just found its own place."""

import dataclasses

import pytest
from msgspec.structs import replace

from mpreg_core.contracts.members import Address
from mpreg_core.frames.codec import MessageDecoder, decode_frame
from mpreg_core.limits import POOLS_MAX
from mpreg_core.names import Endpoint, pool_id
from mpreg_node.kernel.actions import Transmit
from mpreg_node.kernel.frames import Hello, Refused, Welcome
from mpreg_node.kernel.hierarchy import admission
from mpreg_node.kernel.hierarchy.uplink import MOVED_NS
from mpreg_node.wire.channels import CONTROL_CHANNEL

CONTROLS = MessageDecoder((Refused, Welcome))


@pytest.fixture
def fed(federation):
    made = federation()
    made.add("g1", "global", "us", None)
    made.add("g2", "global", "us", None, seeds=(made.world.nodes["g1"].settings.address,))
    made.add("r", "regional", "us", "g1")
    made.world.run_until(made.complete, 10)
    return made


@pytest.mark.slow
@pytest.mark.parametrize(("suspects", "way_up"), [((), "g1"), (("g1",), "g2"), (("g2",), "g1"), (("g1", "g2"), "g1")])
def test_the_way_up_leads_over_the_parent_unless_it_alone_is_suspected(fed, suspects, way_up):
    core = fed.world.nodes["r"].core
    stack = core.state.stacks[pool_id("global", "")]

    def suspect(core):
        for hub in suspects:
            stack.take(replace(stack.table.member(hub), status="suspect"), "test", spread=False)

    fed.world.command("r", suspect)
    assert core.hierarchy.hub_of(stack) == way_up


@pytest.mark.slow
def test_a_hub_takes_in_nobody_who_has_a_hub_until_it_is_settled_itself(fed):
    fed.add("l", "local", "us", "r")
    core = fed.world.nodes["l"].core
    fed.world.run_until(core.uplink.attached, 10)
    child = replace(core.state.own_record("local"), id="c", tier="cluster")

    def answers(*, has_hub):
        core.step(fed.world.now_ns)
        core.admission.on_hello(Hello("test", child, "local", 1, has_hub))
        return bool(core.finish())

    assert not answers(has_hub=True)
    fed.world.run(MOVED_NS / 1e9)
    assert answers(has_hub=True)


@pytest.mark.slow
def test_pools_without_a_hub_do_not_pile_up(fed):
    """Any member may welcome a node to its pool, also if the pool has no hub."""
    fed.add("c", "cluster", "us", "nobody")
    core = fed.world.nodes["c"].core
    other = replace(core.state.own_record("local"), id="d")

    def welcome(pool, *members):
        answer = Welcome(pool, members, token=core.joining._token)
        fed.world.command("c", lambda core: core.joining.on_welcome("d", Endpoint("d", 1), answer))

    for number in range(POOLS_MAX):
        welcome(f"local:{number}", other)
        welcome(f"local:x{number}", replace(other, id="no id!", tier="local"))
    assert len(core.state.stacks) == 1, "it is better than none, for a hub may stand by in it"
    welcome("local:l", other, replace(other, id="l", tier="local"))
    assert (list(core.state.stacks), core.uplink.hub) == (["local:l"], "l")


@pytest.mark.slow
def test_a_hub_names_itself_first_to_a_node_that_it_takes_in(fed, monkeypatch):
    """Else a node that joins a large pool does not know its hub until gossip names it."""
    monkeypatch.setattr(admission, "WELCOME_MEMBERS_MAX", 1)
    fed.add("a", "local", "us", "r")
    assert fed.world.run_until(lambda: fed.world.nodes["a"].core.uplink.hub == "r", 10) < 0.5


@pytest.mark.slow
def test_a_page_of_members_begins_with_the_hubs_that_run(fed):
    stack = fed.world.nodes["g1"].core.state.own_pool()
    stack.table.get("g2").member = replace(stack.table.member("g2"), status="failed")
    assert [member.id for member in admission._page(stack, None)] == ["g1", "r", "g2"]
    assert [member.id for member in admission._page(stack, stack.table.member("r"))] == ["r", "g1", "g2"]


@pytest.mark.slow
@pytest.mark.parametrize(("federation_name", "kind"), [("test", Welcome), ("another", Refused)])
def test_every_answer_repeats_the_token_of_the_question(fed, federation_name, kind):
    core = fed.world.nodes["r"].core
    child = replace(core.state.own_record("regional"), id="l", tier="local")
    core.step(fed.world.now_ns)
    core.admission.on_hello(Hello(federation_name, child, "regional", 1, token=7))
    envelopes = [decode_frame(action.frame) for action in core.finish() if isinstance(action, Transmit)]
    (answer,) = [CONTROLS.decode(each.body) for each in envelopes if each.channel == CONTROL_CHANNEL]
    assert (type(answer), answer.token) == (kind, 7)


def test_a_hub_that_is_full_or_drains_still_takes_in_hubs_of_its_own_tier(fed):
    """They become no children of it."""
    core = fed.world.nodes["g1"].core
    core.state.settings = dataclasses.replace(core.state.settings, capacity=1)

    def answer(tier):
        member = replace(core.state.own_record("global"), id="new", tier=tier, address=Address("new", 1, 2))
        core.step(fed.world.now_ns)
        refusal = core.admission._refusal(Hello("test", member, "global", 1), core.state.own_pool())
        return refusal and refusal[0]

    assert (answer("regional"), answer("global")) == ("full", None)
    core.state.phase = "draining"
    assert (answer("regional"), answer("global")) == ("draining", None)
