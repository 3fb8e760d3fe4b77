"""Reconciler: makes this node run the strategies that its pools have decided.

While a swap is prepared, the new strategy runs beside the old one. After the commit the new one is active, and the old
one continues for `LINGER_NS`: its last frames are in flight, and other members may learn of the decision later.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, cast

import msgspec

from mpreg_core import (
    NS_PER_MS,
    NS_PER_S,
    Event,
    Family,
    NodeId,
    PluginError,
    PoolId,
    PoolTier,
    StrategyFailed,
    Verdict,
)
from mpreg_node.config.decode import field_types
from mpreg_node.config.quantities import with_plain_numbers
from mpreg_node.config.redact import secrets_in
from mpreg_node.features.spec import FeatureContext
from mpreg_node.features.swap.outcomes import not_for_all
from mpreg_node.features.swap.record import CONFIGURED, FAMILIES, Pick, Strategies
from mpreg_node.kernel.bindings import Chosen, StrategyBinding, part_of
from mpreg_node.kernel.pool_stack import PoolStack

LINGER_NS = 5 * NS_PER_S

WARM_NS = 200 * NS_PER_MS
"""Warm-up before a strategy may be activated. By then a router has had a view."""

TURNS_NS = 100 * NS_PER_MS
"""Jitter that staggers the members' work, because a request passes several of them."""


@dataclass(slots=True)
class FamilyState:
    """A family in a pool of this node. `beside` does not lead: it is the new one, or the old one if `is_old`.

    `accused` are the members that the detector beside would have called dead, and since when. `broken` cannot run here.
    `sent_bytes` is the active strategy's byte count when the second strategy started.
    """

    leads: Pick
    beside: Pick | None = None
    is_old: bool = False
    since_ns: int = 0
    accused: dict[NodeId, int] = field(default_factory=dict)
    broken: Pick | None = None
    sent_bytes: int = 0

    def on_shadow_event(self, now_ns: int, event: Event) -> None:
        """Record a verdict of the strategy that is not active."""
        if isinstance(event, Verdict) and event.status == "alive":
            self.accused.pop(event.peer, None)
        elif isinstance(event, Verdict):
            self.accused.setdefault(event.peer, now_ns)


