"""Guard around a plugin's balancer: if it raises, breaks its contract or stalls, the default serves in its place.

A balancer can stall in two ways. It may hold requests while all instances are idle, which the guard sees itself. Or a
call may not return, which only `runtime/balancer_watchdog.py` can see. That one names the call in
`NodeState.interrupted_call`, so a replay fails the same call without making it.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from math import isnan
from typing import TypeVar

from mpreg_balancer_nearest.plugin import SPEC
from mpreg_core.contracts.balancer import Balancer, BalancerCandidate, BalancerContext, BalancerRequest
from mpreg_core.contracts.events import StrategyFailed
from mpreg_core.errors import ContractViolationError, PluginError, in_words, place_of
from mpreg_core.units import NS_PER_MS, NS_PER_S
from mpreg_node.kernel.bindings import StrategyBinding
from mpreg_node.kernel.state import NodeState

ResultT = TypeVar("ResultT")

HOLD_NS = 2 * NS_PER_S
"""A balancer has stalled if it holds requests for this long in total, starts none, and all candidates are idle."""

GAP_NS = 100 * NS_PER_MS
"""The most that counts of the time between two calls. In a longer gap, nothing waited or the process was paused."""

RETIRE_AFTER = 256
"""A balancer that has failed for this many services is replaced for all."""


class BalancerInterrupt(BaseException):
    """Raised by the watchdog inside a call that blocks. A balancer's `except Exception` does not catch it."""


FAULTS = (Exception, SystemExit, BalancerInterrupt)


@dataclass(slots=True)
class GuardedCalls:
    """Numbers a node's calls into guarded balancers. `running` is the number of the current one, or 0."""

    count: int = 0
    running: int = 0
    is_creating: bool = False


@dataclass(slots=True)
class SelectedBalancer:
    """A balancer that a tier or a policy names. `failures`: service -> why the default has replaced it there.

    If it `is_retired`, the default has replaced it for all services.
    """

    binding: StrategyBinding
    failures: dict[str, str] = field(default_factory=dict)
    is_retired: bool = False

    @property
    def is_default(self) -> bool:
        return self.binding.strategy == SPEC.name

    def is_same(self, other: StrategyBinding) -> bool:
        """True if that is this balancer with these options."""
        return (self.binding.strategy, self.binding.options) == (other.strategy, other.options)

    def has_failed(self, service: str) -> bool:
        return self.is_retired or service in self.failures


def default_balancer(context: BalancerContext) -> Balancer:
    """Create the default balancer. It does not depend on the discovery of plugins."""
    return SPEC.create(context, SPEC.options())


class BalancerGuard:
    """Implements `Balancer` by a plugin's machine. The call in which that fails is answered by the default."""

    def __init__(
        self, state: NodeState, calls: GuardedCalls, selected: SelectedBalancer, context: BalancerContext
    ) -> None:
        self._state = state
        self._calls = calls
        self._selected = selected
        self._service = context.service
        self._machine = self._default = default_balancer(context)
        self._held_ns = 0
        self._last_hold_ns: int | None = None
        calls.is_creating = True
        try:
            self._machine = self._call(selected.binding.create, context)
        except FAULTS as error:
            self._fail("create", error)
        finally:
            calls.is_creating = False

    def choose(
        self, now_ns: int, request: BalancerRequest, candidates: Sequence[BalancerCandidate]
    ) -> BalancerCandidate | None:
        """Return one of the candidates, or None."""
        if not self._selected.has_failed(self._service):
            try:
                choice = self._call(self._machine.choose, now_ns, request, tuple(candidates))
                check_choice(choice, candidates)
                self._check_progress(now_ns, choice, candidates)
            except FAULTS as error:
                self._fail("choose", error)
            else:
                return choice
        return self._default.choose(now_ns, request, candidates)

    def rank(self, now_ns: int, request: BalancerRequest) -> float:
        """Return a number that can be ordered."""
        if not self._selected.has_failed(self._service):
            try:
                return checked_rank(self._call(self._machine.rank, now_ns, request))
            except FAULTS as error:
                self._fail("rank", error)
        return self._default.rank(now_ns, request)

    def _call(self, method: Callable[..., ResultT], *arguments: object) -> ResultT:
        calls = self._calls
        calls.count += 1
        if calls.count == self._state.interrupted_call:  # in a replay
            raise BalancerInterrupt
        try:
            calls.running = calls.count
            return method(*arguments)
        finally:
            calls.running = 0
            if calls.count == self._state.interrupted_call:  # also if the balancer has caught the interrupt
                raise BalancerInterrupt

    def _check_progress(
        self, now_ns: int, choice: BalancerCandidate | None, candidates: Sequence[BalancerCandidate]
    ) -> None:
        last_ns, self._last_hold_ns = self._last_hold_ns, None
        if choice is not None:
            self._held_ns = 0
        elif all(it.state == "free" and not it.in_flight for it in candidates):
            self._last_hold_ns = now_ns
            self._held_ns += 0 if last_ns is None else min(now_ns - last_ns, GAP_NS)
            if self._held_ns >= HOLD_NS:
                raise ContractViolationError(f"it held requests for {HOLD_NS // NS_PER_S} s with all instances idle")

    def _fail(self, method: str, error: BaseException) -> None:
        selected, name = self._selected, self._selected.binding.strategy
        if isinstance(error, BalancerInterrupt):
            why = f"{method} blocked the node, and was interrupted"
            selected.is_retired = True  # each further service would block the node again
        elif isinstance(error, PluginError):
            why = f"{method}: {error.message:.200}"
        else:
            why = f"{method} raised {in_words(error):.120} ({place_of(error)})"
        selected.failures[self._service] = why
        selected.is_retired |= len(selected.failures) >= RETIRE_AFTER
        self._machine = self._default
        self._state.count("mpreg_plugin_errors_total", pool="", plugin=name)
        text = f"service {self._service}: {why}; {SPEC.name} replaces it"
        self._state.emit(None, StrategyFailed("balancer", name, text, True))


def check_choice(choice: object, candidates: Sequence[BalancerCandidate]) -> None:
    """Raise `ContractViolationError` unless this is a valid result of `choose`."""
    if choice is not None and not any(it is choice for it in candidates):
        got = "a candidate that it was not given" if type(choice) is type(candidates[0]) else type(choice).__name__
        raise ContractViolationError(f"expected one of the candidates or None, got {got}")


def checked_rank(rank: object) -> float:
    """Return the result of `rank` as a float. Raises `ContractViolationError`."""
    if not isinstance(rank, int | float):
        raise ContractViolationError(f"expected a number, got {type(rank).__name__}")
    if isnan(rank):
        raise ContractViolationError("expected a number, got NaN")
    return float(rank)
