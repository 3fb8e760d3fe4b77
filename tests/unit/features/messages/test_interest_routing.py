"""What members say of their subscribers, and messages that come straight: the newest word counts, and each one once.

No table arrives here, so the hub routes by the records of its members.
"""

import pytest
from fleets import formed
from msgspec import msgpack
from msgspec.structs import replace
from played import HELLO, ME

from mpreg_client.wire.frames import Delivery, Publish, Subscribe
from mpreg_core.contracts.events import Occurrence, Published
from mpreg_core.frames.codec import MessageDecoder, decode_frame
from mpreg_core.limits import MESSAGE_BYTES_MAX, REAP_AFTER_NS
from mpreg_core.units import NS_PER_MS
from mpreg_node.features.messages import messages
from mpreg_node.features.messages.fanout import TOPICS_REMEMBERED_MAX
from mpreg_node.features.messages.messages import FRESH_NS
from mpreg_node.features.messages.propagation import ANNOUNCE_DELAY_NS
from mpreg_node.features.messages.records import (
    INTEREST,
    Deliver,
    InterestRecord,
    MessageRecord,
    message_item,
)
from mpreg_node.features.shared import tables
from mpreg_node.features.shared.notices import is_present, notice_item
from mpreg_node.kernel.actions import Transmit

decode_interests = msgpack.Decoder(InterestRecord).decode
POOL = "local:l-us-1"
CONTROL = MessageDecoder((Deliver,))
LIFE = 1_700_050_000_000
"""Of a member that started hours later than any of the world, though not a day."""


@pytest.fixture(autouse=True)
def _without_tables(monkeypatch):
    monkeypatch.setattr(tables.Table, "_is_subscriber", lambda *_: False)
    monkeypatch.setattr(tables.Table, "on_member", lambda *_: None)


def says(desk, node, life, sequence, *patterns):
    core = desk.core
    core.step(desk.now_ns)
    core.messages.fanout.propagation.items[INTEREST].take(
        core.state.stacks[POOL], notice_item(INTEREST, InterestRecord(node, LIFE + life, sequence, patterns), 0)
    )
    core.finish()


def told_above(desk):
    return set(desk.core.messages.fanout.propagation.table.exported("regional"))


def wanting(desk, topic):
    return list(desk.core.messages.fanout.wanting(desk.core.state.stacks[POOL], topic, is_present))


@pytest.mark.slow
def test_of_a_members_records_the_newest_of_its_latest_life_counts(desk):
    for life, sequence, pattern, counts in (
        (5, 2, "one", True),
        (5, 3, "two", True),
        (5, 1, "old", False),
        (5, 3, "same", False),
        (4, 9, "earlier life", False),
        (6, 1, "three", True),
    ):
        says(desk, "a", life, sequence, pattern)
        assert wanting(desk, pattern) == ["a"] * counts, pattern
    assert wanting(desk, "one") == wanting(desk, "two") == []
    held = desk.core.state.stacks[POOL].items.get("i/a")
    assert decode_interests(held.payload).patterns == ("three",), "newcomers get it from here"
    item = replace(notice_item(INTEREST, InterestRecord("a", 9, 9, ("x",)), 0), key="i/b")
    with pytest.raises(ValueError, match="under another key"):
        desk.core.messages.fanout.propagation.items[INTEREST].take(desk.core.state.stacks[POOL], item)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("status", "plain", "group"),
    [("alive", 2, 2), ("suspect", 2, 2), ("failed", 1, 1), ("left", 0, 0)],
)
def test_subscribers_behind_a_failed_hub_are_waited_for_and_those_of_a_failed_cluster_node_are_not(
    desk, status, plain, group
):
    """`a` is a cluster node, `r-us` a hub: each says that there are a plain subscriber and a group's member."""
    core = desk.core
    for pool, node in ((POOL, "a"), ("regional:us", "r-us")):
        stack = core.state.stacks[pool]
        core.step(desk.now_ns)
        record = InterestRecord(node, LIFE, 1, ("t",), (("t", f"group of {node}"),))
        core.messages.fanout.propagation.items[INTEREST].take(stack, notice_item(INTEREST, record, 0))
        stack.take(replace(stack.table.member(node), status=status), "test", spread=False, is_proven=True)
        core.finish()
    assert core.messages.fanout.receivers("t") == plain + group
    assert len(core.messages.fanout.groups("t")) == group


