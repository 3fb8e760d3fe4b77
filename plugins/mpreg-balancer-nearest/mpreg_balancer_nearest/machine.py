"""The balancer `nearest`: weighted turns while there is room, and late binding when there is none.

Candidates take turns by their shares. Turns follow the golden ratio, a low-discrepancy sequence: they are as even as
round robin, and need no state that a change of the weights would upset. A candidate loses its turn to a peer that is
clearly faster, or else far less busy (the power of two choices, Mitzenmacher 2001) and not clearly slower.

A request never waits for one instance, unless it has a key. It takes the nearest free slot, or else the first one that
frees (Ousterhout et al. 2013, "Sparrow"). It leaves its region if it would wait longer than the detour takes.
"""

from bisect import bisect_right
from collections.abc import Sequence
from itertools import accumulate, groupby
from math import inf
from operator import attrgetter

from mpreg_balancer_nearest.comparison import LONG_NS, NOTABLE_NS, STALLED_NS, is_busier, is_slower
from mpreg_balancer_nearest.sticky import by_key
from mpreg_core import NS_PER_MS, BalancerCandidate, BalancerContext, BalancerRequest

GOLDEN = 0.6180339887498949
MIXING = 849
"""Multiplier that derives a second, uncorrelated draw from a turn. This one spaces a candidate's low draws evenly."""

OTHERS_COMPARED = 3

DETOUR_NS_MIN = 50 * NS_PER_MS
"""A detour counts as at least this long, or half a call. Without any queue, near slots would often be idle."""

UNKNOWN_RTT_NS = 100 * NS_PER_MS
"""Stands for the round trip to another region, unless its replies are faster."""

FIRST_REPLY_NS = 500 * NS_PER_MS
"""The rest of a burst waits at most so long for a service's first reply, which shows whether it is slow."""

TABLES_MAX = 16


class Turns:
    """The interval of [0, 1) that belongs to each of some candidates, and the candidates by level."""

    def __init__(self, candidates: Sequence[BalancerCandidate]) -> None:
        self.candidates = candidates
        self.levels = {level: list(peers) for level, peers in groupby(candidates, attrgetter("level"))}
        sums = list(accumulate(map(attrgetter("share"), candidates)))
        if not sums[-1]:  # the request has tried the nearer ones
            sums = list(accumulate(it.weight * it.ramp for it in self.levels[candidates[0].level]))
        self.bounds = [it / sums[-1] for it in sums]


