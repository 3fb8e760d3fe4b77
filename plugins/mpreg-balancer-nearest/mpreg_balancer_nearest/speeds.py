"""Tells faster candidates from those that have only had cheaper requests."""

from collections.abc import Sequence

from msgspec import Struct

from mpreg_balancer_nearest.comparison import LONG_NS
from mpreg_core import NS_PER_MS, BalancerCandidate

SLOWER, NOTABLE_NS = 1.25, 20 * NS_PER_MS
"""A latency is clearly longer than another if it is so by this factor and this margin."""

KEPT_MIN = 0.1
"""A slower candidate keeps this fraction of its turns, so that its latency stays known."""

SAMPLES_MAX = 32


class Mean(Struct):
    """The mean of a candidate's latency, which was `last_ns` at the last sample."""

    mean_ns: float = 0.0
    last_ns: float = 0.0
    samples: float = 0.0
    """Each counts half, so that the first ones fade. They are those of the shortest requests."""


class Speeds:
    """The long-term latency of each candidate. Its own average follows the last few requests."""

    def __init__(self) -> None:
        self._means: dict[str, Mean] = {}

    def is_slower(self, it: BalancerCandidate, other: BalancerCandidate, draw: float) -> bool:
        """True if a candidate loses this turn to a faster one. `draw` is uniform in [0, 1).

        It loses none to one with a lower weight. One without a limit may have no slot, so it must be no busier.
        """
        own_ns, other_ns = self._mean_ns(it), self._mean_ns(other)
        if not 0 < SLOWER * other_ns < own_ns - NOTABLE_NS or other.weight * other.ramp < it.weight:
            return False
        if it.rtt_ns and other_ns < LONG_NS:  # a hub that lost turns for a few costly calls would look like an outlier
            return False
        if other.limit is None and other.in_flight / other.weight > it.in_flight / it.weight:
            return False
        return other.latency_ns < it.latency_ns and draw > max(KEPT_MIN, (SLOWER * other_ns / own_ns) ** 4)

    def keep(self, known: Sequence[Sequence[BalancerCandidate]]) -> None:
        """Forget the candidates that are gone, once they are the majority."""
        if len(self._means) > 2 * sum(map(len, known)):
            ids = {it.id for candidates in known for it in candidates}
            self._means = {name: it for name, it in self._means.items() if name in ids}

    def _mean_ns(self, it: BalancerCandidate) -> float:
        mean = self._means.get(it.id) or self._means.setdefault(it.id, Mean())
        if (latency_ns := it.latency_ns) != mean.last_ns:
            mean.last_ns, mean.samples = latency_ns, min(SAMPLES_MAX, mean.samples + 0.5)
            mean.mean_ns += (latency_ns - mean.mean_ns) / max(1, mean.samples)
        return mean.mean_ns
