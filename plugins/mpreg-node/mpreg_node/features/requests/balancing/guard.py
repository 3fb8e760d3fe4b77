"""Guard around a plugin's balancer: if it raises, breaks its contract or stalls, the default serves in its place.

If its service requires it, the request fails instead, and the balancer is asked about the next one.

A balancer can stall in two ways. It may hold requests while all instances are idle, which the guard sees itself. The
default then places those that it would hold, so that one caller's request does not switch it off for all. Or a
call may not return, which only `runtime/balancer_watchdog.py` can see. That one names the call in
`NodeState.interrupted_call`, so a replay fails the same call without making it.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from math import isnan
from typing import NamedTuple

from mpreg_balancer_nearest.plugin import SPEC
from mpreg_core.contracts.balancer import Balancer, BalancerCandidate, BalancerContext, BalancerRequest, Refusal
from mpreg_core.contracts.events import StrategyFailed
from mpreg_core.errors import ContractViolationError, PluginError, in_words, place_of
from mpreg_core.units import NS_PER_MS, NS_PER_S
from mpreg_node.kernel.bindings import StrategyBinding
from mpreg_node.kernel.state import NodeState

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


class Unavailable(Refusal):
    """The result of `choose` if a required balancer has given none."""

    __slots__ = ()


class Failure(NamedTuple):
    """Why a balancer has failed for a service, and what followed. Unless that `is_final`, it is still asked."""

    why: str
    consequence: str
    is_final: bool


@dataclass(slots=True)
class SelectedBalancer:
    """A balancer that a tier or a policy names, and its `failures` by service.

    If it `is_retired`, it is no longer asked for any service.
    """

    binding: StrategyBinding
    is_required: bool = False
    failures: dict[str, Failure] = field(default_factory=dict)
    is_retired: bool = False

    @property
    def is_default(self) -> bool:
        return self.binding.strategy == SPEC.name

    @property
    def is_gate(self) -> bool:
        """True if no request may go to a candidate that it has not returned."""
        return self.is_required or self.binding.may_refuse

    @property
    def sees_all(self) -> bool:
        """True if a hub asks it even if the only candidate is another hub."""
        return self.is_gate or self.binding.observes_calls

    def is_same(self, other: SelectedBalancer) -> bool:
        """True if that is this balancer with these options."""
        ours, theirs = ((it.binding.strategy, it.binding.options, it.is_required) for it in (self, other))
        return ours == theirs

    def has_failed(self, service: str) -> bool:
        """True if it is no longer asked about a service."""
        return self.is_retired or (service in self.failures and self.failures[service].is_final)


def default_balancer(context: BalancerContext) -> Balancer:
    """Create the default balancer. It does not depend on the discovery of plugins."""
    return SPEC.create(context, SPEC.options())


class BalancerGuard:
    """Implements `Balancer` by a plugin's machine. If that fails in a call, the guard gives the result."""

    def __init__(
        self, state: NodeState, calls: GuardedCalls, selected: SelectedBalancer, context: BalancerContext
    ) -> None:
        self.state = state
        self._calls = calls
        self._selected = selected
        self._service = context.service
        self._machine = self._default = default_balancer(context)
        self._held_ns = 0
        self._last_hold_ns: int | None = None
        if selected.has_failed(self._service):
            return
        calls.is_creating = True
        try:
            self._machine = self._call(selected.binding.create, context)
        except FAULTS as error:
            self._fail("create", error)
        finally:
            calls.is_creating = False

    def choose(
        self, now_ns: int, request: BalancerRequest, candidates: Sequence[BalancerCandidate]
    ) -> BalancerCandidate | Refusal | None:
        """Return one of the candidates, a refusal, or None."""
        selected = self._selected
        if not selected.has_failed(self._service):
            try:
                choice = self._call(self._machine.choose, now_ns, request, tuple(candidates))
                check_choice(choice, candidates, may_refuse=selected.binding.may_refuse)
            except FAULTS as error:
                self._fail("choose", error)
            else:
                if isinstance(choice, Refusal):
                    name, reason = selected.binding.strategy, choice.reason.encode(errors="replace").decode()
                    return Refusal(f"balancer {name} refused the request: {reason}", bool(choice.is_temporary))
                if selected.is_required or not self._has_stalled(now_ns, choice, candidates):
                    return choice
        if selected.is_required:
            return unavailable(self.state.id, selected)
        return self._default.choose(now_ns, request, candidates)

    def tell(self, method: str, *arguments: object) -> None:
        """Call a method of `CallObserver`, if the balancer has it."""
        if not self._selected.has_failed(self._service):
            try:
                if (function := getattr(self._machine, method, None)) is not None:
                    self._call(function, self.state.now_ns, *arguments)
            except FAULTS as error:
                self._fail(method, error)

    def rank(self, now_ns: int, request: BalancerRequest) -> float:
        """Return a number that can be ordered."""
        if not self._selected.has_failed(self._service):
            try:
                return checked_rank(self._call(self._machine.rank, now_ns, request))
            except FAULTS as error:
                self._fail("rank", error)
        return self._default.rank(now_ns, request)

    def _call[ResultT](self, method: Callable[..., ResultT], *arguments: object) -> ResultT:
        calls = self._calls
        calls.count += 1
        if calls.count == self.state.interrupted_call:  # in a replay
            raise BalancerInterrupt
        try:
            calls.running = calls.count
            return method(*arguments)
        finally:
            calls.running = 0
            if calls.count == self.state.interrupted_call:  # also if the balancer has caught the interrupt
                raise BalancerInterrupt

    def _has_stalled(
        self, now_ns: int, choice: BalancerCandidate | None, candidates: Sequence[BalancerCandidate]
    ) -> bool:
        """Return True if the balancer holds a request, but has lost the right to."""
        last_ns, self._last_hold_ns = self._last_hold_ns, None
        if choice is not None:
            self._held_ns = 0
            return False
        if self._service not in self._selected.failures and all(
            it.state == "free" and not it.in_flight for it in candidates
        ):
            self._last_hold_ns = now_ns
            self._held_ns += 0 if last_ns is None else min(now_ns - last_ns, GAP_NS)
            if self._held_ns >= HOLD_NS:
                why = f"choose: it held requests for {HOLD_NS // NS_PER_S} s with all instances idle"
                self._report(Failure(why, f"{SPEC.name} places the requests that it would hold", is_final=False))
        return self._service in self._selected.failures

    def _fail(self, method: str, error: BaseException) -> None:
        selected = self._selected
        if isinstance(error, BalancerInterrupt):
            why = f"{method} blocked the node, and was interrupted"
            selected.is_retired = True  # each further service would block the node again
        elif isinstance(error, PluginError):
            why = f"{method}: {error.message:.200}"
        else:
            why = f"{method} raised {in_words(error):.120} ({place_of(error)})"
        if not selected.is_required:
            self._machine = self._default
            self._report(Failure(why, f"{SPEC.name} replaces it", is_final=True))
        elif selected.is_retired or method == "create":
            self._report(Failure(why, "all requests fail", is_final=True))
        else:
            self._report(Failure(why, "a request fails if `choose` does", is_final=False))

    def _report(self, failure: Failure) -> None:
        """Count a failure. Only the first of a kind is logged, because a caller may cause one with each request."""
        selected, name = self._selected, self._selected.binding.strategy
        before, selected.failures[self._service] = selected.failures.get(self._service), failure
        selected.is_retired |= len(selected.failures) >= RETIRE_AFTER
        self.state.count("mpreg_plugin_errors_total", pool="", plugin=name)
        if before is None or before.is_final != failure.is_final:
            text = f"service {self._service}: {failure.why}; {failure.consequence}"
            self.state.emit(None, StrategyFailed("balancer", name, text, True))


