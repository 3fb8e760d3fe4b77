"""Load balancer: picks the backend of a service that gets the next request from this node.

Backends are in priority levels, as in Envoy: the caller's zone, the rest of its region, then the other regions by round
trip. A level takes all requests while half of its capacity is available. Below that, it takes a share in proportion,
and the rest spills to the next level. Degraded and ejected backends get requests only if no other one is left.

Within a level, backends take turns by weight. A member weighs as much as the instances behind it, so each hub on the
path makes a part of one fair choice. Turns follow the golden ratio, a low-discrepancy sequence: they are as even as
round robin, and need no state that a change of the weights would upset. If the backend whose turn it is has far more
requests in flight than another one, that one takes the request (the power of two choices, Mitzenmacher 2001).

Slow start (`slow_start.py`) only shifts requests within a level, so a new instance sends none to another region.
"""

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from itertools import accumulate, chain, groupby
from math import inf
from typing import NamedTuple, TypeAlias

from msgspec import Struct

from mpreg_core.contracts.router import Target
from mpreg_core.ids import Region
from mpreg_core.units import NS_PER_MS
from mpreg_node.features.registry.instances import LocalInstance
from mpreg_node.features.requests.breakers import SLOW_TIMES, Backend, Caller, ServiceHealth

GOLDEN = 0.6180339887498949
MIXING = 1009
"""Multiplier that derives a second, uncorrelated draw from a turn."""

OVERPROVISIONING = 2.0

BUSIER = 2
"""A backend loses its turn if it has more than this many times the weighted requests in flight of another."""

OTHERS_COMPARED = 3
STALLED_NS = 100 * NS_PER_MS
"""Margin over another backend's latency after which a backend without replies also loses its turn."""

SILENCES_TO_SPILL = 2
"""After so many time-outs in a row, the turns of a skipped backend may go to another level."""

SAME_RTT_NS = 2 * NS_PER_MS
"""Round-trip times within this margin count as equal. The great-circle distance then decides."""

Priority: TypeAlias = tuple[int, float, float]
"""Rank, round-trip time in ns and distance in km. Lower is preferred."""


class Contender(NamedTuple):
    """An instance in rendezvous hashing: the hash of its `name`, and its `weight`.

    `identity` and `capacity` are those of all instances with that name at its node.
    """

    name: int
    weight: float
    identity: int
    capacity: float


class BackendChoice(Struct, eq=False):
    """A backend in a plan: a local instance, or the instances of one region and zone behind `target`.

    `key` identifies it in `Search.tried`. `weight` is the available part of its `capacity`, and 0 for a last
    resort. Unless it `is_live`, it gets no request and only its capacity counts. `backend` is None if this node tracks
    no health for it. `is_known` is false for a hub that is only a default route. `ramp` is the fraction of
    its weight that slow start leaves it. Only a plan for keys has `contenders`.
    """

    key: str
    priority: Priority
    region: Region
    zone: str = ""
    capacity: float = 0.0
    weight: float = 0.0
    local: LocalInstance | None = None
    target: Target | None = None
    is_uplink: bool = False
    is_degraded: bool = False
    is_live: bool = True
    is_known: bool = True
    backend: Backend | None = None
    ramp: float = 1.0
    contenders: tuple[Contender, ...] = ()


