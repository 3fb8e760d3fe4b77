"""The balancer `prefix`: the earliest expected first item, by wait, round trip and uncached work.

It weighs a cached prefix against load as Preble does (Srivatsa et al., ICLR 2025). But it binds late, as SkyWalker does
(Xia et al. 2026): a request takes a free slot, and waits for a full candidate no longer than that saves.

Nodes do not share what they know. So all of them send an unknown prefix to the same node of a locality, by rendezvous
hashing. If another node has seen it before, that one knows its instance.
"""

from collections import OrderedDict, deque
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from hashlib import blake2b
from math import inf, log

from mpreg_balancer_prefix.costs import CostModel, is_mostly_new
from mpreg_balancer_prefix.index import Cache, Lookup, Match, PrefixIndex
from mpreg_core import (
    NS_PER_MS,
    NS_PER_S,
    Affinity,
    BalancerCall,
    BalancerCandidate,
    BalancerContext,
    BalancerRequest,
    CallOutcome,
)

NO_AFFINITY = Affinity(0)

TIE_SHARE, TIE_NS = 0.05, 5 * NS_PER_MS
"""Two estimates that differ by less than the sum of these are equal."""

LOAD_FACTOR, LOAD_SLACK = 1.25, 8
"""A candidate gets no more than this multiple of its share of the calls, plus the slack (Mirrokni et al. 2018)."""

UNKNOWN_RTT_NS = 100 * NS_PER_MS

RATIOS_MAX, RATIOS_NS = 8, 30 * NS_PER_S
"""A candidate is as slow as all but one of so many calls show. After this time without one, it gets a call."""

SLOWER = 1.5
"""A smaller ratio may be chance."""

REUSE_REQUESTS = 256
"""If none of so many requests had a known prefix, the hubs balance by load alone."""

AHEAD_SHARE = 0.5
"""The work ahead of a request counts less than its own, which also delays the requests behind it."""

WAIT_WEIGHT = 2
"""Waiting counts so many times against a round trip, because a request that leaves also shortens the queue."""

CHANCE_MIN = 0.25
"""A request begins to wait only if so many slots are expected to free meanwhile."""

HOLD_SMOOTHING = 0.05

REQUESTS_MAX, CANDIDATES_MAX = 2_048, 2_048
"""The least recently used beyond these are forgotten."""


@dataclass(slots=True)
class Asked:
    """A request that has not started. `passed_ns` is when it first passed up a free slot."""

    affinity: Affinity
    passed_ns: int | None = None


@dataclass(slots=True)
class Started:
    """A call whose first item is `due_ns`, the `match` and the cost `ahead` that it found, and its `new` hashes.

    It has started `beside` so many calls, if its candidate is an instance without a limit.
    """

    cache: Cache
    cost: int
    common: int
    uncached: float
    match: Match | None
    ahead: float
    beside: int | None
    new: list[str]
    due_ns: float


@dataclass(slots=True)
class Known:
    """What is known of a candidate. `started` are its calls without an item, and `uncached` is their sum.

    `claims_ns` are the times before its last calls were sent, and `ratios` their latencies over the expected ones.
    """

    cache: Cache
    rtt_ns: float = 0.0
    capacity: float = 1.0
    ramp: float = 0.0
    beside: int | None = None
    started: dict[BalancerCall, Started] = field(default_factory=dict)
    uncached: float = 0.0
    claims_ns: deque[int] = field(default_factory=lambda: deque(maxlen=RATIOS_MAX))
    ratios: deque[float] = field(default_factory=lambda: deque(maxlen=RATIOS_MAX))
    slowness: float = 1.0
    timed_ns: int = 0

    def update(self, now_ns: int, it: BalancerCandidate) -> None:
        if it.ramp < self.ramp and not it.rtt_ns:  # slow start has begun anew, so the instance has restarted
            self.cache.is_lost, self.cache = True, Cache(it.id)
        self.ramp, self.capacity = it.ramp, it.capacity or 1.0
        self.beside = it.in_flight if it.limit is None and not it.rtt_ns else None
        if now_ns - self.timed_ns > RATIOS_NS:
            self.slowness = 1.0

    def on_ratio(self, now_ns: int, ratio: float) -> None:
        self.ratios.append(ratio)
        least = sorted(self.ratios)[1] if len(self.ratios) == RATIOS_MAX else 1.0
        self.slowness, self.timed_ns = least if least >= SLOWER else 1.0, now_ns

    def take(self, call: BalancerCall) -> Started | None:
        """Remove a call from the `started` ones."""
        if (it := self.started.pop(call, None)) is not None:
            self.uncached = self.uncached - it.uncached if self.started else 0.0
        return it


