"""Two ends of a call, joined by a path that keeps the order and loses segments."""

from collections import deque
from random import Random

import pytest

from mpreg_client.parts.channel import ITEM_COST_MIN, KEPT_COST_MAX, Channel, cost_of
from mpreg_client.parts.messages import End, Segment, segment_of
from mpreg_core import InvalidInputError

WINDOW, LARGEST = 8 * ITEM_COST_MIN, 6_000


@pytest.mark.parametrize("seed", range(30))
def test_items_arrive_once_and_in_order_within_the_window(seed):
    rng, now_s = Random(seed), 0.0
    loss = rng.choice((0, 0.1, 0.5))
    ends, wires, got = [Channel("c", WINDOW, WINDOW, now_s) for _ in range(2)], (deque(), deque()), ([], [])
    sent = [[rng.randbytes(rng.choice((1, 600, LARGEST))) for _ in range(rng.randrange(40))] for _ in ends]
    left, carried = [deque(it) for it in sent], 0
    while any(it.receiver.end is None or it.receiver.items for it in ends):
        now_s += rng.choice((0, 0.01, 0.3))
        assert now_s < 5_000, "it is stuck"
        at, step = rng.randrange(2), rng.choice(("put", "send", "receive", "read"))
        it = ends[at]
        if step == "put" and not left[at]:
            it.end(End())
        elif step == "put" and it.sender.has_credit:
            it.sender.put(left[at].popleft())
        elif step == "send" and (segment := it.next_segment(now_s)) and rng.random() >= loss:
            wires[1 - at].append(segment.encode())
            carried += len(segment.items)
        elif step == "receive" and wires[at]:
            it.on_segment(segment_of(wires[at].popleft()), now_s)
        elif step == "read" and it.receiver.items:
            got[1 - at].append(it.receiver.take())
        assert sum(map(cost_of, it.receiver.items)) < WINDOW + LARGEST
    assert [*got] == sent
    assert loss or carried == sum(map(len, sent)), "nothing is repeated without a loss"


@pytest.mark.parametrize(
    ("segment", "error"),
    [(Segment("c", items=[b"x"] * 9), "within a credit of 4096 bytes"), (Segment("c", received=1), "at most 0 ackn")],
)
def test_a_peer_that_breaks_the_rules_is_told_which(segment, error):
    with pytest.raises(InvalidInputError, match=error):
        Channel("c", WINDOW, 0, 0.0).on_segment(segment, 0.0)


def test_endless_credit_without_acknowledgements_takes_bounded_memory():
    sender = Channel("c", 0, 2**60, 0.0).sender
    sender.put(bytes(KEPT_COST_MAX))
    sender.take()
    assert not sender.has_credit


def test_two_ends_that_have_sent_all_fall_silent():
    one, other = Channel("c", 10**6, 10**6, 0.0), Channel("c", 10**6, 10**6, 0.0)
    for it in (one, other):
        it.sender.put(bytes(100_000))
        it.end(End())
    for _ in range(3):
        for sender, receiver in ((one, other), (other, one)):
            if segment := sender.next_segment(0.0):
                receiver.on_segment(segment, 0.0)
    assert all(it.is_flushed and it.next_segment(1.0) is None for it in (one, other))
