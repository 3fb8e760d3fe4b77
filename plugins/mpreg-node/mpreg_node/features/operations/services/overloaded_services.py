"""The finding and the metrics of services that get more requests than their instances take."""

from collections.abc import Iterator
from heapq import nsmallest

from mpreg_core import BODY, PARTS
from mpreg_core.api.catalog import Concurrency, sum_traffic
from mpreg_core.units import MS_PER_S
from mpreg_node.features.operations.finding import OTHER_SERVICES, Finding
from mpreg_node.features.operations.kinds import finding_of
from mpreg_node.features.operations.services.service_index import LABELLED_MAX
from mpreg_node.features.requests.capacity.overload_counts import SHED_OUTCOMES, OverloadCounts
from mpreg_node.features.requests.health.breakers import Backend, CircuitBreakers
from mpreg_node.kernel.context import CounterKey
from mpreg_node.kernel.state import NodeState


def overload_findings(state: NodeState, overload: OverloadCounts) -> Iterator[Finding]:
    """Yield a finding for each service that has no room in the region for the requests from this node."""
    for service, counts in overload.services.items():
        if counts.is_overloaded(state.now_ns):
            refused, left = counts.rate(state.now_ns, "refused"), counts.rate(state.now_ns, "cross_region")
            rates = {"are refused": refused, "go to another region": left}
            how = " and ".join(f"{rate:.1f}/s {words}" for words, rate in rates.items() if rate)
            yield finding_of("service_overloaded", service, state.wall_ms, at=state.id, how=how)


def overload_metrics(now_ns: int, breakers: CircuitBreakers) -> Iterator[tuple[CounterKey, float]]:
    """Yield the counts of the requests from this node, and the concurrency of its instances."""
    totals = {name: counts.totals for name, counts in breakers.overload.services.items()}
    for name, total in (*totals.items(), (OTHER_SERVICES, breakers.overload.others)):
        for outcome in SHED_OUTCOMES:
            yield ("mpreg_service_shed_total", (("outcome", outcome), ("service", name))), total[outcome]
    for name, it in _labelled(now_ns, breakers):
        label = ("service", name)
        yield ("mpreg_service_concurrency_limit", (("kind", it.kind), label)), it.limit or 0
        yield ("mpreg_service_requests_in_flight", (label,)), it.in_flight
        yield ("mpreg_service_requests_waiting", (label,)), it.waiting
        yield ("mpreg_service_queue_seconds", (label,)), it.queue_ms / MS_PER_S
        yield ("mpreg_service_declines_per_second", (label,)), it.declined_rate


def _labelled(now_ns: int, breakers: CircuitBreakers) -> Iterator[tuple[str, Concurrency]]:
    """Yield the services with local instances in use, those with waits or declines first, and the sum of the rest."""
    local: dict[str, list[Backend]] = {}
    for name, health in breakers.services.items():
        if not name.startswith(PARTS) and (backends := [it for it in health.backends.values() if it.windows]):
            local.setdefault(name.removeprefix(BODY) if health.has_bodies else name, []).extend(backends)
    names = nsmallest(LABELLED_MAX, local, key=lambda name: (not _was_full(local[name]), name))
    groups = {name: local.pop(name) for name in names}
    groups[OTHER_SERVICES] = [backend for backends in local.values() for backend in backends]
    for name, backends in groups.items():
        yield name, sum_traffic(it.traffic(now_ns) for it in backends).concurrency or Concurrency("none", None)


def _was_full(backends: list[Backend]) -> bool:
    return any(
        it.limiter.waiting or any(window.waited_ns or window.declines for window in it.windows or ()) for it in backends
    )
