"""The catalog: the services of the whole federation, with their instances."""

import time
from collections.abc import Sequence
from typing import Annotated

from msgspec import UNSET, Meta, Struct, UnsetType, json

from mpreg_admin_http.asgi.call import Call
from mpreg_admin_http.asgi.route import AnyRoute, Route
from mpreg_admin_http.asgi.rules import SHOWS_SERVICES
from mpreg_admin_http.asgi.sse import EventStream, Sink, frame
from mpreg_admin_http.messages import Input, Name, Nothing
from mpreg_client.catalog.service_watch import ServiceWatch
from mpreg_core import (
    NO_TRAFFIC,
    Catalog,
    Instance,
    InstanceStatus,
    NotFoundError,
    Service,
    Traffic,
    sum_traffic,
)
from mpreg_node.api.access.visibility import Visible
from mpreg_node.api.catalog.instance_fetch import fetched_sizes
from mpreg_node.builtin.operations.query_budget import QueryBudget

PAGE = 500
"""Services that are read from the node at once."""

LIMIT_MAX = 10_000


class InstancesQuery(Input, frozen=True):
    """Only instances that have each `tag`, given as `NAME` or `NAME=VALUE`, and the `region` and the `status`."""

    tag: Annotated[tuple[Name, ...], Meta(max_length=32)] = ()
    region: Annotated[str, Meta(max_length=256)] = ""
    status: InstanceStatus | None = None


class NamedQuery(InstancesQuery, frozen=True):
    """`name` is for a service whose name a path cannot have: `watch`, and those that end with `/watch`."""

    name: Annotated[str, Meta(max_length=256)] = ""


class ServicesQuery(NamedQuery, frozen=True):
    """At most `limit` services, after the name `after`.

    The dashboard sets `bounded` when it reads again. The node then limits what it fetches for all such readers.
    """

    after: Annotated[str, Meta(max_length=256)] = ""
    limit: Annotated[int, Meta(ge=1, le=LIMIT_MAX)] = LIMIT_MAX
    bounded: bool = False


class ServicesAnswer(Struct, frozen=True):
    """By name. `next` is what to pass as `after` for more, null at the end.

    `unreachable` are the nodes that did not answer. Instances behind them are missing, or have the status `unknown`.
    A `bounded` response may be `delayed`: it then has no services, and the reader keeps those that it has.
    """

    services: list[Service]
    next: str | None
    unreachable: list[str]
    delayed: bool | UnsetType = UNSET


class ServiceAnswer(Struct, frozen=True):
    """A `Service`, and the nodes that did not answer. For an id, `instances` has one entry for each of its services."""

    name: str
    status: InstanceStatus
    available: int
    total: int
    traffic: Traffic
    instances: list[Instance]
    unreachable: list[str]


async def services(call: Call[ServicesQuery, Nothing]) -> ServicesAnswer:
    if not call.query.bounded:
        return await _listed(call)
    budget: QueryBudget = call.node.feature("operations").calls.budget
    if not budget.admits(call.query, time.monotonic()):
        return ServicesAnswer([], None, [], delayed=True)
    with fetched_sizes() as sizes:
        try:
            return await _listed(call)
        finally:
            budget.spend(sum(sizes), time.monotonic())


async def _listed(call: Call[ServicesQuery, Nothing]) -> ServicesAnswer:
    """List services. Filters may empty a page of the node, so read on until `limit` have passed, or none is left."""
    query, after = call.query, call.query.after
    found: list[Service] = []
    unreachable: set[str] = set()
    size = PAGE if query.tag or query.region or query.status else min(PAGE, query.limit)
    while True:
        page = await _page(call.visible, query.name, query, after, size)
        found += page.services
        unreachable.update(page.unreachable)
        if not page.next or len(found) >= query.limit:
            break
        after = page.next
        await call.backend.turn()
    if not (found or unreachable or query.after) and after:
        await _check_tags(call.visible, query.tag)
    last = found[query.limit - 1].name if len(found) > query.limit else page.next
    return ServicesAnswer(found[: query.limit], last or None, sorted(unreachable))


async def _page(node: Visible, name: str, query: InstancesQuery, after: str = "", limit: int = PAGE) -> Catalog:
    return await node.catalog(name, tags=query.tag, region=query.region, status=query.status, after=after, limit=limit)


