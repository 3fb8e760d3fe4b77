"""Selects the balancer of each service: that of its policy, else the node's.

The node's is the first one of its pools that is not the default, from the lowest pool up. A pool has the balancer that
it has swapped to, else the configured one. mpreg's own services always have the default.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any, NamedTuple

from msgspec import Struct, ValidationError, convert

from mpreg_balancer_nearest.plugin import SPEC
from mpreg_core.contracts.balancer import Balancer, BalancerContext
from mpreg_core.contracts.events import StateChanged, StrategyFailed
from mpreg_core.errors import InvalidInputError, PluginError, UnknownStrategyError, in_words
from mpreg_core.ids import Family, PoolTier
from mpreg_core.names import BODY, INTERNAL, PARTS
from mpreg_node.config.decode import field_types
from mpreg_node.config.quantities import with_plain_numbers
from mpreg_node.config.redact import secrets_in
from mpreg_node.features.registry.policies import SERVICE_POLICY, ServicePolicy
from mpreg_node.features.requests.balancing.calls import CallView, ObservedCall
from mpreg_node.features.requests.balancing.guard import BalancerGuard, GuardedCalls, SelectedBalancer, default_balancer
from mpreg_node.features.requests.balancing.views import RequestView, Routed
from mpreg_node.kernel.bindings import Chosen, NodeBindings, StrategyBinding, part_of
from mpreg_node.kernel.feature import Feature, Problem
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState

type BalancerRunner = Balancer
"""A balancer that keeps the contract and never raises: the default itself, or another one behind a guard."""

DEFAULT = part_of(Chosen(SPEC, SPEC.options(), "mpreg-balancer-nearest"))

NONE = "none"
"""Stands for the balancer at work if a required one is missing or has failed."""


class ServiceBalancer(Struct, frozen=True):
    """The `strategy` that balances a service at a node, and the one that was `selected`. `*` is all other services."""

    service: str
    strategy: str
    selected: str


class BalancerNeeds(NamedTuple):
    """What the balancer of a service wants of each HTTP request, as in `BalancerSpec`. The names are in lower case."""

    http_headers: tuple[str, ...]
    uses_affinity: bool
    queues_by_caller: bool
    may_refuse: bool


class Balancers(Feature):
    """The runners of the services in use. `keys` lists the keys of all service policies, and `policy_of` reads one.

    - `observers` get a service whose balancer has changed, or None for all.
    - `find` returns an installed strategy. Without it, only the default can be selected by name.
    - `on_guarded` is told whether any balancer but the default is selected, before that one runs.
    - `has_gates` and `has_observers` say whether any service has such a balancer. Other nodes skip that work.
    """

    def __init__(
        self,
        state: NodeState,
        keys: Callable[[], Iterable[str]] = tuple,
        policy_of: Callable[[str], ServicePolicy | None] = lambda service: None,
    ) -> None:
        self._state = state
        self._rng = state.stream("balancer")  # for the default, which thousands of services may have
        self._keys = keys
        self._policy_of = policy_of
        self._default = self._of_node = SelectedBalancer(DEFAULT)
        self._of_policies: dict[str, SelectedBalancer] = {}
        self._unusable: dict[str, tuple[str, str]] = {}  # the policy or pool that names it -> the balancer, and why
        self._runners: dict[str, BalancerRunner] = {}
        self._needs: dict[str, BalancerNeeds | None] = {}  # by the lower case of a policy's service; `*` is all others
        self.calls = GuardedCalls()
        self.has_gates = self.has_observers = False
        self.observers: list[Callable[[str | None], None]] = []
        self.find: Callable[[Family, str], Any] | None = None
        self.on_guarded: Callable[[bool], object] = lambda is_guarded: None
        self.events = {StateChanged: self._on_key}

    def start(self) -> None:
        self.refresh()
        for key in self._keys():
            self._read(key)

    def on_pool(self, stack: PoolStack) -> None:
        self.refresh()  # a standby that takes over has other tiers

    # the request path

    def of(self, service: str) -> BalancerRunner:
        """Return the runner of a service, creating it at first use. It is valid until the observers are called."""
        return self._runners.get(service) or self._runners.setdefault(service, self._create(service))

    def follows_shares(self, service: str) -> bool:
        """As in `BalancerSpec`. It creates no runner, and a failure of the balancer does not change it."""
        selected = self.selected(service)
        return selected.binding.follows_shares and not selected.is_required

    def needs(self, service: str) -> BalancerNeeds | None:
        """Return those of a service in any spelling. A host name has no case, and only its hub knows the right one."""
        return self._needs.get(service.lower(), self._needs.get("*"))

    def observe(self, request: Routed, candidate_id: str) -> ObservedCall | None:
        """Tell a balancer that `observes_calls` of an attempt that has begun."""
        service = request.flow.service
        if not self.selected(service).binding.observes_calls or not isinstance(it := self.of(service), BalancerGuard):
            return None
        view = RequestView(request)
        request.size = view.size  # a stream drops its payload
        call = ObservedCall(it, CallView(view, candidate_id, self._state.now_ns))
        it.tell("on_start", call.view)
        return call

    def forget(self, service: str) -> None:
        """Drop the runner of a service that is no longer in use."""
        self._runners.pop(service, None)

    def selected(self, service: str) -> SelectedBalancer:
        """Return the balancer that is selected for a service, whether or not it works."""
        if service.startswith((PARTS, INTERNAL)):
            return self._default
        return self._of_policies.get(service.removeprefix(BODY), self._of_node)

    def _create(self, service: str) -> BalancerRunner:
        selected = self.selected(service)
        if selected.is_default:
            return default_balancer(self.context(service, is_default=True))
        return BalancerGuard(self._state, self.calls, selected, self.context(service))

    def context(self, service: str, *, is_default: bool = False) -> BalancerContext:
        """Return the context for a new machine."""
        state = self._state
        return BalancerContext(
            service=service.removeprefix(BODY),
            node=state.id,
            region=state.settings.region,
            rng=self._rng if is_default else state.stream("balancer", service, str(state.now_ns)),
            now_ns=state.now_ns,
        )

    # selection

    def configured(self, tier: PoolTier) -> StrategyBinding:
        """Return the balancer that this node's configuration names for a tier."""
        bindings = self._state.parts_of
        return bindings.balancers.get(tier, DEFAULT) if isinstance(bindings, NodeBindings) else DEFAULT

    def of_pool(self, tier: PoolTier) -> StrategyBinding:
        """Return the balancer of this node's pool of a tier."""
        return self._state.swapped.get((tier, "balancer"), (self.configured(tier),))[0]

    def swap(self, tier: PoolTier, name: str, options: Mapping[str, Any]) -> bool:
        """Follow a pool's decision. An empty name is the configured balancer. Return False if it is unusable here."""
        binding = self._usable(f"the {tier} pool", name, options)
        if binding is None:
            self._state.swapped.pop((tier, "balancer"), None)
        else:
            self._state.swapped[tier, "balancer"] = (binding,)
        self.refresh()
        return binding is not None or not name

    def refresh(self) -> None:
        """Select the node's balancer again, because its configuration or its pools have changed."""
        of_pools = [self.of_pool(tier) for tier in (self._state.lower, self._state.upper) if tier is not None]
        binding = next((it for it in of_pools if it.strategy != SPEC.name), DEFAULT)
        if not self._of_node.is_same(SelectedBalancer(binding)):
            self._runners = {name: it for name, it in self._runners.items() if self.selected(name) is not self._of_node}
            self._of_node = SelectedBalancer(binding)
            self._announce(None)

    def check(self, policy: ServicePolicy) -> None:
        """Implements `CheckBalancer`."""
        if policy.balancer:
            self.bind(*policy.named_balancer())

    def bind(self, name: str, options: Mapping[str, Any]) -> StrategyBinding:
        """Return an installed balancer with its options. Raises `InvalidInputError`."""
        try:
            spec, source = self._installed(name)
            decoded = convert(with_plain_numbers(field_types(spec.options), options), spec.options)
            has_secret = not {*secrets_in(decoded)} <= {*secrets_in(spec.options())}
        except PluginError as error:
            raise InvalidInputError(str(error)) from error
        except Exception as error:  # a plugin's own validation may raise anything
            why = str(error) if isinstance(error, ValidationError) else in_words(error)
            raise InvalidInputError(f"options of balancer {name}: {why}; see `mpreg plugins show {name}`") from error
        if has_secret:
            raise InvalidInputError(f"the options of {name} contain a secret that viewers could read: configure a tier")
        return part_of(Chosen(spec, decoded, source))

    def _installed(self, name: str) -> tuple[Any, str]:
        """Return the spec of a balancer, and its distribution. Raises `PluginError`."""
        if self.find is not None:
            strategy = self.find("balancer", name)
            return strategy.spec, strategy.found.source
        if name != SPEC.name:
            raise UnknownStrategyError("balancer", name, [SPEC.name])
        return SPEC, ""

    def _usable(self, named_by: str, name: str, options: Mapping[str, Any]) -> StrategyBinding | None:
        """Return the balancer that a policy or a pool names, if any. If it cannot be used here, report that."""
        before = self._unusable.pop(named_by, None)
        try:
            return self.bind(name, options) if name else None
        except InvalidInputError as error:
            self._unusable[named_by] = name, error.message
            if self._unusable[named_by] != before:
                self._state.emit(None, StrategyFailed("balancer", name, f"{named_by}: {error.message:.500}", True))
            return None

    def _on_key(self, _: object, event: StateChanged) -> None:
        if event.key.startswith(SERVICE_POLICY.prefix):
            self._read(event.key)

    def _read(self, key: str) -> None:
        service = key.removeprefix(SERVICE_POLICY.prefix)
        policy, before = self._policy_of(service) or ServicePolicy(), self._of_policies.get(service)
        selected = self._named_by(key, policy)
        if selected is not None and (before is None or not before.is_same(selected)):
            self._of_policies[service] = selected
        elif selected is None and before is not None:
            del self._of_policies[service]
        else:
            return
        if not self._of_node.is_retired:
            self._of_node.failures.pop(service, None)
        for name in (service, BODY + service):
            self.forget(name)
            self._announce(name)

    def _named_by(self, key: str, policy: ServicePolicy) -> SelectedBalancer | None:
        """Return the balancer of a policy. A required one that cannot be used here is selected too, as retired."""
        name, options = policy.named_balancer()
        is_required = policy.require_balancer is True and name != SPEC.name
        if (binding := self._usable(key, name, options)) is not None:
            return SelectedBalancer(binding, is_required)
        missing = replace(DEFAULT, strategy=name, options=None)
        return SelectedBalancer(missing, is_required, is_retired=True) if is_required else None

    def _announce(self, service: str | None) -> None:
        in_use = (self._of_node, *self._of_policies.values())
        self.has_gates = any(it.is_gate for it in in_use)
        self.has_observers = any(it.binding.observes_calls for it in in_use)
        spellings = {"*": [self._of_node]}
        for name, it in self._of_policies.items():
            is_exact = name == name.lower()  # else the lower case may be another service, with the node's balancer
            spellings.setdefault(name.lower(), []).extend((it,) if is_exact else (it, self._of_node))
        self._needs = {name: _needs_of(selected) for name, selected in spellings.items()}
        self.on_guarded(not all(it.is_default for it in in_use))
        for observer in self.observers:
            observer(service)

    # for operators

    def at_work(self) -> list[ServiceBalancer]:
        """Return the services with a balancer of their own or a failed one, and then all others."""
        prefix = SERVICE_POLICY.prefix
        lacking = {
            key.removeprefix(prefix): name for key, (name, _) in self._unusable.items() if key.startswith(prefix)
        }
        found = []
        for service in (*sorted({*self._of_policies, *self._of_node.failures, *lacking}), "*"):
            selected = self.selected(service)
            name = selected.binding.strategy
            if selected.is_required:
                running = NONE if selected.has_failed(service) else name
            else:
                running = SPEC.name if selected.is_retired or service in selected.failures else name
            found.append(ServiceBalancer(service, running, lacking.get(service, name)))
        return found

    def problems(self) -> Sequence[Problem]:
        """Return one warning about the balancers that have failed, and one about those that cannot be used here."""
        node = self._state.id
        failed = [
            f"balancer {it.binding.strategy} failed at {node} for service {service}, and {consequence}: {why}"
            for it in (self._of_node, *self._of_policies.values())
            for service, (why, consequence, _) in it.failures.items()
        ]
        unusable = [
            f"{node} cannot use balancer {name}, which {named_by} names: {why}"
            for named_by, (name, why) in self._unusable.items()
        ]
        return [
            Problem(kind, node, texts[0] + (f" (and {len(texts) - 1} more)" if texts[1:] else ""))
            for kind, texts in (("balancer_failed", failed), ("balancer_missing", unusable))
            if texts
        ]


def _needs_of(balancers: Sequence[SelectedBalancer]) -> BalancerNeeds | None:
    """Return all that some balancers need, or None if that is nothing."""
    needs = BalancerNeeds(
        tuple({name: None for it in balancers for name in it.binding.http_headers}),
        any(it.binding.uses_affinity for it in balancers),
        any(it.binding.queues_by_caller for it in balancers),
        any(it.is_gate for it in balancers),
    )
    return needs if any(needs) else None
