"""Selects and runs the balancer of each service."""

from collections.abc import Callable, Sequence

from mpreg_balancer_nearest.plugin import SPEC
from mpreg_core.contracts.balancer import BalancerCandidate, BalancerContext, BalancerRequest
from mpreg_node.kernel.state import NodeState


class BalancerRunner:
    """The balancer of one service. `choose` and `rank` are as in `Balancer`, but keep its contract and never raise."""

    def __init__(self, state: NodeState, service: str) -> None:
        rng = state.stream("balancer", service, str(state.now_ns))
        context = BalancerContext(
            service=service, node=state.id, region=state.settings.region, rng=rng, now_ns=state.now_ns
        )
        machine = SPEC.create(context, SPEC.options())
        self.choose: Callable[[int, BalancerRequest, Sequence[BalancerCandidate]], BalancerCandidate | None] = (
            machine.choose
        )
        self.rank: Callable[[int, BalancerRequest], float] = machine.rank


class Balancers:
    """The runners of the services in use. `observers` get a service whose balancer has changed, or None for all."""

    def __init__(self, state: NodeState) -> None:
        self._state = state
        self._runners: dict[str, BalancerRunner] = {}
        self.observers: list[Callable[[str | None], None]] = []

    def of(self, service: str) -> BalancerRunner:
        """Return the runner of a service, creating it at first use. It is valid until the observers are called."""
        return self._runners.get(service) or self._runners.setdefault(service, BalancerRunner(self._state, service))

    def follows_shares(self, service: str) -> bool:
        """As in `BalancerSpec`. It creates no runner."""
        return SPEC.follows_shares

    def forget(self, service: str) -> None:
        """Drop the runner of a service that is no longer in use."""
        self._runners.pop(service, None)
