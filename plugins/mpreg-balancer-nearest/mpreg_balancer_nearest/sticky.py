"""Chooses for a request with a key: the first candidate in the key's order that is within its bound.

A candidate with far more than its share of the calls passes a key on to the next (Mirrokni, Thorup and Zadimoghaddam
2018, "Consistent Hashing with Bounded Loads"). If the key's candidate is full, the request waits for it briefly.
"""

from collections.abc import Sequence

from mpreg_core import NS_PER_MS, NS_PER_S, BalancerCandidate, BalancerRequest

LOAD_FACTOR, LOAD_SLACK = 1.25, 8
"""The bound is this multiple of a candidate's share, plus the slack. The slack keeps a session together."""

SHORT_NS, WAIT_NS_MAX = 100 * NS_PER_MS, NS_PER_S
"""A queue is short if it has one request for each slot, or takes `SHORT_NS`."""


def by_key(now_ns: int, request: BalancerRequest, candidates: Sequence[BalancerCandidate]) -> BalancerCandidate | None:
    """Return the key's candidate, or the next one with room."""
    first = candidates[0]
    if first.in_flight + first.waiting > LOAD_SLACK:
        peers = [it for it in candidates if it.level == first.level]
        per_weight = LOAD_FACTOR * (1 + sum(map(_calls, peers))) / sum(it.weight for it in peers)
        first = next((it for it in peers if _calls(it) < per_weight * it.weight + LOAD_SLACK), first)
    if first.state != "full" or _is_worth_waiting(now_ns, request, first):
        return first
    return next((it for it in candidates if it.state != "full"), None)


def _is_worth_waiting(now_ns: int, request: BalancerRequest, it: BalancerCandidate) -> bool:
    if it.limit is None:  # another node has refused
        return False
    is_short = it.waiting < it.limit * max(1, SHORT_NS / (it.latency_ns or SHORT_NS))
    return is_short and now_ns - request.since_ns < min(WAIT_NS_MAX, (request.deadline_ns - request.since_ns) // 3)


def _calls(it: BalancerCandidate) -> int:
    return it.in_flight + it.waiting
