"""The backends of a service as its balancer gets them, and the probes and canaries that overrule it.

Backends are in priority levels, as in Envoy: the caller's zone, the rest of its region, then the other regions by round
trip. A level takes all requests while half of its capacity is available. Below that, it takes a share in proportion,
and the rest spills to the next level. Degraded and ejected backends get requests only if no other one is left.

Within a level, the shares follow the weights. A member weighs as much as the instances behind it, so each hub on the
path makes a part of one fair choice.

Slow start (`slow_start.py`) only shifts requests within a level, so a new instance sends none to another region.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import chain, groupby
from math import inf, sqrt
from operator import attrgetter
from typing import NamedTuple

from msgspec import Struct

from mpreg_core.contracts.router import Target
from mpreg_core.ids import Region
from mpreg_core.units import NS_PER_MS
from mpreg_node.features.registry.instances import LocalInstance
from mpreg_node.features.requests.balancing.balancers import BalancerRunner
from mpreg_node.features.requests.balancing.views import CandidateView, RequestView, Routed
from mpreg_node.features.requests.capacity.subset_loads import SubsetLoad
from mpreg_node.features.requests.health.breakers import Backend, Caller, ServiceHealth

STEP = sqrt(3) - 1
"""The step of a low-discrepancy sequence."""

OVERPROVISIONING = 2.0

SILENCES_TO_SPILL = 2
"""After so many time-outs in a row, the turns of a skipped backend may go to another level."""

SAME_RTT_NS = 2 * NS_PER_MS
"""Round-trip times within this margin count as equal. The great-circle distance then decides."""

type Priority = tuple[int, float, float]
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
    its weight that slow start leaves it. Only a plan for keys has `contenders`. Only those that a balancer may
    choose have a `view`.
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
    rtt_ns: float = 0.0
    tags: Mapping[str, str] = {}
    load: Callable[[], Mapping[str, float]] = dict
    subset: SubsetLoad | None = None
    view: CandidateView | None = None


class BalancerPlan:
    """Snapshot of the priority levels and traffic shares for one kind of request.

    With `no_spill`, a level takes all requests while it has an available backend. `fallbacks` are tried in order after
    all others. `shares[i]` is the fraction of requests for `picks[i]`. The planner sets `until_ns`, the end
    of the plan's validity, and clears it if the service changes. A plan `is_partial` until all hubs have reported the
    tags of their instances, so a request may soon have further choices.
    """

    def __init__(
        self,
        choices: Iterable[BackendChoice],
        fallbacks: Sequence[BackendChoice],
        now_ns: int,
        *,
        no_spill: bool = False,
        is_partial: bool = False,
    ) -> None:
        self.is_partial = is_partial
        self.levels: list[list[BackendChoice]] = []
        self.picks: list[BackendChoice] = []
        self.shares: list[float] = []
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
        self._available = len(self.levels)
        if last_resort := [choice for choice in last_resort if choice.is_live]:
            for is_degraded in (True, False):
                self.levels += _levels(choice for choice in last_resort if choice.is_degraded is is_degraded)
        self.levels += ([choice] for choice in fallbacks)
        self.shares = [share / (1 - left) for share in self.shares] if 0 < left < 1 else self.shares
        accounts = (it.backend.service for level in self.levels for it in level if it.backend is not None)
        self.health: ServiceHealth | None = next(accounts, None)
        self.until_ns = 0
        self._choose: Callable[..., object] | None = None  # of a balancer that follows the shares
        self._is_used = False
        self.follows_shares = True
        self.choice_of: dict[object, BackendChoice] = {}
        self._views: tuple[CandidateView, ...] = ()
        self._only = self.picks[0] if len(self.picks) == 1 and not self._probes else None

    def use(self, balancer: BalancerRunner, here: Region, now_ns: int, *, follows_shares: bool) -> None:
        """Give a plan with backends its balancer. `choice_of` then maps each view to its choice."""
        self._choose = balancer.choose if follows_shares else None
        self.follows_shares, self._is_used = follows_shares, True
        shares, views = dict(zip(self.picks, self.shares, strict=True)), []
        for level, choices in enumerate(self.levels[: self._available]):
            for it in choices:
                assert it.backend is not None
                ramp = it.ramp if it.backend.state == "closed" else it.ramp * it.backend.share(now_ns)
                it.view = CandidateView(
                    it.backend, it.region or here, it.zone, level, it.rtt_ns, it.tags, it.load, it.capacity, it.weight,
                    ramp, shares.get(it, 0.0), it.subset or it.backend,
                )  # fmt: skip
                self.choice_of[it.view] = it
                views.append(it.view)
        self._views = tuple(views)
        if not follows_shares:  # it may prefer any level
            self._probes = [it for it in chain(*self.levels) if it.backend and it.backend.state == "half_open"]
            self._only = None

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

    def in_order(self) -> Iterator[BackendChoice]:
        """Yield all choices, the nearest first. Last resorts take turns."""
        yield from chain(*self.levels[: self._available])
        for level in self.levels[self._available :]:
            start = int(self.health.turn * 1e6) % len(level) if self._is_used and self.health else 0
            yield from (*level[start:], *level[:start])

    def pick(self, request: Routed, now_ns: int) -> BackendChoice | None:
        """Return the first choice for a request without a key, or None to take the first in order.

        A balancer that does not follow the shares is not asked here, but by the scheduler.
        """
        health = self.health
        if health is None:
            return None
        if not (health.failing or self._probes) and self._views:
            if self._only is not None:
                return self._only
        else:
            health.turn = (health.turn + STEP) % 1.0
            if (probe := self._next_probe(health, _caller_of(request), now_ns)) is not None or not self._views:
                return probe
        if self._choose is None:
            return None
        choice = self.choice_of.get(self._choose(now_ns, RequestView(request), self._views))
        if choice is None or choice.backend is None or not (health.failing or choice.backend.skips):
            return choice
        other = self.overrule(choice, request, now_ns)
        if (
            other is not choice
            and other.backend is not None
            and other.backend.active < other.backend.room
            and (other.view is None or other.view.share)
        ):
            choice.backend.on_skipped()  # else the scheduler decides anew
        return other

    def pick_among(self, ranked: Sequence[BackendChoice], request: Routed, now_ns: int) -> BackendChoice:
        """As `pick`, for a request with a key, among the choices of one level in that key's order."""
        if len(ranked) == 1 or ranked[0].view is None or self._choose is None:
            return ranked[0]
        views = list(map(attrgetter("view"), ranked))
        return self.choice_of.get(self._choose(now_ns, RequestView(request), views), ranked[0])

    def overrule(self, choice: BackendChoice, request: Routed, now_ns: int) -> BackendChoice:
        """Return the balancer's choice, or another one if that is silent, or keeps failing this caller."""
        backend = choice.backend
        assert backend is not None
        health = backend.service
        if backend.skips and (substitute := self._substitute(choice, backend, now_ns)) is not None:
            return substitute
        if health.failing and health.turn < health.canary_share(backend, _caller_of(request)):
            return self._canary(backend) or choice
        return choice

    def _next_probe(self, health: ServiceHealth, caller: Caller, now_ns: int) -> BackendChoice | None:
        """Return a half-open backend that this caller's request may probe."""
        for choice in self._probes:
            assert choice.backend is not None
            if choice.backend.is_skipped(now_ns):
                choice.backend.on_skipped()
            elif not choice.backend.is_probed and not health.fails_elsewhere(caller):
                return choice
        return None

    def _canary(self, failing: Backend) -> BackendChoice | None:
        """Return the nearest other backend that is not ejected."""
        others = (it for level in self.levels for it in level if it.backend is not failing)
        return next((it for it in others if it.backend is not None and not it.backend.is_ejected), None)

    def _substitute(self, choice: BackendChoice, backend: Backend, now_ns: int) -> BackendChoice | None:
        """Return the choice that takes the turn of another, if that is skipped and this one is not."""
        if choice.view is None or not backend.is_skipped(now_ns):
            return None
        for level in self.levels if backend.silences >= SILENCES_TO_SPILL else (self.levels[choice.view.level],):
            others = [
                it
                for it in level
                if it.weight and it.backend and not (it.backend.is_ejected or it.backend.is_skipped(now_ns))
            ]
            if others:
                return others[backend.skips % len(others)]
        return None


def _caller_of(request: Routed) -> Caller:
    return request.path[0], request.envelope.client


def _levels(choices: Iterable[BackendChoice]) -> Iterator[list[BackendChoice]]:
    """Group choices into priority levels, the nearest first."""
    ordered = sorted(choices, key=attrgetter("priority"))
    while ordered:
        rank, rtt_ns, _ = ordered[0].priority
        count = sum(
            it.priority[0] == rank and (rtt_ns == inf or it.priority[1] <= rtt_ns + SAME_RTT_NS) for it in ordered
        )
        near, ordered = sorted(ordered[:count], key=lambda choice: (choice.priority[2], choice.key)), ordered[count:]
        for _, level in groupby(near, key=lambda choice: choice.priority[2]):
            yield list(level)
