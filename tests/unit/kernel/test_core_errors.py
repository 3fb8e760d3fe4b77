"""No frame and no timer stops a node: what members say is checked where it is read, and a bug of core is survived."""

import pytest
from fleets import formed
from msgspec import msgpack
from msgspec.structs import replace

from mpreg_core.api.clusters import Cluster
from mpreg_core.contracts.events import CoreFailed, Delivered, StrategyFailed
from mpreg_core.contracts.gossip import Item
from mpreg_core.contracts.members import Address, Member
from mpreg_core.frames.codec import FrameEncoder
from mpreg_core.names import Endpoint
from mpreg_node.crdt.keys import full_key
from mpreg_node.features.messages.records import InterestRecord, MessageRecord
from mpreg_node.features.registry.registry import ServiceRecord
from mpreg_node.features.requests.lifecycle.frames import CancelFrame
from mpreg_node.features.state.replication import state_item
from mpreg_node.kernel.frames import Goodbye
from mpreg_node.kernel.item_store import make_stamp
from mpreg_node.wire.channels import CONTROL_CHANNEL, REQUEST_CHANNEL
from mpreg_node.wire.hub_summary import HubSummary
from mpreg_testkit import CoreBugError

PLACE = Address("r-eu", 1, 2, 3, 4)


@pytest.fixture
def fed(federation):
    return formed(federation, settle_s=1)


def served(**more):
    cluster = Cluster(**{"id": "r-eu", "services": ("pay",), "node": "r-eu", "hub": "g", **more})
    return "c/r-eu", ServiceRecord("r-eu", 1, 1, cluster), True


def summary(**more):
    fields = {"hub": "x", "tier": "regional", "region": "mars", "address": PLACE, "incarnation": 5, "sequence": 1}
    return "h/x", HubSummary(**{**fields, **more}), True


MEMBER = Member(id="x", incarnation=1, status="alive", tier="regional", region="mars", address=PLACE, started_ms=1)
HOSTILE = {
    "a member's record that is marked as a message": ("m/x", MEMBER, False),
    "a member of infinite load": ("m/x", replace(MEMBER, load=float("inf")), True),
    "a message that is marked as kept": ("e/x", MessageRecord("x", "a", b"1", "r-eu"), True),
    "a cluster of infinite load": served(load=float("inf")),
    "a cluster whose load is no number": served(load=float("nan")),
    "a cluster of another": served(id="c-us-1-1"),
    "a summary whose word cannot be counted further": summary(word=2**64 - 1),
    "a summary that nothing can follow": summary(sequence=2**64 - 1),
    "a queue group without a name": ("i/r-eu", InterestRecord("r-eu", 1, 1, (), (("#", ""),)), True),
    "a key of no scope": ("s/x/y/z", 1, True),
    "a key without a domain": ("s/p", 1, True),
    "an unknown topic": ("zz/x", 1, True),
}


@pytest.mark.slow
@pytest.mark.parametrize("lie", HOSTILE)
def test_an_item_that_cannot_be_true_is_no_news_and_is_not_taken(fed, lie):
    """Whatever the strategy makes of it: it is asked about, and it is delivered all the same."""
    core = fed.world.nodes["g"].core
    key, record, kept = HOSTILE[lie]
    payload = msgpack.encode(record)
    item = Item(key, make_stamp(payload, key), payload, "r-eu", fed.world.wall_ms, kept=kept)
    stack = core.state.stacks["global"]
    assert not stack.items.is_news(item)
    delivered = Delivered(key, item.stamp, payload, "r-eu", item.born_ms, hops=1, kept=kept)
    fed.world.command("g", lambda core: core.topics.on_delivered(stack, delivered))
    assert stack.items.get(key) is None or stack.items.get(key).stamp != item.stamp
    assert core.state.counters["mpreg_items_rejected_total", (("pool", "global"),)] >= 1
    assert stack.table.member("x") is None


def goodbye(fed):
    record = replace(fed.world.nodes["r-us"].core.state.own_record("global"), status="left")
    return FrameEncoder(CONTROL_CHANNEL, "r-us").encode(Goodbye("global", record))


def bug(*_):
    raise KeyError("a bug")


def core_failures(fed, node):
    return [o.event for o in fed.world.nodes[node].events if isinstance(o.event, CoreFailed)]