async def _check_tags(node: Visible, tags: Sequence[str]) -> None:
    """Raise `NotFoundError` for an unknown tag. That can be known only if all services fit into one page."""
    for name in dict.fromkeys(tag.partition("=")[0] for tag in tags):
        page = await node.catalog(tags=(name,), limit=PAGE)
        while page.next and not page.services:
            page = await node.catalog(tags=(name,), after=page.next, limit=PAGE)
        if not page.services:
            raise NotFoundError(f"there is no tag {name!r:.80}: no instance of any service has it")


async def service(call: Call[InstancesQuery, Nothing]) -> ServiceAnswer:
    name = _name(call)
    page = await _page(call.visible, name, call.query)
    statuses = {each.status for each in page.services}
    return ServiceAnswer(
        name=name,
        status=statuses.pop() if len(statuses) == 1 else "degraded",
        available=sum(each.available for each in page.services),
        total=sum(each.total for each in page.services),
        traffic=page.services[0].traffic
        if len(page.services) == 1
        else sum_traffic(it.traffic for it in page.services),
        instances=[instance for each in page.services for instance in each.instances],
        unreachable=list(page.unreachable),
    )


def _name(call: Call[InstancesQuery, Nothing]) -> str:
    if not call.path["name"]:
        raise NotFoundError("expected the name of a service, got none; /api/services lists all")
    return call.path["name"]


async def watch_one(call: Call[InstancesQuery, Nothing]) -> EventStream:
    return await _watch(call, _name(call))


async def watch_all(call: Call[NamedQuery, Nothing]) -> EventStream:
    return await _watch(call, call.query.name)


async def _watch(call: Call[InstancesQuery, Nothing] | Call[NamedQuery, Nothing], name: str) -> EventStream:
    """Stream one event for each changed service. A name or tag may appear later, but an unknown region is an error."""
    query = call.query
    if query.region:
        await call.visible.catalog(region=query.region, limit=1)

    async def read() -> list[Service]:
        pages = [await _page(call.visible, name, query)]
        while pages[-1].next:
            pages.append(await _page(call.visible, name, query, pages[-1].next))
        return [service for page in pages for service in page.services]

    async def source(sink: Sink) -> None:
        sent: dict[str, object] = {name: None} if name else {}
        async for found in ServiceWatch(read, is_one=bool(name)):
            await sink.open()
            now = {each.name: _steady(each) for each in found}
            changed = [each for each in found if sent.get(each.name) != now[each.name]]
            gone = [each for each in sent if each not in now and (sent[each] is not None or not now)]
            changed += (Service(each, "unknown", 0, 0, NO_TRAFFIC, ()) for each in gone)
            await sink.write_all(frame(json.encode(each)) for each in changed)
            sent = now

    return call.stream(source)


def _steady(service: Service) -> object:
    """Return a service without its volatile parts: traffic, load, round trips, and the order that follows from them."""
    instances = (it.steady() for it in service.instances)
    return service.status, service.total, sorted(instances, key=lambda it: (it.id, it.node, it.breaker))


ROUTES: tuple[AnyRoute, ...] = (
    Route(
        method="GET", path="/api/services", role="viewer", handler=services, query=ServicesQuery, body=Nothing,
        response=ServicesAnswer, summary="All services with their instances. 404: no such tag or region.",
        rule=SHOWS_SERVICES,
    ),
    Route(
        method="GET", path="/api/services/watch", role="viewer", handler=watch_all, query=NamedQuery, body=Nothing,
        response=str, stream=True, resumes=False, summary="Each service now, and then each one that changes.",
        rule=SHOWS_SERVICES,
    ),
    Route(
        method="GET", path="/api/services/{name:path}/watch", role="viewer", handler=watch_one, query=InstancesQuery,
        body=Nothing, response=str, stream=True, resumes=False, summary="One service now, and then after each change.",
        rule=SHOWS_SERVICES,
    ),
    Route(
        method="GET", path="/api/services/{name:path}", role="viewer", handler=service, query=InstancesQuery,
        body=Nothing, response=ServiceAnswer,
        summary="The instances of a service, nearest first, or the instance with this id. 404: there is none.",
        rule=SHOWS_SERVICES,
    ),
)  # fmt: skip