class PrefixBalancer:
    """Implements `Balancer` and `CallObserver`."""

    def __init__(self, context: BalancerContext) -> None:
        self._node, self._rng = context.node, context.rng
        self._index, self._costs = PrefixIndex(), CostModel()
        self._asked: OrderedDict[str, Asked] = OrderedDict()
        self._known: OrderedDict[str, Known] = OrderedDict()
        self._unmatched = 0  # the calls since the last one with a known prefix
        self._hold_ns = 0.0  # the mean time for which a call has its slot

    def rank(self, now_ns: int, request: BalancerRequest) -> float:
        """A higher priority goes first."""
        return -request.priority

    def choose(
        self, now_ns: int, request: BalancerRequest, candidates: Sequence[BalancerCandidate]
    ) -> BalancerCandidate | None:
        """Return the best candidate with room, unless waiting for a full one is expected to be faster."""
        asked = self._asked[request.id] = self._asked.get(request.id) or Asked(request.affinity or NO_AFFINITY)
        if len(self._asked) > REQUESTS_MAX:
            self._asked.popitem(last=False)
        for it in candidates:
            self._know(it.id).update(now_ns, it)
        found = self._index.look_up(asked.affinity)
        if not (usable := _within_bound(candidates)):
            return None
        delay_ns = partial(self._delay_ns, now_ns, asked.affinity.cost, found)
        delays = {it: delay_ns(it, self._know(it.id).slowness) for it in usable}
        if sound := [delays[it] for it in usable if not it.has_erred]:  # one that fails fast looks idle
            delays |= {it: max(delays[it], min(sound)) for it in usable if it.has_erred}
        best = min(usable, key=delays.__getitem__)
        least_ns, slowness = delays[best], self._know(best.id).slowness
        full = (it for it in candidates if it.state == "full")  # none is awaited for its speed, which may be chance
        savings = {it: least_ns - delay_ns(it, max(slowness, self._know(it.id).slowness)) for it in full}
        has_time = 2 * now_ns < request.since_ns + request.deadline_ns
        if has_time and savings and (awaited := self._awaited(now_ns, request, asked, best, savings)):
            return awaited[0] if len(awaited) == 1 else None
        tied = [it for it in usable if delays[it] <= least_ns * (1 + TIE_SHARE) + TIE_NS]
        tied = [it for it in tied if it.level == tied[0].level]
        choice = self._among_equals(request, asked.affinity.cost, tied, candidates, found)
        self._know(choice.id).rtt_ns = _rtt_ns(choice)  # one hub may lead to several regions
        return None if has_time and self._is_early(now_ns, choice, found) else choice

    def _is_early(self, now_ns: int, it: BalancerCandidate, found: Lookup) -> bool:
        """Return True if a candidate is still taking in a prefix for another call, and waiting halves that time."""
        if (match := found.matches.get(it.id)) is None:
            return False
        writer = next((each for each in self._know(it.id).started.values() if match.name in each.new), None)
        if writer is None:
            return False
        saving_ns = self._costs.work_ns(self._costs.cached(match) - max(found.common, writer.cost - writer.uncached))
        return saving_ns > 2 * max(TIE_NS, abs(writer.due_ns - now_ns))

    def _delay_ns(self, now_ns: int, cost: int, found: Lookup, it: BalancerCandidate, slowness: float) -> float:
        """Return the expected time from a start at a candidate to the first item. All have a common prefix."""
        known = self._know(it.id)
        cached = max(found.common, self._costs.cached(found.matches.get(it.id)))
        delay_ns = self._costs.latency_ns(cost - cached, AHEAD_SHARE * known.uncached / known.capacity)
        delay_ns *= slowness
        if known.beside:
            delay_ns += self._costs.hidden_wait_ns(known.beside, self._hold_ns or delay_ns)
        way_ns = _rtt_ns(it) + min(_rtt_ns(it), min(known.claims_ns, default=0))
        if it.state == "congested":  # overdue calls show a queue inside it
            delay_ns += max(0.0, max((now_ns - each.due_ns - way_ns for each in known.started.values()), default=0))
        return delay_ns + way_ns

    def _awaited(
        self,
        now_ns: int,
        request: BalancerRequest,
        asked: Asked,
        free: BalancerCandidate,
        savings: Mapping[BalancerCandidate, float],
    ) -> list[BalancerCandidate]:
        """Return the full candidates that are worth waiting for, given the time that each saves over a `free` one.

        Against a farther one, all of the request's wait counts. Against a peer, only that for which it has passed up
        a slot does, because under a backlog another request takes that slot (Zaharia et al. 2010, "Delay Scheduling").
        """
        waited_ns = now_ns - request.since_ns + request.expected_wait_ns
        passed_ns = now_ns - (asked.passed_ns or now_ns)
        limits = {
            it: saving_ns - (WAIT_WEIGHT * waited_ns if it.level < free.level else passed_ns)
            for it, saving_ns in savings.items()
        }
        awaited = [it for it, limit_ns in limits.items() if limit_ns > 0]
        if asked.passed_ns is None:
            if sum(limits[it] * max(1, it.in_flight) for it in awaited) < CHANCE_MIN * self._hold_ns:
                return []
            asked.passed_ns = now_ns
        return awaited

    def _among_equals(
        self,
        request: BalancerRequest,
        cost: int,
        tied: Sequence[BalancerCandidate],
        candidates: Sequence[BalancerCandidate],
        found: Lookup,
    ) -> BalancerCandidate:
        """Decide by the key, by a match of most of the prompt, by the node for an unknown one, and then by load."""
        if len(tied) == 1 or request.key:
            return tied[0]
        most = max(found.common, cost / 2)
        tied = [it for it in tied if it.id in found.matches and found.matches[it.id].cost > most] or tied
        if found.unknown and self._unmatched < REUSE_REQUESTS:
            home = self._home(found.unknown, [it for it in candidates if it.level == tied[0].level])
            tied = [it for it in tied if self._node_of(it) == home] or tied
        loads = {it: it.in_flight / (it.weight * it.ramp) for it in tied}
        loads |= dict.fromkeys((it for it in tied if it.has_erred), max(loads.values()))
        least = min(loads.values())
        idlest = [it for it in tied if loads[it] == least]
        return self._rng.choices(idlest, [it.weight * it.ramp for it in idlest])[0]

    def _home(self, prefix: str, peers: Sequence[BalancerCandidate]) -> str:
        """Return the node that all nodes of a locality pick for a prefix, in proportion to its capacity."""
        capacities: dict[str, float] = {}
        for it in peers:
            node = self._node_of(it)
            capacities[node] = capacities.get(node, 0.0) + it.capacity

        def score(node: str) -> float:
            drawn = int.from_bytes(blake2b(f"{prefix} {node}".encode(), digest_size=6).digest())
            return capacities[node] / -log((drawn + 0.5) / 2**48)

        return max(capacities, key=score) if len(capacities) > 1 else node

    def _node_of(self, it: BalancerCandidate) -> str:
        return it.id if it.rtt_ns else self._node

    def _know(self, candidate_id: str) -> Known:
        if (known := self._known.get(candidate_id)) is None:
            known = self._known[candidate_id] = Known(Cache(candidate_id))
            if len(self._known) > CANDIDATES_MAX:
                self._known.popitem(last=False)[1].cache.is_lost = True
        self._known.move_to_end(candidate_id)
        return known

    # the calls

    def on_start(self, now_ns: int, call: BalancerCall) -> None:
        """Count the prefixes as cached at once, so that a request which follows closely finds them."""
        asked, known = self._asked.pop(call.request.id, None), self._know(call.candidate_id)
        affinity = asked.affinity if asked else call.request.affinity or NO_AFFINITY
        found = self._index.look_up(affinity)
        match = found.matches.get(call.candidate_id)
        is_reused = any(it.cost > found.common for it in found.matches.values())
        self._unmatched = 0 if is_reused else self._unmatched + 1
        uncached, ahead = affinity.cost - self._costs.cached(match), known.uncached / known.capacity
        known.cache.written += uncached / known.capacity
        known.uncached += uncached
        new, due_ns = self._index.add(affinity, known.cache), now_ns + self._costs.latency_ns(uncached, ahead)
        known.started[call] = Started(
            known.cache, affinity.cost, found.common, uncached, match, ahead, known.beside, new, due_ns
        )

    def on_first_item(self, now_ns: int, call: BalancerCall, latency_ns: int) -> None:
        known = self._know(call.candidate_id)
        if (it := known.take(call)) is None:
            return
        took_ns = max(0.0, latency_ns - known.rtt_ns)
        known.claims_ns.append(max(0, now_ns - call.started_ns - latency_ns))
        expected_ns = self._costs.latency_ns(it.uncached, it.ahead) + TIE_NS
        if is_mostly_new(it.cost, it.common, it.match):  # else an eviction would look like slowness
            known.on_ratio(now_ns, (took_ns + TIE_NS) / expected_ns)
        if it.beside is not None:
            self._costs.learn_wait(it.beside, expected_ns * known.slowness, took_ns)
        self._costs.learn(it.cost, it.common, it.match, it.ahead, took_ns)

    def on_end(self, now_ns: int, call: BalancerCall, outcome: CallOutcome) -> None:
        """After a failure, the request's prefixes no longer lead to its candidate, so that a retry can go elsewhere."""
        known = self._know(call.candidate_id)
        it = known.take(call)
        if outcome in ("error", "timeout"):
            self._index.remove([name for _, name in (call.request.affinity or NO_AFFINITY).prefixes], known.cache)
        elif it is not None:
            self._index.remove(it.new, it.cache)
        elif outcome == "ok":
            held_ns = now_ns - call.started_ns
            self._hold_ns += (held_ns - self._hold_ns) * (HOLD_SMOOTHING if self._hold_ns else 1)


def _rtt_ns(it: BalancerCandidate) -> float:
    return min(UNKNOWN_RTT_NS, it.latency_ns or inf) if it.rtt_ns == inf else it.rtt_ns


def _within_bound(candidates: Sequence[BalancerCandidate]) -> list[BalancerCandidate]:
    """Return those with room, except any that has far more than its share of the calls of its level."""
    usable = [it for it in candidates if it.state != "full"]
    if all(it.in_flight < LOAD_SLACK for it in usable):
        return usable
    calls = dict.fromkeys((it.level for it in usable), 0.0)
    weights = calls.copy()
    for it in usable:
        calls[it.level] += it.in_flight
        weights[it.level] += it.weight
    return [
        it for it in usable if it.in_flight < LOAD_FACTOR * calls[it.level] * it.weight / weights[it.level] + LOAD_SLACK
    ]
