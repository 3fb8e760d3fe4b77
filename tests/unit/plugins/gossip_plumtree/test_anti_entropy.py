"""Two machines that compare: afterwards both hold the same, whatever each had, and only what differs went over."""

from random import Random
from unittest.mock import patch

import msgspec
import pytest
from gossip_items import BORN_MS, MemoryReplica, make_item, make_member, version_of
from hypothesis import given, settings
from hypothesis import strategies as st

from mpreg_core import DIGEST_FANOUT, Emit, GossipContext, Item
from mpreg_core.limits import FRAME_BYTES_MAX
from mpreg_gossip_plumtree import anti_entropy, recent
from mpreg_gossip_plumtree.anti_entropy import REPAIR_BYTES_MAX, runs
from mpreg_gossip_plumtree.machine import Plumtree
from mpreg_gossip_plumtree.messages import (
    CARRIED_HOPS_MAX,
    PARTS_MAX,
    Carried,
    Digest,
    DigestMismatch,
    Disconnect,
    Gossip,
    PlumtreeMessage,
    Stamps,
)
from mpreg_gossip_plumtree.options import PlumtreeOptions
from mpreg_gossip_plumtree.recent import HOLD_NS, Recent

S = 10**9
DECODER = msgspec.msgpack.Decoder(PlumtreeMessage)


class Side:
    """A machine that knows one other and is linked with nobody, and the replica that it fills."""

    def __init__(self, name, other, items=()):
        self.name, self.replica = name, MemoryReplica()
        context = GossipContext(make_member(name), "local:hub", "local", Random(name), 0, self.replica)
        self.machine = Plumtree(context, PlumtreeOptions())
        self.machine.on_members(0, [make_member(other)])
        for item in items:
            self.replica.put(item)
            self.machine.on_publish(0, item)

    def hear(self, sender, message):
        """Takes what is delivered, and gives the answers."""
        answers = []
        for effect in self.machine.on_message(S, sender, message):
            if isinstance(effect, Emit):
                event = effect.event
                self.replica.put(
                    Item(event.key, event.stamp, event.payload, event.origin, event.born_ms, kept=event.kept)
                )
            elif not isinstance(effect.message, Disconnect):
                assert effect.to == (sender,)
                answers.append(effect.message)
        return answers


def compare(one, other):
    """`one` shows its digest, and both answer until nothing is left to say. Gives all that was said."""
    said = [effect.message for effect in one.machine.on_deadline(S) if isinstance(effect.message, Digest)]
    one.machine._anti_entropy_ns = 0  # it may compare again at once
    one.machine._anti_entropy._listed_until_ns = other.machine._anti_entropy._listed_until_ns = 0
    answers = [(other, one, message) for message in said]
    while answers:
        side, sender, message = answers.pop(0)
        data = msgspec.msgpack.encode(message)
        assert len(data) < FRAME_BYTES_MAX - 64
        found = side.hear(sender.name, DECODER.decode(data))
        said += found
        answers += [(sender, side, answer) for answer in found]
    return said


def pair(ones, others):
    return Side("one", "other", ones), Side("other", "one", others)


def given_in(said):
    return [carried.item for message in said if isinstance(message, Gossip) for carried in message.items]


VERSIONS = st.dictionaries(st.sampled_from([f"k{number}" for number in range(12)]), st.integers(1, 3))
HEARD = st.sets(st.integers(0, 11))


