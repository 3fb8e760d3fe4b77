"""The decisions: back-off, evidence, and when a connection is given up."""

from random import Random

import pytest

from mpreg_core import Endpoint
from mpreg_transport_tcp.machine import (
    ENDPOINTS_MAX,
    FLOOD_PER_S,
    FLOOD_SAMPLE,
    ConnectionTimeouts,
    EvidenceLimiter,
    FloodDetector,
    ReconnectDelays,
)

PEER = Endpoint("10.0.0.1", 8081)


def test_waits_double_from_50_ms_to_5_s_and_are_cut_by_up_to_half() -> None:
    backoff = ReconnectDelays(Random(1))
    assert backoff.wait_s(PEER, 0.0) <= 0
    for attempt in range(12):
        backoff.failed(PEER, 100.0)
        whole = min(5.0, 0.05 * 2**attempt)
        assert whole / 2 <= backoff.wait_s(PEER, 100.0) <= whole
    assert backoff.wait_s(PEER, 105.1) <= 0


def test_a_success_makes_the_next_wait_short_again() -> None:
    backoff = ReconnectDelays(Random(1))
    for _ in range(8):
        backoff.failed(PEER, 0.0)
    backoff.succeeded(PEER)
    assert backoff.wait_s(PEER, 0.0) <= 0
    backoff.failed(PEER, 0.0)
    assert backoff.wait_s(PEER, 0.0) <= 0.05


def test_a_host_that_connects_may_be_tried_at_once_and_so_may_each_name() -> None:
    backoff, named, other = ReconnectDelays(Random(1)), Endpoint("hub.example", 8081), Endpoint("10.0.0.2", 8081)
    for to in (PEER, named, other) * 8:
        backoff.failed(to, 0.0)
    backoff.heard_from(PEER.host)
    assert [backoff.wait_s(to, 0.0) <= 0 for to in (PEER, named, other)] == [True, True, False]
    backoff.failed(PEER, 0.0)
    assert backoff.wait_s(PEER, 0.0) >= 2.5, "a host that can only call out still costs few attempts"


@pytest.mark.parametrize(("share", "is_there"), [(0.9, False), (1.1, True)])
def test_datagrams_are_a_crowd_by_their_rate_until_fewer_come(share: float, is_there: bool) -> None:
    now = 10.0
    crowd = FloodDetector(lambda: now)
    crowd.add(FLOOD_SAMPLE)
    now += FLOOD_SAMPLE / (FLOOD_PER_S * share)
    crowd.add(FLOOD_SAMPLE - 1)
    assert not crowd.is_there
    crowd.add(1)
    assert crowd.is_there is is_there
    now += 1.0
    crowd.add(FLOOD_SAMPLE)
    assert not crowd.is_there


@pytest.mark.slow
def test_many_dead_endpoints_do_not_fill_the_memory() -> None:
    backoff, limiter = ReconnectDelays(Random(1)), EvidenceLimiter()
    for port in range(ENDPOINTS_MAX + 10):
        backoff.failed(Endpoint("h", port), 100.0)
        assert limiter.passes(Endpoint("h", port), "refused", 100.0) is (port < ENDPOINTS_MAX)
    assert backoff.wait_s(Endpoint("h", 9), 100.0) <= 0  # the oldest were let go
    assert backoff.wait_s(Endpoint("h", 10), 100.0) > 0
    for port in range(10, ENDPOINTS_MAX + 10):
        assert limiter.passes(Endpoint("h", port), "refused", 101.5)  # there is room again
    assert len(limiter._passed_at) == ENDPOINTS_MAX


def test_a_full_table_of_evidence_lets_go_of_what_was_reported_longest_ago(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("mpreg_transport_tcp.machine.ENDPOINTS_MAX", 3)
    limiter = EvidenceLimiter()
    for port, now in ((1, 0.0), (2, 0.0), (1, 1.5), (3, 1.5), (4, 1.6)):  # the last one in place of 2
        assert limiter.passes(Endpoint("h", port), "refused", now)
    assert not limiter.passes(Endpoint("h", 5), "refused", 1.6)


def test_evidence_passes_once_a_second_for_each_kind_and_peer() -> None:
    limiter = EvidenceLimiter()
    rows = [
        (PEER, "refused", 0.0, True),
        (PEER, "refused", 0.5, False),
        (PEER, "reset", 0.5, True),
        (Endpoint("10.0.0.2", 8081), "refused", 0.5, True),
        (PEER, "refused", 1.0, True),
        (PEER, "refused", 1.9, False),
    ]
    assert [limiter.passes(peer, kind, now) for peer, kind, now, _ in rows] == [passes for *_, passes in rows]


Look = tuple[float, int, int, bool, str]  # when, frames in, writes, half a frame there -> verdict


@pytest.mark.parametrize(
    ("inbound", "looks"),
    [
        pytest.param(True, [(5, 0, 0, False, ""), (10, 0, 0, False, "late")], id="no first frame from who connected"),
        pytest.param(False, [(10, 0, 0, False, ""), (100, 0, 0, False, "idle")], id="who listens need not speak"),
        pytest.param(True, [(5, 1, 0, True, ""), (14, 1, 0, True, ""), (15, 1, 0, True, "late")], id="half a frame"),
        pytest.param(
            True, [(5, 1, 0, False, ""), (9, 1, 0, True, ""), (19, 1, 0, True, "late")], id="half a frame after a pause"
        ),
        pytest.param(
            True, [(5, 1, 0, True, ""), (14, 2, 0, True, ""), (23, 3, 0, True, "")], id="a half frame at every look"
        ),
        pytest.param(True, [(5, 1, 0, True, ""), (15, 1, 7, True, "late")], id="answers do not excuse half a frame"),
        pytest.param(True, [(5, 1, 0, True, ""), (9, 2, 0, False, ""), (99, 2, 0, False, "")], id="then whole"),
        pytest.param(True, [(5, 1, 0, False, ""), (105, 1, 0, False, "idle")], id="idle"),
        pytest.param(False, [(90, 0, 1, False, ""), (180, 0, 2, False, "")], id="writes keep it"),
    ],
)
def test_a_connection_is_given_up_when(inbound: bool, looks: list[Look]) -> None:
    watch = ConnectionTimeouts(0.0, timeout_s=10.0, idle_s=100.0, inbound=inbound)
    assert [watch.look(now, came, went, partial=half) for now, came, went, half, _ in looks] == [
        verdict for *_, verdict in looks
    ]