class BalancerPlan:
    """Snapshot of the priority levels and traffic shares for one kind of request.

    With `no_spill`, a level takes all requests while it has an available backend. `fallbacks` are tried in order after
    all others. `shares[i]` is the fraction of requests for `picks[i]`. The planner sets `until_ns`, the end
    of the plan's validity, and clears it if the service changes.
    """

    def __init__(
        self,
        choices: Iterable[BackendChoice],
        fallbacks: Sequence[BackendChoice],
        now_ns: int,
        *,
        no_spill: bool = False,
    ) -> None:
        self.levels: list[list[BackendChoice]] = []
        self.picks: list[BackendChoice] = []
        self.shares: list[float] = []
        self._level_of: list[list[BackendChoice]] = []
        self._probes: list[BackendChoice] = []
        last_resort: list[BackendChoice] = []
        left = 1.0
        for level in _levels(choices):
            weights = [it.weight * (it.backend.share(now_ns) if it.backend is not None else 1.0) for it in level]
            available = [choice for choice, weight in zip(level, weights, strict=True) if weight > 0]
            last_resort += (choice for choice, weight in zip(level, weights, strict=True) if weight <= 0)
            if left > 0:
                self._probes += (it for it in level if it.backend is not None and it.backend.state == "half_open")
            if not available:
                continue
            self.levels.append(available)
            total, capacity = sum(weights), sum(choice.capacity for choice in level)
            share = left if no_spill or not capacity else min(left, OVERPROVISIONING * total / capacity)
            if share > 0:
                left -= share
                self.picks += available
                ramped = [weight * it.ramp for it, weight in zip(level, weights, strict=True) if weight > 0]
                total = sum(ramped)
                self.shares += (share * weight / total for weight in ramped)
                self._level_of += [available] * len(available)
        last_resort = [choice for choice in last_resort if choice.is_live]
        for is_degraded in (True, False):
            self.levels += _levels(choice for choice in last_resort if choice.is_degraded is is_degraded)
        self.levels += ([choice] for choice in fallbacks)
        self.shares = [share / (1 - left) for share in self.shares] if 0 < left < 1 else self.shares
        self._bounds = list(accumulate(self.shares))[:-1]
        accounts = (it.backend.service for level in self.levels for it in level if it.backend is not None)
        self.health: ServiceHealth | None = next(accounts, None)
        self.until_ns = 0
        self._only = self.picks[0] if len(self.picks) == 1 and not self._probes else None

    @property
    def is_probing(self) -> bool:
        """True while a half-open backend waits for a request."""
        return bool(self._probes)

    @property
    def has_others(self) -> bool:
        """True if more than one known backend could take a request."""
        return len({choice.key for level in self.levels for choice in level if choice.is_known}) > 1

    def due_probes(self) -> list[BackendChoice]:
        """Return the half-open backends that have no probe in flight."""
        return [it for it in self._probes if it.backend is not None and not it.backend.is_probed]

    def choices(self, caller: Caller | None, now_ns: int) -> Iterator[BackendChoice]:
        """Yield all choices for one request, the pick first. Without a `caller`, the turn does not advance."""
        if caller is None:
            yield from chain.from_iterable(self.levels)
            return
        first = self.pick(caller, now_ns)
        if first is not None:
            yield first
        yield from self.after(first)

    def after(self, first: BackendChoice | None) -> Iterator[BackendChoice]:
        """Yield the choices that follow the last pick."""
        turn = self.health.turn if self.health is not None else 0.0
        for level in self.levels:
            start = int(turn * 1e6) % len(level)  # the requests of a failed backend spread over its peers
            for choice in (*level[start:], *level[:start]):
                if choice is not first:
                    yield choice

    def pick(self, caller: Caller, now_ns: int) -> BackendChoice | None:
        """Advance the turn, and return the first choice for a request. None if no backend is available or tracked."""
        health = self.health
        if health is None:
            return None
        turn = health.turn = (health.turn + GOLDEN) % 1.0
        if self._only is not None and not health.failing:
            return self._only
        if self._probes and (probe := self._next_probe(health, caller, now_ns)) is not None:
            return probe
        return self._take_turn(health, bisect_right(self._bounds, turn), caller, now_ns) if self.picks else None

    def _next_probe(self, health: ServiceHealth, caller: Caller, now_ns: int) -> BackendChoice | None:
        """Return a half-open backend that this caller's request may probe."""
        for choice in self._probes:
            assert choice.backend is not None
            if choice.backend.is_skipped(now_ns):
                choice.backend.skips -= 1
            elif not choice.backend.is_probed and not health.fails_elsewhere(caller):
                return choice
        return None

    def _take_turn(self, health: ServiceHealth, at: int, caller: Caller, now_ns: int) -> BackendChoice:
        """Return `picks[at]`, or another choice if that one is silent, failing, full or busy."""
        choice = self.picks[at]
        backend = choice.backend
        if backend is None:
            return choice
        if backend.skips and (substitute := self._substitute(backend, at, now_ns)) is not None:
            backend.skips -= 1
            return substitute
        if health.failing and health.turn * MIXING % 1 < health.canary_share(backend, caller):
            return self._canary(backend) or choice
        if backend.active >= backend.room:
            return _with_room(choice, self._level_of[at], health.turn, now_ns)
        is_busy = backend.active and (backend.active > 1 or now_ns - backend.progress_ns > STALLED_NS)
        if is_busy or backend.streaming or backend.reported:
            return _less_busy(choice, backend, self._level_of[at], now_ns)
        return choice

    def _canary(self, failing: Backend) -> BackendChoice | None:
        """Return the nearest other backend that is not ejected."""
        others = (it for level in self.levels for it in level if it.backend is not failing)
        return next((it for it in others if it.backend is not None and not it.backend.is_ejected), None)

    def _substitute(self, backend: Backend, at: int, now_ns: int) -> BackendChoice | None:
        """Return the choice that takes the turn of `picks[at]`, if that is skipped and another one is not."""
        if not backend.is_skipped(now_ns):
            return None
        for level in self.levels if backend.silences >= SILENCES_TO_SPILL else (self._level_of[at],):
            others = [
                it
                for it in level
                if it.weight and it.backend and not (it.backend.is_ejected or it.backend.is_skipped(now_ns))
            ]
            if others:
                return others[backend.skips % len(others)]
        return None


