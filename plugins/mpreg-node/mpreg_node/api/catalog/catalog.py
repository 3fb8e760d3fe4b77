"""From gathered instances to the catalog: filters, order, and the status of each service."""

from collections.abc import Collection, Sequence

from msgspec import structs

from mpreg_client.wire.catalog import CatalogCall
from mpreg_core.api.catalog import (
    INSTANCE_STATUSES,
    Catalog,
    Concurrency,
    Instance,
    InstanceStatus,
    Overload,
    Service,
    sum_traffic,
)
from mpreg_core.errors import InvalidInputError, NotFoundError, UnavailableError, did_you_mean
from mpreg_core.ids import Region
from mpreg_core.limits import NAME_CHARACTERS_MAX
from mpreg_node.api.catalog.instance_fetch import SERVICES_MAX, Gathered
from mpreg_node.features.operations.services.service_reports import ServiceReport
from mpreg_node.features.registry.selection import CallerLocation

NAMED_MAX = 12
"""Maximum number of existing regions or tags that an error lists."""


def check_call(call: CatalogCall) -> None:
    """Raises `InvalidInputError`."""
    if not isinstance(call.limit, int) or not 1 <= call.limit <= SERVICES_MAX:
        raise InvalidInputError(f"expected 1 to {SERVICES_MAX} services, got {call.limit!r:.40}", where="limit")
    if call.status is not None and call.status not in INSTANCE_STATUSES:
        raise InvalidInputError(f"expected {', '.join(INSTANCE_STATUSES)}, got {call.status!r:.40}", where="status")
    for field, text in (("name", call.name), ("region", call.region), ("after", call.after)):
        if not isinstance(text, str) or len(text) > NAME_CHARACTERS_MAX:
            message = f"expected a string of at most {NAME_CHARACTERS_MAX} characters, got {text!r:.80}"
            raise InvalidInputError(message, where=field)
    for tag in call.tags:
        if not isinstance(tag, str) or not tag.partition("=")[0]:
            raise InvalidInputError(f"expected a tag as NAME or NAME=VALUE, got {tag!r:.80}", where="tags")


def catalog_of(
    call: CatalogCall,
    found: Gathered,
    caller: CallerLocation,
    regions: Collection[Region],
    reports: Sequence[ServiceReport] = (),
) -> Catalog:
    """`regions` are those of the federation. Raises `NotFoundError`, or `UnavailableError` if that is not certain."""
    by_service: dict[str, list[Instance]] = {}
    for instance in once_each(found.instances):
        by_service.setdefault(instance.service, []).append(instance)
    served = {(instance.service, instance.region) for instance in found.instances}
    for instance in found.lost:
        if (instance.service, instance.region) not in served:
            by_service.setdefault(instance.service, []).append(instance)
    unreachable = tuple(sorted(set(found.unreachable)))
    reported: dict[str, list[ServiceReport]] = {}
    for report in reports:
        if call.name in ("", report.service):
            reported.setdefault(report.service, []).append(report)
    if call.name and not by_service:
        if unreachable:
            raise UnavailableError(f"{call.name!r} is not known here, and {', '.join(unreachable)} did not answer")
        waiting = sum(it.waiting for it in reported.get(call.name, ()))
        backlog = f" ({waiting} {'request waits' if waiting == 1 else 'requests wait'} for it)" if waiting else ""
        raise NotFoundError(f"there is no service or instance {call.name!r}{backlog}{found.hint}")
    instances = [instance for each in by_service.values() for instance in each]
    if call.region:
        _check_known("region", call.region, {*regions, *(instance.region for instance in instances)})
    if not (call.after or found.next or unreachable):  # else other instances may have the tag
        for tag in call.tags:
            _check_known("tag", tag.partition("=")[0], {name for instance in instances for name in instance.tags})
    services = (_service(name, caller.rank(each), call) for name, each in sorted(by_service.items()))
    services = (_with_reports(it, reported[it.name]) if it.name in reported else it for it in services)
    is_kept = bool(call.name)  # a named service is listed with its status, also if no instance passes the filters
    return Catalog(tuple(it for it in services if it.instances or is_kept), found.next, unreachable)


def once_each(instances: Sequence[Instance]) -> list[Instance]:
    """While a hub drains, another one has its applications, too. The available one stands for both.

    An application that has registered in two regions gets requests in both, so both list it.
    """
    copies: dict[object, list[Instance]] = {}
    for number, it in enumerate(sorted(instances, key=lambda it: not it.is_available)):
        kept = copies.setdefault((it.service, it.id, it.endpoints) if it.kind == "application" else number, [])
        if not kept or (it.is_available and all(other.region != it.region for other in kept)):
            kept.append(it)
    return [it for kept in copies.values() for it in kept]


def _check_known(what: str, name: str, known: Collection[str]) -> None:
    if name not in known:
        names = sorted(known)
        there = ", ".join(names[:NAMED_MAX]) + (" and more" if len(names) > NAMED_MAX else "") or "none"
        raise NotFoundError(f"there is no {what} {name!r:.80} (known: {there}){did_you_mean(name, names)}")


def _service(name: str, instances: Sequence[Instance], call: CatalogCall) -> Service:
    """An ejected instance counts as an unhealthy one."""
    available = sum(instance.is_available for instance in instances)
    statuses = {"unhealthy" if it.status == "healthy" and not it.is_available else it.status for it in instances}
    status: InstanceStatus = "degraded"
    if available == len(instances):
        is_working = any(not it.is_failing and it.traffic.rate > it.traffic.error_rate for it in instances)
        is_failing = not is_working and any(it.is_failing for it in instances)
        status = "degraded" if is_failing else "healthy"
    elif statuses <= {"unhealthy", "unknown"}:
        status = "unknown" if "unknown" in statuses else "unhealthy"
    traffic = sum_traffic(instance.traffic for instance in instances)
    return Service(name, status, available, len(instances), traffic, tuple(it for it in instances if _passes(it, call)))


def _with_reports(service: Service, reports: Sequence[ServiceReport]) -> Service:
    traffic = service.traffic
    concurrency, overload = _with_backlog(traffic.concurrency, reports), _overload(traffic.rate, reports)
    return structs.replace(service, traffic=structs.replace(traffic, concurrency=concurrency, overload=overload))


def _with_backlog(concurrency: Concurrency | None, reports: Sequence[ServiceReport]) -> Concurrency | None:
    """The reports include the instances' queues, but are older and may be incomplete. So the larger figure counts."""
    if not (waiting := sum(it.waiting for it in reports)):
        return concurrency
    known = concurrency or Concurrency("none", None)
    waited_ms = round(sum(it.waiting * it.waited_ms for it in reports) / waiting, 3)
    return structs.replace(known, waiting=max(known.waiting, waiting), queue_ms=max(known.queue_ms, waited_ms))


def _overload(rate: float, reports: Sequence[ServiceReport]) -> Overload | None:
    refused, left = sum(it.refused for it in reports), sum(it.cross_region for it in reports)
    moved = left + sum(it.moved for it in reports)
    if not (refused or moved):
        return None
    share = left / (refused + max(moved, rate))
    return Overload(round(refused, 3), round(moved, 3), round(share, 3))


def _passes(instance: Instance, call: CatalogCall) -> bool:
    for tag in call.tags:
        name, has_value, value = tag.partition("=")
        if name not in instance.tags or (has_value and instance.tags[name] != value):
            return False
    return call.region in ("", instance.region) and call.status in (None, instance.status)
