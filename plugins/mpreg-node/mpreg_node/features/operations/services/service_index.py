"""The health of each service, kept up to date change by change. Findings and metrics read it.

A hub of the global pool knows all instances of the federation, and a hub without a hub above it all that it can reach.
These count whole services. Every other node only counts the instances that it has itself.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from heapq import nsmallest
from itertools import islice
from typing import NamedTuple

from msgspec.structs import replace

from mpreg_core import BODY, NS_PER_MS, PARTS
from mpreg_core.units import NEVER_NS
from mpreg_node.features.operations.finding import OTHER_SERVICES
from mpreg_node.features.operations.services.service_reports import ServiceReport
from mpreg_node.features.registry.directory import Directory
from mpreg_node.features.requests.health.breakers import Backend
from mpreg_node.features.shared.notices import is_present
from mpreg_node.kernel.context import CounterKey
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import Timer
from mpreg_node.wire.directory_rows import InstanceGroup

BATCH, BATCH_NS = 100, 20 * NS_PER_MS
"""Services that are counted in one step, and the time until the next: a failed hub changes thousands at once."""

LABELLED_MAX = 32
"""Services that have series of their own in the metrics."""

STATUSES = ("unhealthy", "degraded", "healthy")
"""Of a service, the worst first."""


class Counts(NamedTuple):
    """Instances by status."""

    healthy: int = 0
    degraded: int = 0
    unhealthy: int = 0
    ejected: int = 0
    lost: int = 0

    @property
    def status(self) -> str:
        """That of a service with these instances. A degraded instance still takes requests."""
        if self.healthy == sum(self):
            return "healthy"
        return "degraded" if self.healthy or self.degraded else "unhealthy"

    def degrade(self, count: int) -> Counts:
        """Return the counts with so many healthy instances as degraded."""
        return self._replace(healthy=self.healthy - count, degraded=self.degraded + count)


def counts_of(groups: Sequence[InstanceGroup]) -> Counts:
    """Lost instances count only in a region that has no other: else they were replaced, or taken over."""
    served = {group.region for group in groups if group.instances}
    rows = [(it.healthy, it.degraded, it.unhealthy, it.ejected, 0 if it.region in served else it.lost) for it in groups]
    return Counts(*map(sum, zip(*rows, strict=True)))


class ServiceIndex(Timer):
    """`on_change` gets a service and its groups. They are empty if it is gone, or if this node cannot judge it."""

    def __init__(
        self, state: NodeState, directory: Directory, on_change: Callable[[str, Sequence[InstanceGroup]], None]
    ) -> None:
        self._state = state
        self._directory = directory
        self._on_change = on_change
        directory.observers.append(self._on_service)
        self._knows_all = False
        self._ejected: dict[str, dict[str, str]] = {}  # service -> key of a backend -> state of its breaker
        self._stale: dict[str, None] = {}
        self._services: dict[str, dict[str, Counts]] = {status: {} for status in STATUSES}
        self._total = Counts()

    def check_scope(self) -> None:
        """Count anew if this node has lost the hub above it, or has one again."""
        state, upper = self._state, self._state.upper_stack()
        is_led = upper is not None and state.parent is not None and is_present(upper, state.parent)
        knows_all = state.upper == "global" or (state.settings.tier != "cluster" and not is_led)
        if knows_all != self._knows_all:
            self._knows_all = knows_all
            self._touch(self._indexed())
            self._touch(sorted(self._directory.services(None if knows_all else ())))

    def check_breakers(self, ejected: Iterable[Backend]) -> None:
        """Count anew where this node's breakers have changed.

        The directory has a half-open instance as healthy, so that a probe comes. Here it is ejected until one passes.
        """
        before, self._ejected = self._ejected, {}
        for backend in ejected:
            self._ejected.setdefault(backend.service.name, {})[backend.key] = backend.state
        for service in before | self._ejected:
            if before.get(service) != self._ejected.get(service):
                self._on_service(service)

    def _indexed(self) -> list[str]:
        return [service for services in self._services.values() for service in services]

    def _on_service(self, service: str | None) -> None:
        """The directory names each service that it has. So `None` only matters for those that it no longer has."""
        if service is None:
            self._touch(self._indexed())
        elif service in self._stale:
            return
        elif self._knows_all or self._counts(service) is not None or self._directory.local_groups(service):
            self._touch((service,))

    def _touch(self, services: Sequence[str]) -> None:
        self._stale.update(dict.fromkeys(services))
        if self._stale and self.due_ns == NEVER_NS:
            self.due_ns = self._state.now_ns + BATCH_NS

    def on_deadline(self) -> None:
        """Count the next batch of services that may have changed."""
        for service in list(islice(self._stale, BATCH)):
            del self._stale[service]
            groups = () if self._is_internal(service) else self._groups(service)
            self._put(service, counts_of(groups))
            self._on_change(service, groups if self._knows_all else self._all_down(service, groups))
            if self._counts(BODY + service) is not None:
                self._stale[BODY + service] = None
        self.due_ns = self._state.now_ns + BATCH_NS if self._stale else NEVER_NS

    def _is_internal(self, service: str) -> bool:
        """True for the services by which the client library sends large bodies."""
        return service.startswith(PARTS) or (service.startswith(BODY) and bool(self._groups(service[len(BODY) :])))

    def _groups(self, service: str) -> list[InstanceGroup]:
        offers = self._directory.offers(service) if self._knows_all else ()
        offered = (group for offer in offers if not offer.is_uplink for group in offer.groups)
        return [*self._local_groups(service), *offered]

    def _local_groups(self, service: str) -> Sequence[InstanceGroup]:
        states = self._ejected.get(service, {})
        if "half_open" not in states.values():
            return self._directory.local_groups(service)
        words = "its circuit breaker is half-open"
        groups = self._directory.instances.groups(service, states)
        is_probed = "open" not in states.values()
        return [replace(it, reason=words) if is_probed and it.ejected and not it.degraded else it for it in groups]

    def _all_down(self, service: str, local: Sequence[InstanceGroup]) -> Sequence[InstanceGroup]:
        """The groups of a service if this local hub has ejected its own instances, and knows of no other that serves.

        The hubs above cannot report that while a breaker is half-open.
        """
        if self._state.upper != "regional" or service not in self._ejected or not any(it.ejected for it in local):
            return ()
        groups = [*local, *(group for offer in self._directory.offers(service) for group in offer.groups)]
        return groups if counts_of(groups).status == "unhealthy" else ()

    def has_degraded(self, service: str) -> bool:
        """True if this node sees an instance that is degraded for another reason than a drain.

        A regional hub's row is a sum that has lost the reasons. That hub sees the parts, and reports them itself.
        """
        groups = [(it, True) for it in self._directory.local_groups(service)]
        for offer in self._directory.offers(service):
            if not offer.is_uplink:
                groups += [(it, offer.member.tier != "regional") for it in offer.groups]
        return any(
            is_near if it.healthy else not it.reason.endswith(" is draining") for it, is_near in groups if it.degraded
        )

    def _counts(self, service: str) -> Counts | None:
        return next((services[service] for services in self._services.values() if service in services), None)

    def _put(self, service: str, counts: Counts) -> None:
        before = self._counts(service) or Counts()
        if before.status != counts.status or not any(counts):
            self._services[before.status].pop(service, None)
        if any(counts):
            self._services[counts.status][service] = counts
        self._total = Counts(*(total + new - old for total, new, old in zip(self._total, counts, before, strict=True)))

    def _with_failing(self, reports: Iterable[ServiceReport]) -> tuple[dict[str, dict[str, Counts]], Counts]:
        """Return the services by status and the total, with instances that fail all their requests as degraded."""
        by_status, total = {status: dict(services) for status, services in self._services.items()}, self._total
        for it in reports:
            if it.failing and (self._knows_all or it.node == self._state.id):
                counts = by_status["healthy"].pop(it.service, None) or by_status["degraded"].get(it.service)
                if counts is not None:
                    failing = min(it.failing, counts.healthy)
                    by_status["degraded"][it.service], total = counts.degrade(failing), total.degrade(failing)
        return by_status, total

    def gauges(self, reports: Iterable[ServiceReport]) -> Iterator[tuple[CounterKey, float]]:
        """Services and instances by status. The worst services have series of their own, and the rest is summed up."""
        scope = "federation" if self._knows_all else "node"
        labelled: dict[str, Counts] = {}
        by_status, instances = self._with_failing(reports)
        for status, services in by_status.items():
            yield ("mpreg_services", (("scope", scope), ("status", status))), len(services)
            labelled.update((name, services[name]) for name in nsmallest(LABELLED_MAX - len(labelled), services))
        columns = zip(instances, *labelled.values(), strict=True)
        labelled[OTHER_SERVICES] = Counts(*(total - sum(parts) for total, *parts in columns))
        for status, count in zip(Counts._fields, instances, strict=True):
            yield ("mpreg_instances", (("scope", scope), ("status", status))), count
        for name, counts in labelled.items():
            for status, count in zip(Counts._fields, counts, strict=True):
                yield ("mpreg_service_instances", (("scope", scope), ("service", name), ("status", status))), count