def _with_room(choice: BackendChoice, level: list[BackendChoice], turn: float, now_ns: int) -> BackendChoice:
    """Return a peer with a free slot if the choice has none, or else the choice."""
    free = [it for it in level if it.ramp >= choice.ramp and _has_room(it.backend, now_ns)]
    return choice if choice in free or not free else free[int(turn * 1e6) % len(free)]


def _less_busy(choice: BackendChoice, backend: Backend, level: list[BackendChoice], now_ns: int) -> BackendChoice:
    """Return one of a few peers that is far less busy, or else the choice. Failing fast also keeps a peer idle."""
    health = backend.service
    start = int(health.turn * 1e6)
    for step in range(min(OTHERS_COMPARED, len(level))):
        other = level[(start + step) % len(level)]
        if other is choice or other.backend is None or not _is_busier(backend, choice, other.backend, other, now_ns):
            continue
        if health.has_erred(backend) or not health.has_erred(other.backend):
            return other
    return choice


def _has_room(backend: Backend | None, now_ns: int) -> bool:
    return backend is not None and backend.limiter.has_room and not backend.is_skipped(now_ns)


def _is_busier(
    backend: Backend, choice: BackendChoice, other: Backend, other_choice: BackendChoice, now_ns: int
) -> bool:
    """True if a backend has far more requests in flight than another, or answers none of them while the other does.

    During slow start, `BUSIER` does not apply, and the bound shrinks by the ratio of latencies if it is the slower one.
    """
    margin = BUSIER * choice.ramp / other_choice.ramp
    load = backend.active if margin > BUSIER else backend.load  # else older streams would end the other's slow start
    if margin < BUSIER:
        margin *= (other.latency_ns / backend.latency_ns if 0 < other.latency_ns < backend.latency_ns else 1) / BUSIER
    if load > 1 and load / choice.weight > margin * (other.load + 1) / other_choice.weight:
        return True
    patience_ns = STALLED_NS + SLOW_TIMES * other.latency_ns
    is_working = other.latency_ns > 0 and (not other.active or now_ns - other.progress_ns <= patience_ns)
    return is_working and backend.active > 0 and now_ns - backend.progress_ns > patience_ns


def _levels(choices: Iterable[BackendChoice]) -> Iterator[list[BackendChoice]]:
    """Group choices into priority levels, the nearest first."""
    ordered = sorted(choices, key=lambda choice: choice.priority)
    while ordered:
        rank, rtt_ns, _ = ordered[0].priority
        count = sum(
            it.priority[0] == rank and (rtt_ns == inf or it.priority[1] <= rtt_ns + SAME_RTT_NS) for it in ordered
        )
        near, ordered = sorted(ordered[:count], key=lambda choice: (choice.priority[2], choice.key)), ordered[count:]
        for _, level in groupby(near, key=lambda choice: choice.priority[2]):
            yield list(level)
