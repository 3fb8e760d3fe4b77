"""Sealed datagrams arrive once, whoever was restarted, and nothing that others make of them arrives."""

import itertools
from unittest.mock import patch

import pytest

from mpreg_core.limits import DATAGRAM_BYTES_MAX, SEAL_BYTES_MAX, WIRE_VERSION
from mpreg_node.security import datagram_cipher as seals
from mpreg_node.security.datagram_cipher import (
    FRAME,
    HEAD_BYTES,
    LARGE_BYTES,
    RECENT,
    RECENT_LARGE,
    REPLAY_WINDOW,
    DatagramCipher,
)

KEY, OLD, STRANGE = (bytes((number,)) * 32 for number in (1, 2, 3))
PLAIN = b"\x95 a list in msgpack"


def node(*keys, federation="f", **options):
    return DatagramCipher(keys or (KEY,), federation, **options)


def passes(sender, receiver, *datagrams, plane="gossip"):
    """The frames that arrive of these datagrams, with all that the two say to each other about them."""
    frames, sides, waiting = {sender: [], receiver: []}, itertools.cycle((receiver, sender)), list(datagrams)
    while waiting:
        side = next(sides)
        opened = side.open(plane, waiting)
        frames[side] += opened.frames
        waiting = opened.answers
    return frames[receiver]


def test_frames_arrive_once_and_in_order_also_the_first_ones():
    a, b = node(), node()
    sealed = [a.seal("gossip", frame) for frame in (b"1", b"2", b"3")]
    assert passes(a, b, *sealed) == [b"1", b"2", b"3"]
    assert passes(a, b, a.seal("gossip", b"4")) == [b"4"]
    assert b.open("gossip", [a.seal("gossip", b"5")]).answers == [], "it is asked once"
    assert passes(a, b, *sealed) == []


def test_what_is_sealed_cannot_be_read_and_has_its_bound():
    a, b = node(), node()
    longest = b"m" * (DATAGRAM_BYTES_MAX - SEAL_BYTES_MAX)
    datagram = a.seal("gossip", longest)
    assert longest[:8] not in datagram
    (question,) = b.open("gossip", [datagram]).answers
    (again,) = a.open("gossip", [question]).answers
    assert len(datagram) < len(again) < DATAGRAM_BYTES_MAX
    assert len(question) < HEAD_BYTES + 40, "nobody can use it to send much to others"


def flipped(datagram, place):
    changed = bytearray(datagram)
    changed[place] ^= 1
    return bytes(changed)


def of_another_version():
    with patch.object(seals, "WIRE_VERSION", WIRE_VERSION - 1):
        return node()


FORGED = {
    "another wire version": lambda a: of_another_version().seal("gossip", b"x"),
    "another key": lambda a: node(STRANGE).seal("gossip", b"x"),
    "another federation": lambda a: node(federation="g").seal("gossip", b"x"),
    "another plane": lambda a: a.seal("membership", b"x"),
    "another count": lambda a: flipped(a.seal("gossip", b"x"), 14),
    "another session": lambda a: flipped(a.seal("gossip", b"x"), 1),
    "another content": lambda a: flipped(a.seal("gossip", b"x"), HEAD_BYTES),
    "another kind": lambda a: bytes((3,)) + a.seal("gossip", b"x")[1:],
    "half of it": lambda a: a.seal("gossip", b"x")[:20],
    "one byte": lambda a: bytes((FRAME,)),
}


@pytest.mark.parametrize("forged", FORGED)
@pytest.mark.parametrize("is_known", [False, True])
def test_what_others_make_is_dropped(forged, is_known):
    a, b = node(), node()
    if is_known:
        passes(a, b, a.seal("gossip", b"first"))
    datagram = FORGED[forged](a)
    assert b.screen("gossip", [(datagram, "x")]) == []
    opened = b.open("gossip", [datagram])
    assert (opened.frames, opened.answers, opened.dropped) == ([], [], {"forged": 1})


def test_what_a_node_has_sent_does_not_come_back_to_it():
    a, b = node(), node()
    datagram = a.seal("gossip", b"x")
    assert b.screen("gossip", [(datagram, "x")]) == [(datagram, "x")]
    (question,) = b.open("gossip", [datagram]).answers
    for side, own in ((a, datagram), (b, question)):
        opened = side.open("gossip", [own])
        assert (opened.frames, opened.answers, opened.dropped) == ([], [], {"own_id": 1})


def test_a_plain_frame_is_taken_only_while_keys_are_optional():
    assert node().open("gossip", [PLAIN]).dropped == {"unsealed": 1}
    assert node().screen("gossip", [(PLAIN, "x")]) == []
    assert node(optional=True).screen("gossip", [(PLAIN, "x")]) == [(PLAIN, "x")]
    assert node(optional=True).open("gossip", [PLAIN]).frames == [PLAIN]


