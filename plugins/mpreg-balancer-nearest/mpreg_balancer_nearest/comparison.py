"""Decides whether a candidate loses its turn to a peer."""

from collections.abc import Sequence
from itertools import accumulate
from math import dist, erfc, exp, log, log1p, sqrt

from mpreg_core import NS_PER_MS, BalancerCandidate

BUSIER = 2
"""A candidate loses its turn if it has more than this many times the weighted calls in flight of another."""

LONG_NS = 250 * NS_PER_MS
"""Longer calls may queue inside an instance without a limit for a long time, so there any difference counts."""

STALLED_NS, STALLED_TIMES = 100 * NS_PER_MS, 3
"""So does one without a reply for this multiple of another's latency, plus this margin."""

SLOWER, NOTABLE_NS = 1.25, 20 * NS_PER_MS
"""A latency is clearly longer than another if it is so by this factor and this margin."""

SIGNIFICANCE = 0.15
"""A candidate loses turns once its p-value is below this level, and keeps them in proportion to that value.

The level is high, because an error only moves calls to an equal peer. The peers share it (Bonferroni).
"""

KEPT_MIN = 0.015
"""A slower candidate keeps this fraction of its turns, so that its latency stays known. The p99 hardly notices that."""

FEW = 2
"""So many calls prove nothing. After n calls, a candidate keeps `(FEW / n) ** 2` of its turns, so bad luck ends."""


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


def is_slower(now_ns: int, it: BalancerCandidate, other: BalancerCandidate, draw: float, peers: int) -> bool:
    """True if this request is better off at `other`, one of so many `peers`. `draw` is uniform in [0, 1).

    A candidate loses no turn to one with a lower weight, or one that has stalled. One without a limit may have a single
    slot. So if it is busier, it must be the faster one even if its calls run in turn.
    """
    it_ns, other_ns = it.latency_ns, other.latency_ns
    if not 0 < other_ns < it_ns or other.weight * other.ramp < it.weight:
        return False
    silent_ns = now_ns - other.progress_ns if other.unanswered else 0
    if silent_ns > STALLED_NS + STALLED_TIMES * it_ns:
        return False
    if (
        other.limit is None
        and other.in_flight / other.weight > it.in_flight / it.weight
        and (other.in_flight + 1) * max(other_ns, silent_ns) / other.weight > (it.in_flight + 1) * it_ns / it.weight
    ):
        return False
    own, others = it.latencies_ns, other.latencies_ns
    if draw < KEPT_MIN or draw * min(len(own), len(others)) ** 2 < FEW**2:
        return False
    if it.rtt_ns and sum(others) < LONG_NS * len(others):
        return False  # a hub that lost turns for a few costly calls would look like an outlier
    return _p_value(own, others) < draw * SIGNIFICANCE / peers


def _p_value(own_ns: Sequence[int], others_ns: Sequence[int]) -> float:
    """Return the probability that an equal candidate looks as slow. It is 1 if its last calls were not clearly slower.

    It is a z-test of the logarithms, which are far less skewed than latencies. It takes the larger of the two
    variances, so one long call adds as much doubt as evidence.

    Any number of last calls can clear a candidate, as in a CUSUM test (Page 1954). One that has lost its turns gets few
    calls, so it would take long to replace all its latencies.
    """
    others = list(map(log1p, others_ns))
    other_mean = sum(others) / len(others)
    bound = log(max(SLOWER * exp(other_mean), exp(other_mean) + NOTABLE_NS))
    if any(excess <= 0 for excess in accumulate(log1p(it) - bound for it in reversed(own_ns))):
        return 1.0
    own = list(map(log1p, own_ns))
    mean = sum(own) / len(own)
    deviation = max(_deviation(own, mean), _deviation(others, other_mean))
    return erfc((mean - other_mean) / (deviation * sqrt(2 / len(own) + 2 / len(others)))) / 2 if deviation else 0.0


def _deviation(values: Sequence[float], mean: float) -> float:
    """Return the standard deviation. `statistics.stdev` is exact, and far too slow."""
    return dist(values, [mean] * len(values)) / sqrt(len(values) - 1)
