"""The ring keeps the latest time of a node, in the room that it has."""

import os

import pytest

from mpreg_core import NS_PER_S
from mpreg_recorder.input_log import Segment
from mpreg_recorder.ring import COMPRESSION_BYTES_MAX, REST_S, Ring

PER_S = 10
KEPT_S = 30
ROOM = 3_200_000


class Copy:
    """A snapshot that a child process writes for `took_s`."""

    def __init__(self, clock, took_s):
        self._clock, self.begun_ns, self.took_s = clock, clock[0], took_s

    def poll(self):
        return self._clock[0] - self.begun_ns >= self.took_s * NS_PER_S


def receive(kb_per_s, took_s):
    """A node receives so much for two minutes. Yields the age of the first and last input in the ring, each time."""
    clock = [0]
    ring = Ring(Copy(clock, 0), lambda: Copy(clock, took_s), 0, KEPT_S * NS_PER_S, ROOM)
    heard, load = [], b"x" * (kb_per_s * 1_000 // PER_S)
    for number in range(1, 120 * PER_S):
        clock[0] = number * NS_PER_S // PER_S
        heard.append(Segment(clock[0], load, 0))
        ring.keep(heard[-1])
        kept = list(ring.segments())
        assert sum(len(segment.entries) for segment in kept) <= ROOM
        if kept:  # all from the snapshot on, and nothing is missing
            first = kept[0].begun_ns * PER_S // NS_PER_S - 1
            assert kept == heard[first : first + len(kept)]
            assert ring.snapshot().begun_ns == (heard[first - 1].begun_ns if first else 0)
        begun_ns, end_ns = ring.snapshot().begun_ns, kept[-1].begun_ns if kept else ring.snapshot().begun_ns
        span = ring.span(clock[0])
        assert begun_ns <= span.begun_ns <= span.ended_ns <= end_ns + NS_PER_S // PER_S
        assert ("before the save" in span.warning) == (end_ns < clock[0])
        assert bool(span.warning) == (end_ns < clock[0] or begun_ns > max(0, clock[0] - KEPT_S * NS_PER_S))
        yield (clock[0] - begun_ns) / NS_PER_S, (clock[0] - end_ns) / NS_PER_S


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kb_per_s", "took_s", "least_s", "missing_s"),
    [
        (1, 1 / 8, KEPT_S, 0),  # a node at rest needs no new snapshot
        (10, 1 / 8, KEPT_S, 0),  # there is room for all
        (80, 1 / 8, 7, 0),  # the oldest part goes
        (2_000, 1 / 8, 0, 30),  # the whole room is full before the next snapshot may come
        (20, 1, 30, 0),  # a snapshot that takes long comes seldom
    ],
)
def test_the_latest_time_is_there_if_it_fits(kb_per_s, took_s, least_s, missing_s):
    ages = list(receive(kb_per_s, took_s))[KEPT_S * PER_S :]
    assert min(begun for begun, _ in ages) >= least_s
    assert max(end for _, end in ages) <= missing_s


@pytest.mark.slow
@pytest.mark.parametrize(("load", "is_small"), [(b"a member " * 10_000, True), (b"\x91" + os.urandom(90_000), False)])
def test_gossip_takes_little_room_if_it_repeats_itself(load, is_small):
    ring = Ring(Copy([0], 0), pytest.fail, 0, KEPT_S * NS_PER_S, 1_000_000)
    heard = [Segment(number, load, 0, repeats=True) for number in range(50)]
    for segment in heard:
        ring.keep(segment)
    assert all(segment.entries == load for segment in ring.segments())
    assert len(list(ring.segments())) == (50 if is_small else 11)


def test_a_node_at_rest_goes_on_with_its_old_snapshot():
    ring = Ring(Copy([0], 0), pytest.fail, 0, KEPT_S * NS_PER_S, ROOM)
    for second in range(1_000):
        ring.keep(Segment(second * NS_PER_S, b"hardly anything", 0))
    assert len(list(ring.segments())) == 1_000


@pytest.mark.parametrize(("expects_incident", "count"), [(False, 5), (True, 11)])
@pytest.mark.parametrize("size", [ROOM // 3, ROOM])
def test_the_number_of_snapshots_does_not_grow_with_the_rate(size, expects_incident, count):
    taken, load = [], bytes(size)
    ring = Ring(Copy([0], 0), lambda: taken.append(1) or Copy([0], 0), 0, KEPT_S * NS_PER_S, ROOM)
    for half in range(1, 2 * 110):
        ring.expects_incident = expects_incident
        ring.keep(Segment(half * NS_PER_S // 2, load, 0))
    assert len(taken) == count


def test_a_burst_of_more_than_the_room_leaves_no_gap():
    ring, load = Ring(Copy([0], 0), lambda: Copy([0], 0), 0, KEPT_S * NS_PER_S, ROOM), bytes(ROOM // 4)
    for second in (*range(1, 8), *range(200, 204)):
        ring.keep(Segment(second * NS_PER_S, load, 0))
        assert not ring.is_full


def test_compression_has_a_bound_in_each_period(monkeypatch):
    compressed, load = [], bytes(COMPRESSION_BYTES_MAX // 50)
    monkeypatch.setattr("mpreg_recorder.ring._compressed", lambda it: compressed.append(it.begun_ns) or it)
    ring, later_ns = Ring(Copy([0], 0), pytest.fail, 0, KEPT_S * NS_PER_S, 10**10), int(REST_S) * NS_PER_S
    for now_ns in [0] * 100 + [later_ns]:
        ring.keep(Segment(now_ns, load, 0, repeats=True))
    assert compressed == [0] * 50 + [later_ns]
