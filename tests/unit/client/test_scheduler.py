"""The two ends of a multiplexed connection, joined by carriers that overtake each other and fail."""

from collections import Counter, defaultdict, deque
from functools import partial
from random import Random

import pytest

from mpreg_core import FRAME_BYTES_MAX, LARGE_BYTES, Flow, Framer, ProtocolError
from mpreg_core.frames.codec import CLIENT_CHANNEL, decode_frame, encode_frame
from mpreg_core.frames.framing import framed
from mpreg_core.frames.records import record, with_offer, without_offer
from mpreg_core.frames.resequencer import Resequencer
from mpreg_core.frames.scheduler import BULK_BANDS, Scheduler

LARGE = bytes(LARGE_BYTES + 1)


def taken(scheduler, *, is_bulk):
    return list(iter(lambda: scheduler.take(is_bulk=is_bulk), None))


@pytest.mark.parametrize("seed", range(20))
def test_each_frame_arrives_once_and_in_the_order_of_its_flow(seed):
    rng, sender, receiver = Random(seed), Scheduler(), Resequencer()
    carriers, sent, got = [deque() for _ in range(3)], defaultdict(list), defaultdict(list)
    before = {}
    left = deque(bytes((rng.randrange(5), number)) + rng.choice((b"", LARGE)) for number in range(80))
    for _ in range(100_000):
        carrier, step = rng.choice(carriers), rng.choices(("put", "send", "receive", "ack", "fail"), (9, 20, 9, 3, 1))
        if step == ["put"] and left:
            key = (frame := left.popleft())[0]
            kind = rng.choice(("message", "part", "request") if key else ("barrier",))
            sender.put(frame, Flow(key, key % 2, kind, after=(0,) * (key == 1)))
            is_large = len(frame) > LARGE_BYTES and kind != "part"
            before[frame] = [it for it in sent[0] if is_large or len(it) > LARGE_BYTES] if key == 1 else []
            sent[key].append(frame)
        elif step == ["send"] and (it := sender.take(is_bulk=rng.random() < 0.5)):
            it.carrier = carrier
            carrier.append((it.number, it.follows, it.frame))
        elif step == ["receive"] and carrier:
            for frame in receiver.add(*carrier.popleft()):
                assert all(it in got[0] for it in before[frame])
                got[frame[0]].append(frame)
        elif step == ["ack"]:
            sender.on_ack(receiver.floor)
        elif step == ["fail"]:
            carrier.clear()
            sender.repeat(carrier)
        if sender.acknowledged == 80:
            break
    assert {key: it for key, it in got.items() if it} == {key: it for key, it in sent.items() if it}
    assert (receiver.held_bytes, sender.owes_messages, sender._flows) == (0, False, {})


def test_owners_get_equal_bytes_whatever_their_flows_and_sizes():
    scheduler, shares = Scheduler(), Counter()
    for number in range(200):
        scheduler.put(LARGE * 4, Flow(number % 50, "greedy", "part"))
        scheduler.put(LARGE, Flow("only", "modest", "part"))
    for it in taken(scheduler, is_bulk=True)[:100]:
        shares[it.flow.owner] += len(it.frame)
    assert shares["modest"] == pytest.approx(shares["greedy"], rel=0.1)


def test_a_lone_owner_uses_many_connections_and_each_of_two_owners_one():
    def owners_by_band():
        bands = [iter(partial(scheduler.take, slice(band, band + 1), is_bulk=True), None) for band in range(BULK_BANDS)]
        return [owners for band in bands if (owners := {it.flow.owner for it in band})]

    scheduler = Scheduler()
    for expected in ([{"greedy"}] * BULK_BANDS, [{"greedy"}, {"modest"}], [{"greedy"}] * BULK_BANDS):
        if len(expected) == 2:
            scheduler.put(LARGE, Flow("first", "greedy", "part"))
            scheduler.put(LARGE, Flow("only", "modest", "part"))
        for number in range(12):
            scheduler.put(LARGE, Flow(number, "greedy", "part"))
        assert owners_by_band() == expected
        scheduler.on_ack(scheduler.number)
        scheduler.end_interval()


def test_small_messages_keep_their_order_and_overtake_only_the_bulk_of_other_flows():
    scheduler = Scheduler()
    scheduler.put(LARGE, Flow("upload", call=7))
    scheduler.put(b"cancel", Flow(call=7))
    for frame, key in ((b"first and long", "a"), (b"2", "a"), (b"3", "b")):
        scheduler.put(frame, Flow(key))
    assert [it.frame for it in taken(scheduler, is_bulk=False)] == [b"first and long", b"2", b"3"]
    (request,), (cancel,) = taken(scheduler, is_bulk=True), taken(scheduler, is_bulk=False)
    assert cancel.follows == request.number


@pytest.mark.parametrize("flow", [Flow(kind="barrier"), Flow(3, after=(1,))])
def test_a_frame_follows_the_large_messages_that_it_must_but_no_unsent_parts(flow):
    scheduler, receiver = Scheduler(), Resequencer()
    scheduler.put(LARGE, Flow(1))
    scheduler.put(LARGE, Flow(2, kind="part"))
    scheduler.put(b"done", flow)
    assert not taken(scheduler, is_bulk=False)
    message, (done,) = scheduler.take(is_bulk=True), taken(scheduler, is_bulk=False)
    assert receiver.add(done.number, done.follows, done.frame) == []
    assert receiver.add(message.number, message.follows, message.frame) == [LARGE, b"done"]


@pytest.mark.parametrize("kind", ["part", "message"])
def test_a_queue_that_bulk_has_filled_has_room_for_small_frames(kind):
    scheduler, frame, flow = Scheduler(), bytes(FRAME_BYTES_MAX), Flow(kind=kind)
    for _ in range(100):
        if scheduler.has_room(frame, flow):
            scheduler.put(frame, flow)
    assert len(scheduler.unsent()) < 100
    assert scheduler.has_room(b"small", flow)


def test_a_receiver_holds_the_window_of_a_sender_and_no_more():
    sender, receiver, frame = Scheduler(), Resequencer(), bytes(FRAME_BYTES_MAX)
    sender.fence()  # it never arrives
    for number in range(400):
        sender.put(frame if number < 30 else LARGE[1:], Flow(number))
    for it in taken(sender, is_bulk=True) + taken(sender, is_bulk=False):
        assert not receiver.add(it.number, it.follows, it.frame)
    with pytest.raises(ProtocolError, match="out of order"):
        _ = [receiver.add(number, 1, frame) for number in range(1_000, 1_005)]


def test_a_frame_with_an_offer_has_the_same_body_and_only_that_of_a_client_keeps_it():
    frame = encode_frame(1, "hub", b"\x01")
    assert decode_frame(with_offer(frame)).body == decode_frame(frame).body
    assert (without_offer(with_offer(frame)), without_offer(frame)) == (frame, None)
    hello = with_offer(encode_frame(CLIENT_CHANNEL, "me", b"\x01"))
    assert without_offer(hello) == hello


@pytest.mark.parametrize("size", [1, 3, 7, 100])
def test_records_are_told_from_frames_however_the_reads_cut_them(size):
    data, framer, got = framed([b"one"]) + record(b"two") + framed([b"three"]), Framer(takes_records=True), []
    for at in range(0, len(data), size):
        got += [(it, index in framer.records) for index, it in enumerate(framer.feed(data[at : at + size]))]
        framer.records.clear()
    assert got == [(b"one", False), (b"two", True), (b"three", False)]
