"""When the balancer `nearest` gives the turn of a candidate to a peer."""

from types import SimpleNamespace

import pytest

from mpreg_balancer_nearest.comparison import KEPT_MIN, is_busier, is_slower
from mpreg_core.units import NS_PER_MS

NOW_MS = 100_000


def candidate(latency_ms=50, *, in_flight=0, silent_ms=0, calls=20, **more):
    """Its latencies vary by 4 %. It has last answered `silent_ms` ago."""
    fields = {"weight": 1.0, "ramp": 1.0, "limit": None, "rtt_ns": 0, "unanswered": in_flight, **more}
    return SimpleNamespace(
        latency_ns=latency_ms * NS_PER_MS,
        latencies_ns=[round(latency_ms * NS_PER_MS * (0.98, 1.02)[number % 2]) for number in range(calls)],
        in_flight=in_flight,
        progress_ns=(NOW_MS - silent_ms) * NS_PER_MS,
        **fields,
    )


BUSIER = {
    "over twice the calls": (candidate(in_flight=5), candidate(in_flight=1), True),
    "twice the calls": (candidate(in_flight=4), candidate(in_flight=1), False),
    "twice the weight": (candidate(in_flight=5, weight=2), candidate(in_flight=1), False),
    "a heavier peer": (candidate(in_flight=3), candidate(in_flight=1, weight=2), True),
    "one long call more": (candidate(900, in_flight=3), candidate(900, in_flight=2), True),
    "as many long calls": (candidate(900, in_flight=3), candidate(900, in_flight=3), False),
    "a single long call": (candidate(900, in_flight=1), candidate(900), False),
    "long calls within a limit": (candidate(900, in_flight=3, limit=8), candidate(900, in_flight=2), False),
    "only its own calls are long": (candidate(900, in_flight=3), candidate(in_flight=2), False),
    "only the peer's calls are long": (candidate(in_flight=3), candidate(900, in_flight=2), False),
    "in slow start": (candidate(in_flight=3, ramp=0.5), candidate(in_flight=3), True),
    "within its share of slow start": (candidate(in_flight=2, ramp=0.5), candidate(in_flight=3), False),
    "slower in slow start": (candidate(100, in_flight=2, ramp=0.5), candidate(in_flight=3), True),
    "streams beside a peer in slow start": (candidate(in_flight=9, unanswered=1), candidate(ramp=0.5), False),
    "stalled": (candidate(in_flight=1, silent_ms=260), candidate(), True),
    "not yet stalled": (candidate(in_flight=1, silent_ms=240), candidate(), False),
    "idle": (candidate(silent_ms=900), candidate(), False),
    "stalled beside an unknown peer": (candidate(in_flight=1, silent_ms=900), candidate(0), False),
    "stalled beside an idle peer": (candidate(in_flight=1, silent_ms=900), candidate(silent_ms=900), True),
    "stalled beside a working peer": (candidate(in_flight=1, silent_ms=900), candidate(in_flight=1), True),
    "both stalled": (candidate(in_flight=1, silent_ms=900), candidate(in_flight=1, silent_ms=900), False),
}


@pytest.mark.parametrize("case", BUSIER)
def test_a_candidate_loses_its_turn_if_it_is_far_busier_or_has_stalled(case):
    it, other, loses = BUSIER[case]
    assert is_busier(NOW_MS * NS_PER_MS, it, other) == loses


SLOWER = {
    "clearly": (candidate(200), candidate(), True),
    "faster": (candidate(), candidate(200), False),
    "an unknown peer": (candidate(200), candidate(0), False),
    "by a small factor": (candidate(600), candidate(500), False),
    "by a small margin": (candidate(20), candidate(5), False),
    "after two calls": (candidate(200, calls=2), candidate(), False),
    "than two calls": (candidate(200), candidate(calls=2), False),
    "than a lighter peer": (candidate(200), candidate(weight=0.5), False),
    "than a peer in slow start": (candidate(200), candidate(ramp=0.5), False),
    "than a stalled peer": (candidate(200), candidate(in_flight=1, silent_ms=710, limit=8), False),
    "than a peer that is not yet stalled": (candidate(200), candidate(in_flight=1, silent_ms=690, limit=8), True),
    "than an idle peer": (candidate(200), candidate(silent_ms=9000), True),
    "than a peer whose calls may run in turn": (candidate(200), candidate(in_flight=4), False),
    "than such a peer, even in turn": (candidate(200), candidate(in_flight=3), True),
    "than a busy peer with a limit": (candidate(200), candidate(in_flight=4, limit=8), True),
    "than a silent peer that is no busier": (candidate(200, in_flight=1), candidate(in_flight=1, silent_ms=300), True),
    "than a silent peer that is busier": (candidate(200, in_flight=1), candidate(in_flight=2, silent_ms=300), False),
    "a hub with short calls": (candidate(200, rtt_ns=1), candidate(), False),
    "a hub with long calls": (candidate(900, rtt_ns=1), candidate(300), True),
}


@pytest.mark.parametrize("case", SLOWER)
def test_a_candidate_loses_its_turn_if_it_is_slower(case):
    it, other, loses = SLOWER[case]
    assert is_slower(NOW_MS * NS_PER_MS, it, other, draw=0.5, peers=2) == loses


def test_a_slow_candidate_keeps_a_few_turns_and_one_quick_call_clears_it():
    it, other = candidate(200), candidate()
    assert not is_slower(NOW_MS * NS_PER_MS, it, other, draw=0.9 * KEPT_MIN, peers=2)
    assert is_slower(NOW_MS * NS_PER_MS, it, other, draw=1.1 * KEPT_MIN, peers=2)
    it.latencies_ns.append(other.latency_ns)
    assert not is_slower(NOW_MS * NS_PER_MS, it, other, draw=0.5, peers=2)