@pytest.mark.slow
def test_a_frame_that_finds_a_bug_is_dropped_and_the_bug_is_told(fed, monkeypatch):
    """With its place and who sent the frame, once a second; the counter has all."""
    fed.world.allows_core_errors = True
    node = fed.world.nodes["g"]
    monkeypatch.setattr(node.core.state, "on_goodbye", bug)
    frames = [goodbye(fed)] * 3
    fed.world._do(node, node.core.on_frames(fed.world.now_ns, "membership", Endpoint("r-us", 9), frames))
    (failed,) = core_failures(fed, "g")
    assert (failed.work, failed.cause) == ("a frame on the membership port", "sent from r-us:9")
    assert failed.error.startswith("KeyError: 'a bug' (kernel/test_core_errors.py:")
    assert node.core.state.counters["mpreg_core_errors_total", ()] == 3


@pytest.mark.slow
def test_a_run_ends_with_the_bug_unless_it_may_go_on(fed, monkeypatch):
    node = fed.world.nodes["g"]
    monkeypatch.setattr(node.core.state, "on_goodbye", bug)
    actions = node.core.on_frames(fed.world.now_ns, "membership", Endpoint("r-us", 9), [goodbye(fed)])
    with pytest.raises(CoreBugError, match="a frame on the membership port") as caught:
        fed.world._do(node, actions)
    assert isinstance(caught.value.__cause__, KeyError)


@pytest.mark.slow
@pytest.mark.parametrize("end", [bug, int], ids=["raises", "does nothing"])
@pytest.mark.parametrize("part", ["hierarchy", "joining"])
def test_a_timer_that_gets_nothing_done_rests_between_its_calls_and_the_others_go_on(fed, monkeypatch, part, end):
    """Else its deadline is over for ever, and the driver never sleeps."""
    fed.world.allows_core_errors = True
    node = fed.world.nodes["l-us-1"]
    calls = []
    monkeypatch.setattr(getattr(node.core, part), "on_deadline", lambda: calls.append(1) or end())
    fed.world.run(10)
    assert 5 <= len(calls) <= 11, "it is called again soon: the bug may be gone"
    assert core_failures(fed, "l-us-1")
    assert node.core.next_deadline() > fed.world.now_ns
    assert fed.request("c-us-1-1", "mpreg.echo", node="l-us-1").reply.where == "l-us-1"


def test_a_bug_of_cores_judges_is_not_the_strategys(fed, monkeypatch):
    fed.world.allows_core_errors = True
    core = fed.world.nodes["g"].core
    monkeypatch.setattr(core.replication.store, "is_news", bug)
    stack = core.state.stacks["global"]
    assert not stack.items.is_news(state_item(full_key("pool", "global", "k"), b"1", "r-eu", 1))
    assert core.state.counters["mpreg_core_errors_total", ()] == 1
    assert not [o for o in fed.world.nodes["g"].events if isinstance(o.event, StrategyFailed)]


@pytest.mark.slow
def test_a_bug_that_is_found_again_is_told_once_a_second_with_its_number(fed):
    errors = fed.world.nodes["g"].core.state.core_errors
    fed.world.allows_core_errors = True
    told = []
    for wait_s, work in ((0, "a"), (0.4, "a"), (0.4, "a"), (0, "b"), (0.4, "a"), (0.5, "a"), (0.7, "a")):
        fed.world.run(wait_s)
        before = len(core_failures(fed, "g"))
        fed.world.command("g", lambda core, work=work: errors.attempt(work, bug))
        told += [(event.work, event.count) for event in core_failures(fed, "g")[before:]]
    assert told == [("a", 1), ("b", 1), ("a", 3), ("a", 2)]
    assert errors.attempt("a", int)


@pytest.mark.slow
def test_a_bug_of_one_feature_does_not_keep_a_fact_from_the_others(fed, monkeypatch):
    fed.world.allows_core_errors = True
    core, heard = fed.world.nodes["r-us"].core, []
    monkeypatch.setattr(core.messages.fanout.propagation, "_review", bug)
    monkeypatch.setattr(core.requests, "on_gone", heard.append)
    fed.world.crash("l-us-1")
    fed.world.run(10)
    assert "l-us-1" in heard
    assert core_failures(fed, "r-us")


@pytest.mark.slow
def test_a_bug_with_a_frame_that_found_no_room_stops_neither_the_node_nor_the_other_features(fed, monkeypatch):
    fed.world.allows_core_errors = True
    core = fed.world.nodes["l-us-1"].core
    monkeypatch.setattr(core.requests, "on_unsent", bug)
    heard = []
    monkeypatch.setattr(core.clients, "on_unsent", lambda to, envelope, why: heard.append((to, envelope.channel)))
    to, frame = Endpoint("r-us", 9), FrameEncoder(REQUEST_CHANNEL, "l-us-1").encode(CancelFrame("x"))
    core.on_unsent(fed.world.now_ns, to, frame)
    assert heard == [(to, REQUEST_CHANNEL)]
    assert isinstance(core.state.core_errors.last, KeyError)