class NearestBalancer:
    """Implements `Balancer`."""

    def __init__(self, context: BalancerContext) -> None:
        self._turn = context.rng.random()
        self._last: Turns | None = None
        self._tables: list[Turns] = []  # the last one used is the first

    def rank(self, now_ns: int, request: BalancerRequest) -> float:
        """A higher priority goes first."""
        return -request.priority

    def choose(
        self, now_ns: int, request: BalancerRequest, candidates: Sequence[BalancerCandidate]
    ) -> BalancerCandidate | None:
        """Return the candidate whose turn it is, or a better one."""
        if request.key:
            return by_key(now_ns, request, candidates)
        if (turns := self._last) is None or turns.candidates is not candidates:
            turns = self._last = self._turns_of(candidates)
        turn = self._turn = (self._turn + GOLDEN) % 1.0
        choice = candidates[bisect_right(turns.bounds, turn)]
        if choice.state != "free":
            return self._elsewhere(now_ns, request, choice, turns)
        if choice.latency_ns > NOTABLE_NS or (
            (calls := choice.in_flight) and (calls > 1 or now_ns - choice.progress_ns > STALLED_NS)
        ):
            return self._among_peers(now_ns, choice, turns.levels[choice.level])
        return choice

    def _turns_of(self, candidates: Sequence[BalancerCandidate]) -> Turns:
        found = next((it for it in self._tables if it.candidates is candidates), None) or Turns(candidates)
        self._tables = [found, *(it for it in self._tables if it is not found)][:TABLES_MAX]
        return found

    def _among_peers(
        self, now_ns: int, choice: BalancerCandidate, peers: Sequence[BalancerCandidate]
    ) -> BalancerCandidate:
        """Return one of a few free peers that is clearly faster, or far less busy and no slower. Else the choice."""
        start, is_timed = int(self._turn * 1e6), choice.latency_ns > NOTABLE_NS
        for step in range(min(OTHERS_COMPARED, len(peers))):
            other = peers[(start + step) % len(peers)]
            if (
                other is not choice
                and (
                    not (other.latency_ns > NOTABLE_NS and self._is_slower(now_ns, other, choice, peers))
                    if is_busier(now_ns, choice, other)
                    else is_timed and self._is_slower(now_ns, choice, other, peers)
                )
                and other.state == "free"
                and (choice.has_erred or not other.has_erred)
            ):
                return other
        return choice

    def _is_slower(
        self, now_ns: int, it: BalancerCandidate, other: BalancerCandidate, peers: Sequence[BalancerCandidate]
    ) -> bool:
        return is_slower(now_ns, it, other, self._turn * MIXING % 1, len(peers) - 1)

    def _elsewhere(
        self, now_ns: int, request: BalancerRequest, choice: BalancerCandidate, turns: Turns
    ) -> BalancerCandidate | None:
        """Return the nearest free candidate in place of a choice that is not free, or None if it is better to wait."""
        congested: list[BalancerCandidate] = []
        for level in dict.fromkeys((choice.level, *turns.levels)):
            peers = [it for it in turns.levels[level] if it.state != "full"]
            if not peers:
                continue
            detour_ns, waited_ns = _detour_ns(choice, peers[0]), now_ns - request.since_ns
            if congested and peers[0].level > choice.level:
                near = congested[0]
                ahead = near.unanswered if near.latency_ns > NOTABLE_NS and near.in_flight > near.unanswered else 1
                delay_ns = max(ahead * near.latency_ns, now_ns - near.progress_ns)
                if not near.latency_ns and delay_ns < min(FIRST_REPLY_NS, (request.deadline_ns - now_ns) / 10):
                    return None
                if delay_ns < max(LONG_NS, detour_ns):
                    break
            elif detour_ns > waited_ns and detour_ns > waited_ns + request.expected_wait_ns:
                break
            if free := [it for it in peers if it.state == "free"]:
                weights = list(accumulate(it.weight * it.ramp for it in free))
                return self._among_peers(now_ns, free[bisect_right(weights, self._turn * 1e6 % 1 * weights[-1])], free)
            congested += peers
        return _least_congested(now_ns, choice, congested) if congested else None


def _least_congested(now_ns: int, near: BalancerCandidate, congested: Sequence[BalancerCandidate]) -> BalancerCandidate:
    """Return the candidate with the least work ahead of a new request.

    The same number of calls is more work for a slower one. Streams that run already are not ahead.
    """
    is_timed = all(it.latency_ns for it in congested)

    def work(it: BalancerCandidate) -> float:
        each = max(it.latency_ns, now_ns - it.progress_ns) if is_timed else 1
        # A local hub does not know the size of another region, so that weighs at least as much as a near candidate.
        weight = it.weight * it.ramp if it.region == near.region else max(it.weight, near.weight)
        return (it.unanswered + 1) * each / weight

    return min(congested, key=work)


def _detour_ns(near: BalancerCandidate, far: BalancerCandidate) -> float:
    """Return the time that a request loses by leaving the level of `near`."""
    if far.level <= near.level:
        return 0.0
    return max(_rtt_ns(far) - _rtt_ns(near), min(DETOUR_NS_MIN, near.latency_ns / 2))


def _rtt_ns(candidate: BalancerCandidate) -> float:
    return min(UNKNOWN_RTT_NS, candidate.latency_ns or inf) if candidate.rtt_ns == inf else candidate.rtt_ns
