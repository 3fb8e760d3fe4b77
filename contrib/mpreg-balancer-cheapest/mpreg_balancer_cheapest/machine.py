"""The balancer `cheapest`: the cheapest region that has room and meets the latency target, or else the fastest one.

A candidate's latency is measured only while it gets requests. So one that misses the target gets a single request
after each probe interval, unless its round trip alone is too long.
"""

from collections.abc import Sequence
from math import inf

from mpreg_balancer_cheapest.options import CheapestOptions
from mpreg_core import NS_PER_MS, BalancerCandidate, BalancerContext, BalancerRequest, ns


class CheapestBalancer:
    """Implements `Balancer`."""

    def __init__(self, context: BalancerContext, options: CheapestOptions) -> None:
        self._rng = context.rng
        self._costs = options.costs
        self._target_ns = options.target_ms * NS_PER_MS
        self._probe_interval_ns = ns(options.probe_interval_s)

    def choose(
        self, now_ns: int, request: BalancerRequest, candidates: Sequence[BalancerCandidate]
    ) -> BalancerCandidate | None:
        """Choose the region, and then one of its nearest candidates. Wait if all are full."""
        usable = [it for it in candidates if it.state != "full"]
        if not usable:
            return None
        if timely := [it for it in usable if self._may_meet_target(now_ns, it)]:
            best = min(timely, key=lambda it: self._costs.get(it.region, inf))
        else:
            best = min(usable, key=lambda it: it.latency_ns or it.rtt_ns)
        if request.key:
            return next(it for it in candidates if it.region == best.region)
        peers = [it for it in timely or usable if (it.region, it.level) == (best.region, best.level)]
        two = self._rng.choices(peers, [it.weight for it in peers], k=2)
        return min(two, key=lambda it: it.in_flight / it.weight)

    def rank(self, now_ns: int, request: BalancerRequest) -> float:
        """A higher priority goes first."""
        return -request.priority

    def _may_meet_target(self, now_ns: int, candidate: BalancerCandidate) -> bool:
        if self._target_ns < candidate.rtt_ns < inf:
            return False
        is_probe_due = not candidate.in_flight and now_ns - candidate.progress_ns >= self._probe_interval_ns
        return candidate.latency_ns <= self._target_ns or is_probe_due