class Reconciler:
    """`runs` has the running strategies by pool and family."""

    def __init__(self, context: FeatureContext) -> None:
        self._state = context.state
        self._beside = context.beside
        self._find = context.find_strategy
        self._balancers = context.balancers
        self._leads: dict[tuple[PoolTier, Family], Pick] = {}  # by tier: a node has one pool of each
        self.runs: dict[tuple[PoolId, Family], FamilyState] = {}

    def part(self, tier: PoolTier, family: Family, pick: Pick) -> StrategyBinding:
        """A strategy with its options. Raises `PluginError`, `ValidationError`, and what the strategy raises."""
        if pick == CONFIGURED and family == "balancer":
            return self._balancers.configured(tier)
        if pick == CONFIGURED:
            return next(part for part in self._state.parts_of(tier) if part.family == family)
        return part_of(self.chosen(family, pick))

    def pick(self, family: Family, strategy: str, options: Mapping[str, Any]) -> Pick:
        """A pick with its durations and sizes as plain numbers. An unknown strategy is left to the preflight."""
        try:
            types_of = field_types(self._find(family, strategy).spec.options)
        except PluginError:
            types_of = {}
        return Pick(strategy, with_plain_numbers(types_of, options))

    def chosen(self, family: Family, pick: Pick) -> Chosen:
        """A strategy with its options, if it was picked by name. Raises what `part` raises."""
        found = self._find(family, pick.use)
        return Chosen(found.spec, msgspec.convert(pick.options, found.spec.options), found.found.source)

    def has_secret(self, family: Family, pick: Pick) -> bool:
        """True if the options have a secret that is none of the defaults. False, too, if they are wrong."""
        try:
            options: Any = self.chosen(family, pick).options
            return not {*secrets_in(options)} <= {*secrets_in(type(options)())}
        except Exception:  # of a plugin, too: the next use of the strategy reports it
            return False

    def refuse_secrets(self, tier: PoolTier, family: Family, pick: Pick) -> None:
        """Raise `InvalidInputError` if the options have a secret."""
        if self.has_secret(family, pick):
            raise not_for_all(tier, family, pick.use)

    def does_run(self, stack: PoolStack, part: StrategyBinding) -> bool:
        """True if this strategy leads here, with the same options."""
        if part.family == "transport":
            uses_sockets = self._find("transport", part.strategy).spec.proves_source
            return self._state.settings.relays.get(stack.tier, "") == ("" if uses_sockets else part.strategy)
        leads = self._balancers.of_pool(stack.tier) if part.family == "balancer" else stack.leading(part.family).part
        return (leads.strategy, leads.options) == (part.strategy, part.options)

    def begin_with(self, strategies: Strategies, pool: PoolId) -> PoolTier:
        """Before the node enters a pool: have it run this there from the beginning. Gives the pool's tier."""
        tier = cast("PoolTier", pool.partition(":")[0])
        for family, pick in strategies.runs.items():
            try:
                self._state.swapped[tier, family] = (self.part(tier, family, pick),)
                self._leads[tier, family] = pick
            except Exception as error:
                self._state.core_errors.add(f"creating the {family} {pick}", error)
        self._swap_balancer(tier, strategies.pick("balancer"))
        return tier

    def enter(self, stack: PoolStack) -> None:
        """Reset the state for a pool that this node has joined. It may differ from its previous pool."""
        for family in FAMILIES:
            tier = stack.tier, family
            if tier in self._state.swapped:
                self._state.swapped[tier] = self._state.swapped[tier][:1]
            self.runs[stack.pool, family] = FamilyState(self._leads.get(tier, CONFIGURED))

    def leave(self, pool: PoolId) -> None:
        for family in FAMILIES:
            self.runs.pop((pool, family), None)

    def turn_ns(self, strategies: Strategies) -> int:
        """Return when to apply a new decision: after a jitter, but at once for an engine, because writes wait."""
        is_engine = strategies.swap is not None and strategies.swap.family == "consensus"
        return self._state.now_ns + (0 if is_engine else self._state.rng.randrange(TURNS_NS))

    def is_busy(self) -> bool:
        """True while two strategies are at work anywhere."""
        return any(run.beside is not None for run in self.runs.values())

    def follow(self, stack: PoolStack, strategies: Strategies) -> Iterator[tuple[Family, Pick]]:
        """Take the next step towards the pool's decision. Return the strategies that are active from now on."""
        if self._swap_balancer(stack.tier, strategies.pick("balancer")):
            yield "balancer", strategies.pick("balancer")
        swap = strategies.swap
        for family in FAMILIES:
            run, wanted = self.runs[stack.pool, family], strategies.pick(family)
            if run.leads != wanted:
                self._prepare(stack, family, run, wanted)
                if run.beside == wanted and self._state.now_ns - run.since_ns >= WARM_NS:
                    self._lead(stack, family, run, wanted)
                    yield family, wanted
            elif swap is not None and swap.family == family:
                self._prepare(stack, family, run, swap.to)
                run.is_old = False
            elif run.beside is not None and (not run.is_old or self._state.now_ns - run.since_ns >= LINGER_NS):
                self._end(stack, family, run)

    def _swap_balancer(self, tier: PoolTier, pick: Pick) -> bool:
        """Activate a balancer at once: it has no protocol. Return True if it is new, and can run here."""
        if self._leads.get((tier, "balancer"), CONFIGURED) == pick:
            return False
        self._leads[tier, "balancer"] = pick
        return self._balancers.swap(tier, pick.use, pick.options)

    def _prepare(self, stack: PoolStack, family: Family, run: FamilyState, pick: Pick) -> None:
        if pick in (run.beside, run.broken):
            return
        self._end(stack, family, run)
        try:
            part = self.part(stack.tier, family, pick)
            if part.protocol != stack.leading(family).part.protocol:
                self._beside.begin(stack, part, lambda event: run.on_shadow_event(self._state.now_ns, event))
        except Exception as error:
            run.broken = pick
            self._state.emit(stack, StrategyFailed(family, pick.use, f"{error}", True))
            return
        run.beside, run.is_old, run.since_ns = pick, False, self._state.now_ns
        run.accused.clear()
        run.sent_bytes = stack.leading(family).sent_bytes

    def _lead(self, stack: PoolStack, family: Family, run: FamilyState, pick: Pick) -> None:
        old = run.leads
        if stack.leading(family).beside is None:  # they speak the same protocol
            self._beside.replace(stack, self.part(stack.tier, family, pick))
            run.beside = None
        else:
            self._beside.lead(stack, family)
            run.beside = old
            if run.accused:  # it judged members that did not speak its protocol yet
                stack.leading(family).renew()
                run.accused.clear()
        run.leads = self._leads[stack.tier, family] = pick
        run.is_old, run.since_ns = True, self._state.now_ns

    def _end(self, stack: PoolStack, family: Family, run: FamilyState) -> None:
        if run.beside is not None and stack.leading(family).beside is not None:
            self._beside.end(stack, family)
        run.beside = None