def unavailable(node: str, required: SelectedBalancer) -> Unavailable:
    """Return the refusal of a required balancer that gives no result. Its own error is for operators only."""
    name = required.binding.strategy
    return Unavailable(f"the service requires balancer {name}, which is missing or fails at {node}; see `mpreg doctor`")


def check_choice(choice: object, candidates: Sequence[BalancerCandidate], *, may_refuse: bool = False) -> None:
    """Raise `ContractViolationError` unless this is a valid result of `choose`."""
    if isinstance(choice, Refusal):
        if not may_refuse:
            raise ContractViolationError("it returned a Refusal, but its spec lacks may_refuse=True")
        if not isinstance(choice.reason, str):
            raise ContractViolationError(f"expected a string as the reason, got {type(choice.reason).__name__}")
    elif choice is not None and not any(it is choice for it in candidates):
        got = "a candidate that it was not given" if type(choice) is type(candidates[0]) else type(choice).__name__
        raise ContractViolationError(f"expected one of the candidates or None, got {got}")


def checked_rank(rank: object) -> float:
    """Return the result of `rank` as a float. Raises `ContractViolationError`."""
    if not isinstance(rank, int | float):
        raise ContractViolationError(f"expected a number, got {type(rank).__name__}")
    if isnan(rank):
        raise ContractViolationError("expected a number, got NaN")
    return float(rank)
