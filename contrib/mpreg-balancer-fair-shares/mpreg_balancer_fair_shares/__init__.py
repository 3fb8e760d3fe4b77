"""The balancer `fair-shares`: a free slot goes to the waiting caller that holds the fewest, for its weight."""

from collections import Counter
from collections.abc import Sequence
from typing import Annotated

from msgspec import Meta, Struct

from mpreg_core import BalancerCall, BalancerCandidate, BalancerContext, BalancerRequest, BalancerSpec, hookimpl, ns

CLAIMS_MAX = 64  # the node offers a slot to no more requests; further callers only take turns
KEEP_NS = ns(0.01)  # nothing tells a balancer that a waiting request has left, so a slot is kept only this long


class Options(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """`weights`: the share of each caller, by its subject. Any other caller has 1."""

    weights: dict[str, Annotated[float, Meta(ge=0.001, le=1000)]] = {}


class FairShares:
    """Implements `Balancer`. A rank cannot change during a wait, so `choose` does the sharing."""

    def __init__(self, context: BalancerContext, options: Options) -> None:
        self._rng, self._weights = context.rng, options.weights
        self._slots: Counter[str] = Counter()
        self._claims: dict[tuple[str, int], str] = {}  # a caller and a priority -> its last request that waits
        self._kept_ns: dict[tuple[str, int], int] = {}  # since when a slot is kept for a claim

    def choose(
        self, now_ns: int, request: BalancerRequest, candidates: Sequence[BalancerCandidate]
    ) -> BalancerCandidate | None:
        """Leave the slot to a caller that holds fewer. Otherwise take the nearest candidate with the fewest calls."""
        usable = [it for it in candidates if it.state == "free"] or [it for it in candidates if it.state != "full"]
        if not usable:
            return None
        self._kept_ns.pop((request.caller, request.priority), None)
        held = self._held(request.caller)
        for claim in [it for it in self._claims if it[1] == request.priority and self._held(it[0]) < held]:
            if now_ns - self._kept_ns.setdefault(claim, now_ns) < KEEP_NS:
                return None
            del self._claims[claim], self._kept_ns[claim]
        usable = usable[:1] if request.key else usable
        return min(usable, key=lambda it: (it.level, (it.in_flight + it.has_erred) / it.weight, self._rng.random()))

    def rank(self, now_ns: int, request: BalancerRequest) -> float:
        """Note that the caller waits. A higher priority goes first."""
        self._claims[request.caller, request.priority] = request.id
        if len(self._claims) > CLAIMS_MAX:
            del self._claims[oldest := next(iter(self._claims))]
            self._kept_ns.pop(oldest, None)
        return -request.priority

    def on_start(self, now_ns: int, call: BalancerCall) -> None:
        """Count the slot. A caller's requests keep their order, so its claim ends with the last one."""
        self._slots[call.request.caller] += 1
        if self._claims.get(claim := (call.request.caller, call.request.priority)) == call.request.id:
            del self._claims[claim]
            self._kept_ns.pop(claim, None)

    def on_end(self, now_ns: int, call: BalancerCall, outcome: str) -> None:
        """Give the slot back. The subtraction forgets a caller that has none."""
        self._slots -= Counter((call.request.caller,))

    def _held(self, caller: str) -> float:
        return self._slots[caller] / self._weights.get(caller, 1.0)


SPEC = BalancerSpec(
    name="fair-shares", summary="Shares slots between callers.", options=Options, create=FairShares,
    observes_calls=True, queues_by_caller=True,
)  # fmt: skip


@hookimpl
def mpreg_balancers() -> Sequence[BalancerSpec[Options]]:
    """The balancer `fair-shares`."""
    return (SPEC,)
