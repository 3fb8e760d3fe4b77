"""Findings about services: no healthy instance, served only from far away, degraded, failing, overloaded, ejected.

The first three come from hubs that know all instances (`service_index.py`). A service has at most one of them. Each
node reports its own circuit breakers and errors, because no other node may have seen the failures.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from msgspec.structs import replace

from mpreg_core import NS_PER_MS, NS_PER_S, PARTS
from mpreg_core.api.clusters import NODE_SERVICE
from mpreg_node.features.operations.finding import Finding, listed, subjects
from mpreg_node.features.operations.findings import summed_up
from mpreg_node.features.operations.kinds import UNSEEN, finding_of
from mpreg_node.features.operations.services.failing_services import FailingServices
from mpreg_node.features.operations.services.overloaded_services import overload_findings, overload_metrics
from mpreg_node.features.operations.services.service_index import ServiceIndex, counts_of
from mpreg_node.features.operations.services.service_reports import ServiceReport, merged
from mpreg_node.features.requests.capacity.overload_counts import SHED_OUTCOMES
from mpreg_node.features.requests.health.breakers import FAULTS, Backend
from mpreg_node.features.requests.lifecycle.demand import Backlog, backlogs
from mpreg_node.features.spec import FeatureContext
from mpreg_node.kernel.context import CounterKey
from mpreg_node.wire.directory_rows import InstanceGroup

SETTLE_NS = 1_500 * NS_PER_MS
"""A problem is reported after this time. A takeover, or a client that moves to another hub, takes less."""

REWORD_NS = 5 * NS_PER_S
"""Least interval between text updates of the same findings, because each goes to all nodes."""

REPORT_NS = 2 * NS_PER_S
"""Interval between updates of this node's reports."""

LAGGING_NS = 15 * NS_PER_S
CUT_NS = 300 * NS_PER_S
"""Time for which a truncated record is reported."""


class PendingFinding(NamedTuple):
    """The finding of one service, reported from `settled_ns` on. Until then, the `earlier` one stands."""

    finding: Finding
    settled_ns: int
    earlier: Finding | None

    def at(self, now_ns: int) -> Finding | None:
        """The finding that is reported at this time."""
        return self.finding if now_ns >= self.settled_ns else self.earlier


