"""The attempts of a service whose balancer `observes_calls`, as that balancer hears of them."""

from collections.abc import Mapping
from dataclasses import dataclass

from mpreg_core.contracts.balancer import BalancerRequest, CallOutcome
from mpreg_node.features.requests.balancing.guard import BalancerGuard
from mpreg_node.features.requests.health.breakers import Result

OUTCOMES: Mapping[Result | None, CallOutcome] = {
    "ok": "ok",
    "declared": "rejected",
    "rejected": "rejected",
    "error": "error",
    "refused": "error",
    "timeout": "timeout",
    "abandoned": "cancelled",
    None: "unserved",
}


@dataclass(frozen=True, slots=True, eq=False)
class CallView:
    """Implements `BalancerCall`."""

    request: BalancerRequest
    candidate_id: str
    started_ns: int


@dataclass(slots=True, eq=False)
class ObservedCall:
    """One attempt, for the `guard` of the balancer that has seen it start.

    `reported` is the result of a call whose response only the proxy of another node sees.
    """

    guard: BalancerGuard
    view: CallView
    has_item: bool = False
    reported: Result | None = None

    def on_item(self, sent_ns: int) -> None:
        """Note an item, or the reply, of a call whose latency began at `sent_ns`."""
        if not self.has_item:
            self.has_item = True
            self.guard.tell("on_first_item", self.view, max(1, self.guard.state.now_ns - sent_ns))

    def end(self, result: Result | None, sent_ns: int) -> None:
        if result == "ok":
            self.on_item(sent_ns)
        self.guard.tell("on_end", self.view, OUTCOMES[result or self.reported])
