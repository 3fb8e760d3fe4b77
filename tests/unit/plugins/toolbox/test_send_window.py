"""The window of a transfer, on a link with a rate and a round trip."""

from collections import deque

import pytest

from mpreg_core import ns
from mpreg_core.toolbox import SendWindow
from mpreg_core.toolbox.send_window import WINDOW_BYTES_MIN


def transfer(window: SendWindow[int], bytes_s: float, round_trip_s: float, seconds: float) -> tuple[float, float]:
    """Return the share of the link that was used, and the longest wait in its queue."""
    now_s = free_s = queued_s = 0.0
    sent, arrivals = 0, deque[tuple[float, int]]()
    while now_s < seconds:
        while window.has_room:
            size = window.chunk_bytes
            sent, free_s = sent + size, max(free_s, now_s) + size / bytes_s
            queued_s = max(queued_s, free_s - now_s)
            window.on_sent(ns(now_s), sent, size)
            arrivals.append((free_s + round_trip_s, sent))
        now_s, chunk = arrivals.popleft()
        window.on_arrived(ns(now_s), chunk)
    return sent / bytes_s / free_s, queued_s


@pytest.mark.parametrize(("mbit", "round_trip_s"), [(1, 0.15), (5, 0.15), (5, 0.6), (100, 0.15), (100, 0.001)])
def test_a_transfer_fills_its_link_and_keeps_the_queue_short(mbit: int, round_trip_s: float) -> None:
    used, queued_s = transfer(SendWindow(), mbit * 125_000, round_trip_s, 20)
    assert used > 0.85
    assert queued_s < 1 + round_trip_s


def test_a_window_that_is_never_full_does_not_grow() -> None:
    window = SendWindow[int]()
    for chunk in range(100):
        window.on_sent(chunk, chunk, 10_000)
        window.on_arrived(chunk + 1, chunk)
    assert window.limit == WINDOW_BYTES_MIN


def test_after_a_loss_the_window_is_empty_and_small() -> None:
    window = SendWindow[int]()
    transfer(window, 10_000_000, 0.1, 2)
    window.on_lost()
    assert (list(window), window.has_room, window.limit) == ([], True, WINDOW_BYTES_MIN)