class ServiceFindings:
    """`look` is called once a second, within a step."""

    def __init__(self, context: FeatureContext) -> None:
        self._state = context.state
        self._tables = context.tables
        self._admission, self._searches = context.requests.admission, context.searches
        self._breakers = context.requests.locator.planner.breakers
        self.index = ServiceIndex(context.state, context.directory, self._on_service)
        self._failing = FailingServices(context)
        self._problems: dict[str, PendingFinding] = {}
        self._published: dict[tuple[str, str], Finding] = {}
        self.reports: tuple[ServiceReport, ...] = ()
        self._worded_ns = self._reported_ns = 0
        self._cuts, self._cut_until_ns = 0.0, 0

    def _on_service(self, service: str, groups: Sequence[InstanceGroup]) -> None:
        found, held, now_ns = (
            _judge(service, groups, self._state.wall_ms),
            self._problems.get(service),
            self._state.now_ns,
        )
        if found is None or (found.kind == "service_degraded" and self._is_only_drained(service, groups)):
            self._problems.pop(service, None)
        elif held is not None and held.finding.kind == found.kind:
            self._problems[service] = held._replace(finding=replace(found, since_ms=held.finding.since_ms))
        else:
            self._problems[service] = PendingFinding(
                found, now_ns + SETTLE_NS, held.at(now_ns) if held is not None else None
            )

    def _is_only_drained(self, service: str, groups: Sequence[InstanceGroup]) -> bool:
        """A hub that drains still has the applications that it has lent to another. The finding `draining` says so."""
        counts = counts_of(groups)
        return bool(counts.healthy) and not (counts.unhealthy or counts.lost or self.index.has_degraded(service))

    def look(self) -> tuple[Finding, ...]:
        """The findings as of now. One that goes on keeps its time."""
        ejected = self._ejected()
        self.index.check_scope()
        self.index.check_breakers(ejected)
        now_ns, published = self._state.now_ns, self._published
        settled = (finding for problem in self._problems.values() if (finding := problem.at(now_ns)) is not None)
        of_traffic = (*self._failing.look(), *overload_findings(self._state, self._breakers.overload))
        if now_ns - self._reported_ns >= REPORT_NS:
            self._breakers.overload.expire(now_ns)
            self.reports, self._reported_ns = merged(self._reports()), now_ns
        found = {}
        for each in summed_up((*settled, *self._open_breakers(ejected), *of_traffic, *self._outdated())):
            held = published.get((each.kind, each.where), each)
            found[each.kind, each.where] = replace(each, since_ms=held.since_ms)
        if found.keys() != published.keys() or (found != published and now_ns - self._worded_ns >= REWORD_NS):
            self._published, self._worded_ns = found, now_ns
        return tuple(self._published.values())

    def _reports(self) -> Iterator[ServiceReport]:
        state, shed, failing = self._state, self._breakers.overload.services, self._failing.instances
        waiting = backlogs(state.now_ns, self._breakers.queues, self._admission, self._searches.polling())
        for name in (*shed, *failing, *waiting):
            refused, moved, left = (shed[name].rate(state.now_ns, it) if name in shed else 0.0 for it in SHED_OUTCOMES)
            if refused or moved or left or name in failing or name in waiting:
                backlog = waiting.get(name, Backlog())
                yield ServiceReport(state.id, name, refused, moved, left, failing.get(name, 0), *backlog)

    def _ejected(self) -> list[Backend]:
        return [it for it in self._breakers.tripped() if it.is_ejected and not it.service.name.startswith(PARTS)]

    def _open_breakers(self, ejected: Sequence[Backend]) -> Iterator[Finding]:
        by_service: dict[str, list[Backend]] = {}
        for backend in ejected:
            by_service.setdefault(backend.service.name, []).append(backend)
        for service, backends in by_service.items():
            names, held = listed(sorted({it.name for it in backends})), self._published.get(("breaker_open", service))
            state, reason = "open" if any(it.state == "open" for it in backends) else "half-open", backends[0].reason
            at, since_ms = self._state.id, held.since_ms if held else self._state.wall_ms
            nodes = subjects("node", (at, *(it.name for it in backends if it.windows is None)))  # the others are local
            yield finding_of("breaker_open", service, since_ms, nodes, names=names, state=state, at=at, why=reason)

    def _outdated(self) -> Iterator[Finding]:
        """Other nodes do not know all that this node serves."""
        state = self._state
        if lagging := self._tables.lagging(LAGGING_NS):
            nodes = subjects("node", lagging)
            yield finding_of("outdated_directory", state.id, state.wall_ms, nodes, names=listed(lagging))
        cuts = state.counters.get(("mpreg_service_records_cut_total", ()), 0)
        if cuts > self._cuts:
            self._cuts, self._cut_until_ns = cuts, state.now_ns + CUT_NS
        if state.now_ns < self._cut_until_ns:
            yield finding_of("service_record_cut", state.id, state.wall_ms)

    def gauges(self, reports: Sequence[ServiceReport]) -> Iterator[tuple[CounterKey, float]]:
        """Those of the index and of overload, and this node's open circuit breakers."""
        yield from self.index.gauges(reports)
        yield from overload_metrics(self._state.now_ns, self._breakers)
        by_reason = Counter(it.failure.fault for it in self._ejected() if it.failure is not None)
        for reason in FAULTS:
            yield ("mpreg_breakers_open", (("reason", reason),)), by_reason[reason]


def _judge(service: str, groups: Sequence[InstanceGroup], wall_ms: int) -> Finding | None:
    """The worst that is wrong with a service. Ejected instances alone are left to the node whose breaker is open."""
    counts = counts_of(groups)
    if counts.status == "healthy" or service == NODE_SERVICE:  # the services of those nodes report it
        return None
    if counts.status == "unhealthy":
        return _of_instances("no_healthy_instance", service, wall_ms, groups, is_critical=True)
    serving = sorted({group.region for group in groups if group.healthy})
    down = [group for group in groups if group.region not in serving]
    if serving and down:
        regions = listed(sorted({group.region for group in down}))
        return _of_instances("served_from_far_away", service, wall_ms, down, up=listed(serving), down=regions)
    if counts.healthy + counts.ejected == sum(counts):
        return None
    rest = ", ".join(f"{count} {status}" for status, count in zip(counts._fields, counts, strict=True) if count)
    return _of_instances("service_degraded", service, wall_ms, groups, counts=rest)


def _of_instances(kind: str, service: str, wall_ms: int, groups: Sequence[InstanceGroup], **values: Any) -> Finding:
    """A row names one instance, and only if none of its group is healthy."""
    served = {group.region for group in groups if group.instances}
    nodes, reasons, unseen = set[str](), set[str](), set[str]()
    for it in groups:
        if not it.healthy and it.reason and (it.instances or it.region not in served):
            failed = it.failed_node
            name = f"{it.sample}, lost at {it.hub}" if it.hub and not (it.instances or failed) else it.sample
            nodes.add(failed or it.hub)
            reasons.add(f"{name}: {it.reason}")
            unseen.add(f"{name}: {failed} {UNSEEN}" if failed else f"{name}: {it.reason}")
    why, why_unseen = (f": {'; '.join(sorted(texts))}" if texts else "" for texts in (reasons, unseen))
    return finding_of(kind, service, wall_ms, subjects("node", nodes), why=why, why_unseen=why_unseen, **values)