@pytest.mark.slow
@settings(max_examples=60)
@given(VERSIONS, VERSIONS, HEARD, HEARD)
def test_after_one_comparison_both_hold_the_newest_of_everything(ours, theirs, our_heard, their_heard):
    def all_of(versions, heard):
        kept = [make_item(key, version) for key, version in versions.items()]
        return kept + [make_item(f"e{number}", kept=False, at_ns=number * S // 2) for number in heard]

    one, other = pair(all_of(ours, our_heard), all_of(theirs, their_heard))
    said = compare(one, other)
    for side in (one, other):
        assert {key: version_of(item) for key, item in side.replica.items.items()} == {
            key: max(ours.get(key, 0), theirs.get(key, 0)) for key in {*ours, *theirs}
        }
    # What is younger than a second may still be on its way, and what is eight seconds older is compared no more.
    newest = max(our_heard, default=0)
    compared = {f"e{number}" for number in {*our_heard, *their_heard} if our_heard and number < newest - 2}
    for side in (one, other):
        assert compared <= {key for key, _ in side.replica.heard}
    same = {make_item(key, version) for key, version in ours.items() if theirs.get(key) == version}
    assert not same & set(given_in(said))
    again = compare(one, other)  # a newer message may have come, and made an older one due
    assert not listed_in(again)
    assert not any(item.kept for item in given_in(again))
    assert len(compare(one, other)) == 1, "a digest that is equal needs no answer"


def test_much_that_an_unknown_member_misses_comes_in_bounded_parts():
    one, other = pair([], [make_item(f"key/{number}", size=4000) for number in range(200)])
    other.machine.on_members(0, [make_member("one", status="left")])
    parts = 0
    while one.replica.root() != other.replica.root():
        got = given_in(compare(one, other))
        assert 0 < sum(len(item.payload) for item in got) <= REPAIR_BYTES_MAX
        parts += 1
    assert parts == 4


def listed_in(said):
    return sum(len(message.stamps) for message in said if isinstance(message, Stamps))


@pytest.mark.parametrize("begins", [0, 1])
def test_nobody_lists_its_many_keys_to_a_joiner(begins):
    sides = pair([make_item("joiner")], [make_item(f"key/{number}") for number in range(500)])
    said = compare(sides[begins], sides[1 - begins])
    assert sides[0].replica.root() == sides[1].replica.root()
    assert listed_in(said) == 2


def test_an_answer_lists_only_the_keys_that_differ():
    common = [make_item(f"key/{number}") for number in range(500)]
    one, other = pair([*common, make_item("new")], common)
    stamps = Stamps(tuple(range(DIGEST_FANOUT)), {key: it.stamp for key, it in one.replica.items.items()})
    answers = other.hear("one", stamps)
    assert listed_in([stamps, *answers]) == 501 + 1
    assert [it.key for answer in answers for it in given_in(one.hear("other", answer))] == ["new"]


def test_no_list_is_sent_while_the_last_one_may_be_on_its_way():
    one, _ = pair([make_item(f"key/{number}") for number in range(2000)], [])
    mismatch = DigestMismatch((1,) * DIGEST_FANOUT, ())

    def listed_at(now_ns):
        return listed_in(it.message for it in one.machine.on_message(now_ns, "other", mismatch))

    assert [listed_at(now_ns) for now_ns in (S, S + S // 2, 2 * S)] == [2000, 0, 2000]


@pytest.mark.slow
def test_a_joiner_gets_thousands_of_keys_with_long_names():
    one, other = pair([], [make_item(f"{number:0500}") for number in range(5000)])
    for _ in range(20):
        compare(other, one)
    assert one.replica.root() == other.replica.root()


@pytest.mark.slow
def test_keys_that_one_message_cannot_list_are_compared_in_turns():
    everything = [make_item(f"key/{number}") for number in range(1000)]
    one, other = pair(everything[::2], everything[1::2])
    with patch.object(anti_entropy, "STAMPS_MAX", 8):
        for _ in range(3000):
            compare(one, other)
            if one.replica.root() == other.replica.root():
                break
    assert len(one.replica.items) == len(other.replica.items) == 1000


def test_items_are_dealt_to_messages_in_their_order_and_a_large_one_is_alone():
    items = [Carried(make_item(f"k{number}", size=size), 1) for number, size in enumerate([900, 900, 5000, 900, 900])]
    assert runs(items, 2048) == [items[:2], [items[2]], items[3:]]
    many = [Carried(make_item("k"), 1)] * (2 * PARTS_MAX + 1)
    assert [len(run) for run in runs(many, 10**9)] == [PARTS_MAX, PARTS_MAX, 1]


def test_a_message_is_no_larger_than_it_may_be_whatever_the_names():
    longest = msgspec.structs.replace(make_item("ключ/日本" * 20, origin="é" * 31), stamp=2**63 - 1)
    made = runs([Carried(longest, CARRIED_HOPS_MAX)] * 100, 10_000)
    assert 9_000 < max(len(msgspec.msgpack.encode(Gossip(tuple(run)))) for run in made) <= 10_000


# what passed lately


def test_seen_ids_are_remembered_for_long_and_never_without_end():
    seen, carried = Recent(), Carried(make_item("k"), 1)
    with patch.object(recent, "SEEN_ITEMS_MAX", 10):
        for number in range(40):
            seen.add(0, number, carried)
            assert all(id_ in seen for id_ in range(max(0, number - 4), number + 1))
            assert sum(id_ in seen for id_ in range(number + 1)) <= 10


@pytest.mark.slow
@settings(max_examples=60)
@given(st.lists(st.tuples(st.integers(0, 12), st.integers(0, 60), st.booleans(), st.integers(0, 12)), max_size=30))
def test_items_are_held_within_their_bounds_the_last_ones_longest(steps):
    """Each step: seconds that pass, bytes, whether it is kept, seconds of its birth."""
    with patch.object(recent, "BYTES_MAX", 200):
        held, twin, now_ns = Recent(5), [], 0
        newest_ms = newest_ns = 0
        for id_, (passed_s, size, kept, born_s) in enumerate(steps):
            now_ns += passed_s * S
            item = make_item("k", size=size, kept=kept, at_ns=born_s * S)
            held.add(now_ns, id_, Carried(item, 1))
            twin.append((now_ns, id_, item))
            while now_ns - twin[0][0] >= HOLD_NS or len(twin) > 5 or sum(len(each.payload) for *_, each in twin) > 200:
                del twin[0]
            assert [id_ for id_ in range(len(steps)) if held.get(id_)] == [id_ for _, id_, _ in twin]
            since_ms, until_ms = BORN_MS + 3000, BORN_MS + 9000
            expected = [id_ for _, id_, each in twin if not each.kept and since_ms <= each.born_ms < until_ms]
            assert held.messages(since_ms, until_ms) == expected[::-1]
            if not kept and item.born_ms > newest_ms:
                newest_ms, newest_ns = item.born_ms, now_ns
            until_ms = newest_ms - 1000 + min((now_ns - newest_ns) // 10**6, 1001)
            assert held.window() == (until_ms - 8000, until_ms)
        held.expire(now_ns + HOLD_NS)
        assert (len(held), held._bytes) == (0, 0)


def test_the_last_message_before_a_silence_is_compared_after_a_second():
    held, message = Recent(), make_item("k", kept=False)
    held.add(0, 1, Carried(message, 1))
    assert held.messages(*held.window()) == []
    held.expire(2 * S)
    assert held.messages(*held.window()) == [1]
