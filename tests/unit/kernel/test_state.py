"""What all parts of a node ask of its state: who is where, whose word counts of a hub, and what a step may send."""

import pytest
from fleets import formed
from msgspec.structs import replace

from mpreg_core.contracts.events import NodeStateChanged
from mpreg_core.contracts.members import Address
from mpreg_core.limits import FRAME_BYTES_MAX
from mpreg_core.names import PARTS
from mpreg_node.features.operations.spread import Received
from mpreg_node.kernel.actions import Transmit
from mpreg_node.wire.channels import CONTROL_CHANNEL


@pytest.fixture
def fed(federation):
    return formed(federation, settle_s=2, hubs=1)


def set_status(state, pool, node, status):
    entry = state.stacks[pool].table.get(node)
    entry.member = replace(entry.member, status=status)


@pytest.mark.slow
def test_a_member_of_two_pools_is_seen_as_the_pool_says_in_which_it_is_better_off(fed):
    """Nodes move: the pool that one left holds it for gone."""
    state = fed.world.nodes["r-us"].core.state
    table = state.stacks["regional:us"].table
    other = replace(state.stacks["global"].table.member("r-eu"), status="left", address=Address("old", 1, 2))
    table.get("l-us-1").member = other
    table._entries["r-eu"] = table._entries.pop("l-us-1")
    for status, host in (("alive", "r-eu"), ("failed", "r-eu"), ("left", "old")):
        set_status(state, "global", "r-eu", status)
        assert state.member("r-eu").status == status
        assert state.address_of("r-eu").host == host
    assert state.member("nobody") is None


@pytest.mark.slow
def test_who_was_in_the_pool_that_was_left_last_still_gets_an_answer(fed):
    state = fed.world.nodes["c-us-1-1"].core.state
    fed.world.command("c-us-1-1", lambda core: core.pools.withdraw(core.state.own_pool(), "test"))
    assert (state.own_pool(), state.member("l-us-1")) == (None, None)
    assert state.address_of("l-us-1").host == "l-us-1"
    assert state.address_of("nobody") is None


@pytest.mark.slow
@pytest.mark.parametrize(
    ("below", "above", "is_member_above", "seen"),
    [
        ("alive", "alive", True, "above"),  # the pool that the hub is a member of knows best
        ("alive", "alive", False, "below"),
        ("left", "alive", False, "above"),
        ("alive", "left", True, "below"),
        ("left", "left", True, "above"),
        ("left", "left", False, None),
        ("failed", "left", True, "below"),
    ],
)
def test_of_two_pools_that_tell_of_a_hub_the_one_that_knows_best_counts(fed, below, above, is_member_above, seen):
    state = fed.world.nodes["r-us"].core.state
    lower, upper = state.stacks["regional:us"], state.stacks["global"]
    summary = upper.summaries["r-eu"]
    lower.summaries["r-eu"] = replace(summary, status=below, zone="below")
    upper.summaries["r-eu"] = replace(summary, status=above, zone="above")
    if not is_member_above:
        del upper.table._entries["r-eu"]
    found = state.summaries().get("r-eu")
    assert (found and found.zone) == seen
    assert set(state.summaries()) >= {"l-us-1"}


def test_a_message_over_the_limit_of_a_frame_is_dropped_and_counted(fed):
    core = fed.world.nodes["g"].core
    state = core.step(fed.world.now_ns)
    for size in (10, FRAME_BYTES_MAX):
        state.send((Address("x", 1, 2),), CONTROL_CHANNEL, "membership", Received("x" * size, "g"))
    sent = [action for action in core.finish() if isinstance(action, Transmit)]
    assert [(endpoint.host, endpoint.port) for action in sent for endpoint in action.to] == [("x", 2)]
    key = ("mpreg_frames_dropped_total", (("plane", "membership"), ("reason", "oversized")))
    assert state.counters[key] == 1


@pytest.mark.slow
def test_a_counter_is_one_in_whatever_order_its_labels_are_named(fed):
    state = fed.world.nodes["g"].core.state
    state.count("x", plane="p", code="c")
    state.count("x", 2, code="c", plane="p")
    assert state.counters["x", (("code", "c"), ("plane", "p"))] == 3


@pytest.mark.slow
def test_a_life_that_does_not_change_is_not_told(fed):
    node = fed.world.nodes["g"]
    before = len(node.events)
    for _ in range(2):
        fed.world._do(node, node.core.drain(fed.world.now_ns))
    for _ in range(2):
        fed.world._do(node, node.core.resume(fed.world.now_ns))
    told = [each.event.state for each in node.events[before:] if isinstance(each.event, NodeStateChanged)]
    assert told == ["draining", "ready"]


@pytest.mark.slow
def test_each_use_of_chance_has_a_stream_of_its_own_and_the_same_one_again(fed):
    state = fed.world.nodes["g"].core.state
    drawn = [state.stream(*names).random() for names in (("a",), ("b",), ("a", "b"), ("a",))]
    assert drawn[0] == drawn[3]
    assert len(set(drawn)) == 3
    assert fed.world.nodes["r-us"].core.state.stream("a").random() not in drawn


@pytest.mark.slow
def test_a_review_is_brought_forward_and_never_put_off(fed):
    state = fed.world.nodes["g"].core.state
    state.review_ns = 100
    for due_ns, review_ns in ((200, 100), (50, 50), (60, 50)):
        state.review_by(due_ns)
        assert state.review_ns == review_ns


@pytest.mark.slow
@pytest.mark.parametrize(
    ("life", "new", "part_of_an_open_body"),
    [("joining", False, False), ("ready", False, False), ("draining", True, False), ("stopped", True, True)],
)
def test_a_node_that_drains_takes_nothing_new_and_finishes_bodies_until_it_stops(fed, life, new, part_of_an_open_body):
    state = fed.world.nodes["g"].core.state
    state.phase = life
    assert (state.refuses("pay"), state.refuses(f"{PARTS}pay")) == (new, part_of_an_open_body)