def test_a_flood_of_made_up_sessions_costs_little_and_shuts_out_nobody_who_was_asked():
    a, b, crowd = (
        node(),
        node(),
        [(bytes((FRAME,)) + number.to_bytes(8, "big") + bytes(90), "x") for number in range(99)],
    )
    begun = a.seal("gossip", b"x"), "a"
    assert b.screen("gossip", [*crowd, begun]) == [], "a stranger like all others"
    assert b.screen("gossip", [begun, *crowd]) == [begun]
    (question,) = b.open("gossip", [begun[0]]).answers
    (answer,) = a.open("gossip", [question]).answers
    assert b.screen("gossip", [*crowd, (answer, "a")]) == [(answer, "a")]
    assert b.open("gossip", [answer]).frames == [b"x"]
    after = a.seal("gossip", b"y"), "a"
    assert b.screen("gossip", [*crowd, after]) == [after], "its session is known now"


def test_nothing_that_was_sent_before_a_restart_arrives_after_it():
    a, b = node(), node()
    old = [a.seal("gossip", b"1"), a.seal("gossip", b"2")]
    passes(a, b, *old)
    reborn = node()
    assert passes(a, reborn, a.seal("gossip", b"3")) == [b"3"]
    assert passes(a, reborn, *old) == [], "the receiver lives anew"
    assert passes(node(), b, *old) == [], "the sender lives anew"


def test_a_restarted_receiver_asks_a_sender_that_repeats_only_its_last_frames():
    a, b = node(), node()
    old = [a.seal("gossip", bytes((number,))) for number in range(RECENT + 1)]
    assert passes(a, b, old[0]) == []
    assert passes(a, node(), old[1], old[1]) == [b"\x01"], "and each of them once"


def test_the_last_few_large_frames_arrive_at_a_new_receiver():
    a, b = node(), node()
    frames = [bytes([number]) * (LARGE_BYTES + 1) for number in range(RECENT_LARGE + 1)]
    assert passes(a, b, *[a.seal("routing", frame) for frame in frames], plane="routing") == frames[1:]


def test_an_answer_counts_for_the_node_that_asked():
    a, b, c = node(), node(), node()
    datagram = a.seal("gossip", b"1")
    (question,) = b.open("gossip", [datagram]).answers
    answers = a.open("gossip", [question]).answers
    assert c.open("gossip", answers).dropped == {"repeated": 1}
    assert b.open("gossip", answers).frames == [b"1"]
    assert c.open("gossip", [question]).answers == [], "it was not asked"


def test_datagrams_that_overtake_each_other_arrive_within_the_window():
    a, b = node(), node()
    passes(a, b, a.seal("gossip", b"first"))
    sealed = [a.seal("gossip", bytes((number % 256,))) for number in range(REPLAY_WINDOW + 1)]
    assert b.open("gossip", sealed[-1:]).frames
    assert b.open("gossip", sealed[:1]).dropped == {"repeated": 1}, "it is too old to tell"
    late = b.open("gossip", [*sealed[1:-1], *sealed])
    assert (len(late.frames), late.dropped) == (REPLAY_WINDOW - 1, {"repeated": REPLAY_WINDOW + 1})


def test_keys_change_one_node_after_another():
    a, b = node(OLD), node(OLD, KEY)
    assert passes(a, b, a.seal("gossip", b"1")) == [b"1"]
    a = node(KEY, OLD)
    assert passes(a, b, a.seal("gossip", b"2")) == [b"2"]
    assert passes(b, a, b.seal("gossip", b"3")) == [b"3"]


def test_a_key_is_used_a_bounded_number_of_times(monkeypatch):
    assert seals.SEALED_USES_MAX == 1 << 32
    monkeypatch.setattr(seals, "SEALED_USES_MAX", 4)
    a, b = node(), node()
    sealed = [a.seal("gossip", b"x") for _ in range(9)]
    assert len({datagram[seals.NUMBER] for datagram in sealed}) == 3
    assert passes(a, b, a.seal("gossip", b"6")) == [b"6"]


def test_the_oldest_sender_makes_room_and_proves_itself_again(monkeypatch):
    monkeypatch.setattr(seals, "SEALED_SESSIONS_MAX", 2)
    b, senders = node(), [node() for _ in range(3)]
    for sender in senders:
        assert passes(sender, b, sender.seal("gossip", b"x")) == [b"x"]
    assert b.open("gossip", [senders[1].seal("gossip", b"y")]).frames == [b"y"], "it is known"
    assert passes(senders[0], b, senders[0].seal("gossip", b"x")) == [b"x"]
    assert len(b._known) == 2
