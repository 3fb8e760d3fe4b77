"""The federation's models, and the services that have each. It follows the catalog."""

from collections.abc import Callable, Iterator, Sequence
from math import inf
from typing import NamedTuple

from mpreg_core import NS_PER_S, Instance, models_in

RESTART_NS = 300 * NS_PER_S
"""A model whose last instance is gone stays known for so long. Its clients then get 503 and retry, and not 404."""

GONE_MAX = 10_000


class Offer(NamedTuple):
    """The best instance of a model in a service. A lower one is better."""

    is_gone: bool
    is_unavailable: bool
    rtt_ms: float
    service: str


class Models:
    """`_offers` has those of each model by service. `_gone` has when each that `is_gone` went, the oldest first."""

    def __init__(self) -> None:
        self._offers: dict[str, dict[str, Offer]] = {}
        self._served: dict[str, dict[str, set[str]]] = {}  # service -> model -> the ids of its instances
        self._gone: dict[tuple[str, str], int] = {}

    def on_service(self, now_ns: int, service: str, instances: Sequence[Instance]) -> None:
        """Replace the instances of a service. A model that a healthy instance has stopped listing is forgotten."""
        before, after = self._served.pop(service, {}), dict[str, set[str]]()
        best: dict[str, Offer] = {}
        for it in instances:
            offer = Offer(False, not it.is_available, inf if it.rtt_ms is None else it.rtt_ms, service)
            for model in models_in(it.tags):
                after.setdefault(model, set()).add(it.id)
                best[model] = min(offer, best.get(model, offer))
        for model, offer in best.items():
            self._offers.setdefault(model, {})[service] = offer
            self._gone.pop((model, service), None)
        healthy = {it.id for it in instances if it.status == "healthy"}
        for model in sorted(before.keys() - after.keys()):
            if before[model] <= healthy:
                self._forget(model, service)
            else:
                self._offers[model][service], self._gone[model, service] = Offer(True, True, inf, service), now_ns
        if after:
            self._served[service] = after
        self._expire(now_ns)

    def best(self, now_ns: int, model: str, may_call: Callable[[str], bool]) -> Offer | None:
        """Return the nearest offer of a model among the services that a caller may use."""
        self._expire(now_ns)
        return next((it for it in sorted(self._offers.get(model, {}).values()) if may_call(it.service)), None)

    def listed(self, now_ns: int, may_call: Callable[[str], bool]) -> Iterator[tuple[str, Offer]]:
        """Yield the models with an instance that a caller may use, by name."""
        for model in sorted(self._offers):
            if (offer := self.best(now_ns, model, may_call)) is not None and not offer.is_gone:
                yield model, offer

    def _expire(self, now_ns: int) -> None:
        while self._gone:
            oldest = next(iter(self._gone))
            if now_ns - self._gone[oldest] < RESTART_NS and len(self._gone) <= GONE_MAX:
                return
            del self._gone[oldest]
            self._forget(*oldest)

    def _forget(self, model: str, service: str) -> None:
        del self._offers[model][service]
        if not self._offers[model]:
            del self._offers[model]
