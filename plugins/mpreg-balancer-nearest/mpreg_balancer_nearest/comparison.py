"""Decides whether a candidate loses its turn to a peer."""

from mpreg_core import NS_PER_MS, BalancerCandidate

BUSIER = 2
"""A candidate loses its turn if it has more than this many times the weighted calls in flight of another."""

LONG_NS = 250 * NS_PER_MS
"""Longer calls may queue inside an instance without a limit for a long time, so there any difference counts."""

STALLED_NS, STALLED_TIMES = 100 * NS_PER_MS, 3
"""So does one without a reply for this multiple of another's latency, plus this margin."""


def is_busier(now_ns: int, it: BalancerCandidate, other: BalancerCandidate) -> bool:
    """True if a candidate has far more calls in flight than another, or answers none of them while the other does.

    During slow start, `BUSIER` does not apply, and the bound shrinks by the ratio of latencies if it is the slower one.
    """
    margin, other_ns = BUSIER * it.ramp / other.ramp, other.latency_ns
    calls = it.unanswered if margin > BUSIER else it.in_flight  # else older streams would end the other's slow start
    if margin < BUSIER:
        margin *= (other_ns / it.latency_ns if 0 < other_ns < it.latency_ns else 1) / BUSIER
    elif other_ns > LONG_NS and margin == BUSIER and it.latency_ns > LONG_NS and it.limit is None:
        margin = (other.in_flight + 0.5) / (other.in_flight + 1)
    if calls > 1 and calls / it.weight > margin * (other.in_flight + 1) / other.weight:
        return True
    stalled_ns = now_ns - STALLED_NS - STALLED_TIMES * other_ns
    if it.progress_ns >= stalled_ns or not (it.unanswered and other_ns):
        return False
    return not other.unanswered or other.progress_ns >= stalled_ns
