"""Decides whether a candidate loses its turn to a peer."""

from collections.abc import Sequence
from statistics import fmean

from mpreg_core import NS_PER_MS, BalancerCandidate

BUSIER = 2
"""A candidate loses its turn if it has more than this many times the weighted calls in flight of another."""

LONG_NS = 250 * NS_PER_MS
"""Longer calls may queue inside an instance without a limit for a long time, so there any difference counts."""

STALLED_NS, STALLED_TIMES = 100 * NS_PER_MS, 3
"""So does one without a reply for this multiple of another's latency, plus this margin."""

SLOWER, NOTABLE_NS = 1.25, 20 * NS_PER_MS
"""A latency is clearly longer than another if it is so by this factor and this margin."""

KEPT_MIN = 0.1
"""A slower candidate keeps this fraction of its turns, so that its latency stays known."""

TRIMMED = 2
"""So many of a candidate's longest calls do not count against it. They may be a cold start or a pause."""

RECENT = 3
"""So many calls show that a candidate is no longer slow."""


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


def is_slower(it: BalancerCandidate, other: BalancerCandidate, draw: float) -> bool:
    """True if a candidate loses this turn to a faster one. `draw` is uniform in [0, 1).

    It loses none to one with a lower weight. One without a limit may have no slot, so it must be no busier.
    """
    if not 0 < other.latency_ns < it.latency_ns or other.weight * other.ramp < it.weight:
        return False
    if other.limit is None and other.in_flight / other.weight > it.in_flight / it.weight:
        return False
    own, others = it.latencies_ns, other.latencies_ns
    if min(len(own), len(others)) <= TRIMMED:
        return False
    own_ns, other_ns = _sustained_ns(own), fmean(others)
    if it.rtt_ns and other_ns < LONG_NS:  # a hub that lost turns for a few costly calls would look like an outlier
        return False
    return SLOWER * other_ns < own_ns - NOTABLE_NS and draw > max(KEPT_MIN, (SLOWER * other_ns / own_ns) ** 4)


def _sustained_ns(latencies_ns: Sequence[int]) -> float:
    """Return the trimmed mean, or the longest of the last calls if that is less.

    The estimate errs low. A candidate that loses its turns gets few calls, so it would correct a high one slowly.
    """
    return min(fmean(sorted(latencies_ns)[:-TRIMMED]), max(latencies_ns[-RECENT:]))