def test_a_hub_that_failed_long_ago_is_waited_for_no_longer(desk):
    core, upper = desk.core, desk.core.state.stacks["regional:us"]
    core.step(desk.now_ns)
    core.messages.fanout.propagation.items[INTEREST].take(
        upper, notice_item(INTEREST, InterestRecord("r-us", LIFE, 1, ("t",)), 0)
    )
    upper.take(replace(upper.table.member("r-us"), status="failed"), "test", spread=False, is_proven=True)
    upper.counted = lambda: [core.state.id]  # the pool has gone on without it
    core.finish()
    assert core.messages.fanout.receivers("t") == 1
    desk.later((REAP_AFTER_NS + core.state.settings.cleanup_ns) // NS_PER_MS)
    assert core.messages.fanout.receivers("t") == 0


@pytest.mark.slow
@pytest.mark.parametrize(
    ("direct_max", "age_ns", "is_straight"), [(2, FRESH_NS, True), (1, FRESH_NS, False), (2, FRESH_NS - 1, False)]
)
def test_a_message_goes_straight_to_a_few_members_and_by_gossip_to_many_and_while_the_pool_is_new(
    desk, monkeypatch, direct_max, age_ns, is_straight
):
    monkeypatch.setattr(messages, "DIRECT_MAX", direct_max)
    core, gossiped = desk.core, []
    core.messages.publish("t", b"1")  # nobody wants it yet
    for node in ("a", "b"):
        says(desk, node, 1, 1, "t")
    stack = core.state.stacks[POOL]
    stack.entered_ns, stack.publish = desk.now_ns - age_ns, gossiped.append
    core.step(desk.now_ns)
    core.messages.publish("t", b"1")
    sent = [action.to[0].host for action in core.finish() if isinstance(action, Transmit)]
    assert (sent, len(gossiped)) == ((["a", "b", "r-us"], 0) if is_straight else (["r-us"], 1))


@pytest.mark.slow
def test_each_queue_group_is_left_to_one_node_and_every_other_node_hears_that_it_is_served(desk):
    """The group `q` has members behind `a` and `b`, and `r` behind the hub above, which also wants all messages."""
    core, chosen = desk.core, set()
    for pool, node, patterns, queue in (
        (POOL, "a", (), "q"),
        (POOL, "b", (), "q"),
        ("regional:us", "r-us", ("#",), "r"),
    ):
        core.step(desk.now_ns)
        record = InterestRecord(node, LIFE, 1, patterns, (("t", queue),))
        core.messages.fanout.propagation.items[INTEREST].take(core.state.stacks[pool], notice_item(INTEREST, record, 0))
        core.state.stacks[pool].entered_ns = desk.now_ns  # gossip would give it to every member

    def publish():
        core.step(desk.now_ns)
        core.messages.publish("t", b"1")
        frames = [(action.to[0].host, action.frame) for action in core.finish() if isinstance(action, Transmit)]
        return {to: CONTROL.decode(decode_frame(frame).body).served for to, frame in frames}

    for _ in range(20):
        served = publish()
        assert served.pop("r-us") == ("q",)
        ((node, groups),) = served.items()
        assert groups == ("r",)
        chosen.add(node)
    assert chosen == {"a", "b"}
    core.messages.subscribe("t", "q")
    assert publish() == {"r-us": ("q",)}, "a member of this node comes first"


def comes(desk, record, **more):
    """What a message that came straight is taken for: its payloads as subscribers here see them."""
    item = message_item(record, 5)
    fields = {"pool": POOL, "key": item.key, "payload": item.payload, "born_ms": 5}
    core = desk.core
    core.step(desk.now_ns)
    core.messages.on_deliver("a", Deliver(**{**fields, **more}))
    events = [action.event for action in core.finish() if isinstance(action, Occurrence)]
    return [event.payload for event in events if isinstance(event, Published)]


def test_a_message_that_comes_twice_is_shown_once_and_a_wrong_one_never(desk):
    record = MessageRecord("x", "t", b"1", "a")
    assert comes(desk, record, key="e/another") == []
    assert comes(desk, record, pool="elsewhere") == []
    assert comes(desk, record) == [b"1"]
    assert comes(desk, record) == []
    for size, is_shown in ((MESSAGE_BYTES_MAX, True), (2 * MESSAGE_BYTES_MAX, False)):
        text = b'"%s"' % (b"x" * (size - 2))
        assert comes(desk, MessageRecord(str(size), "t", text, "a")) == [text] * is_shown
    rejected = {key[1]: n for key, n in desk.core.state.counters.items() if key[0] == "mpreg_items_rejected_total"}
    assert rejected == {(("pool", ""),): 1, (("pool", POOL),): 2}, "no sender can make up a label"


@pytest.mark.slow
def test_who_wants_a_topic_is_remembered_and_of_a_bounded_number_of_topics(hub):
    hub.hears(ME, HELLO, Subscribe(1, "#"))
    for _ in range(2):
        sent = hub.hears(ME, Publish(2, "t", b"1"), Publish(3, "t", b"1", at_least_once=True))
        assert sum(isinstance(message, Delivery) for _, message in sent) == 2
    fanout = hub.core.messages.fanout
    for answer in (fanout.wanting, fanout._known, hub.core.clients.subscriptions._receivers):
        asked = answer.cache_info()
        assert (asked.maxsize, asked.hits > 0, asked.currsize > 0) == (TOPICS_REMEMBERED_MAX, True, True)


@pytest.mark.slow
def test_a_message_of_this_node_that_comes_back_is_not_shown_again(desk):
    core = desk.core
    for node in ("a", "b"):
        says(desk, node, 1, 1, "t")
    for stack in core.state.stacks.values():
        stack.entered_ns = desk.now_ns - FRESH_NS  # so it goes by no gossip, which remembers messages, too
    core.step(desk.now_ns)
    id = core.messages.publish("t", b"1")
    core.finish()
    assert comes(desk, MessageRecord(id, "t", b"1", "l-us-1")) == []


@pytest.mark.slow
def test_subscriptions_that_follow_each_other_do_not_put_off_that_the_pools_hear_of_them(desk):
    core, begun_ns = desk.core, desk.now_ns
    for number in range(3):
        core.step(begun_ns + number)
        core.messages.subscribe(f"t{number}")
    assert core.messages.fanout.propagation.due_ns == begun_ns + ANNOUNCE_DELAY_NS
    assert told_above(desk) == {"t0", "t1", "t2"}


@pytest.mark.slow
def test_what_is_wanted_in_one_pool_is_told_in_the_other_until_the_member_is_gone(desk):
    core = desk.core
    says(desk, "a", 1, 1, "below")
    assert told_above(desk) == {"below"}
    stack = core.state.stacks[POOL]
    stack.take(replace(stack.table.member("a"), status="failed"), "test", spread=False, is_proven=True)
    core.finish()
    assert told_above(desk) == set()


def test_a_node_corrects_whoever_says_that_nothing_is_wanted_there(federation):
    """Whatever the number of the false record is. Without their hub, the leaves route by records."""
    fed = formed(federation, regions=("us",), hubs=1, clusters=2)
    node, peer = (fed.world.nodes[name].core for name in ("c-us-1-1", "c-us-1-2"))
    fed.world.command("c-us-1-1", lambda core: core.messages.subscribe("t"))
    fed.world.crash("l-us-1")
    fed.world.run(20)
    assert peer.messages.fanout.receivers("t") == 1
    false = notice_item(INTEREST, InterestRecord("c-us-1-1", node.state.settings.started_ms, 1_000), 0)
    peer.messages.fanout.propagation.items[INTEREST].take(peer.state.own_pool(), false)
    assert peer.messages.fanout.receivers("t") == 0
    fed.world.command("c-us-1-2", lambda core: core.state.own_pool().publish(false))
    fed.world.run(3)
    assert peer.messages.fanout.receivers("t") == 1
