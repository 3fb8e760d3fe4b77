"""The registry of instances, and service discovery."""

from contextlib import suppress
from typing import cast

import msgspec

from mpreg_admin_http.asgi.call import Call
from mpreg_admin_http.asgi.route import AnyRoute, Route
from mpreg_admin_http.asgi.rules import SHOWS_SERVICES, AnyCall, Rule
from mpreg_admin_http.messages import (
    ClusterBody,
    ClustersAnswer,
    DeregisteredAnswer,
    DiscoverAnswer,
    DiscoverQuery,
    HeartbeatBody,
    MaintenanceBody,
    Nothing,
)
from mpreg_client.wire.services import ClustersCall
from mpreg_core import (
    Cluster,
    Coordinates,
    HealthCheck,
    InvalidInputError,
    Json,
    MpregError,
    NotFoundError,
    ProxyOptions,
)
from mpreg_node import registry_status as registry_status_of
from mpreg_node.api.access.registration_access import registrant_of
from mpreg_node.api.running_node import RunningNode


async def registry_status(call: Call[Nothing, Nothing]) -> Json:
    return registry_status_of(call.node, await call.visible.hubs(), call.visible.clusters())


async def instances(call: Call[Nothing, Nothing]) -> ClustersAnswer:
    return ClustersAnswer(call.visible.clusters())


async def instance(call: Call[Nothing, Nothing]) -> Cluster:
    for known in call.visible.clusters():
        if known.id == call.path["id"]:
            return known
    return await _elsewhere(call, call.path["id"])


async def _elsewhere(call: Call[Nothing, Nothing], name: str) -> Cluster:
    """Return an instance of another hub. If that hub does not return its registration, use the catalog's entry."""
    try:
        services = (await call.visible.catalog(name)).services
        found = [it for service in services for it in service.instances if it.id == name]
    except NotFoundError, InvalidInputError:
        found = []
    found = [it for it in found if it.kind != "client"]
    if not found:
        raise NotFoundError("no hub has a cluster with this id", where=name)
    first = found[0]
    with suppress(MpregError):
        whole: Cluster | None = await call.node.feature("operations").registrations.fetch(first.node, name)
        if whole is not None and (shown := call.visible.cluster(whole)) is not None:
            return shown
    return Cluster(
        id=name,
        services=sorted({it.service for it in found}),
        endpoints=first.endpoints,
        coordinates=first.coordinates,
        capacity=first.capacity,
        load=first.load,
        hub=first.hub,
        region=first.region,
        status="degraded" if first.status == "unknown" else first.status,
        node=first.node if first.kind == "node" else "",
        tags=first.tags,
        check=first.check,
        check_error=first.output,
        owner=first.owner,
        checks=first.checks,
    )


def _cluster(call: Call[Nothing, ClusterBody]) -> Cluster:
    fields = {name: getattr(call.body, name) for name in ClusterBody.__struct_fields__}
    fields["checks"] = [HealthCheck(**msgspec.structs.asdict(it)) for it in call.body.checks]
    fields["proxy"] = call.body.proxy and ProxyOptions(**msgspec.structs.asdict(call.body.proxy))
    return Cluster(**fields)


async def register(call: Call[Nothing, ClusterBody]) -> Cluster:
    instance = msgspec.structs.replace(_cluster(call), registrant=registrant_of(call.access))
    return (await call.node.register(instance)).redacted()


async def deregister(call: Call[Nothing, Nothing]) -> DeregisteredAnswer:
    await call.node.deregister(call.path["id"])
    return DeregisteredAnswer(call.path["id"], True)


async def heartbeat(call: Call[Nothing, HeartbeatBody]) -> Cluster:
    return (await call.node.heartbeat(call.path["id"], **msgspec.structs.asdict(call.body))).redacted()


async def begin_maintenance(call: Call[Nothing, MaintenanceBody]) -> Cluster:
    return (await call.node.maintenance(call.path["id"], call.body.reason)).redacted()


async def end_maintenance(call: Call[Nothing, Nothing]) -> Cluster:
    return (await call.node.maintenance(call.path["id"], None)).redacted()


async def discover(call: Call[DiscoverQuery, Nothing]) -> DiscoverAnswer:
    query = call.query
    near = None if query.near is None else coordinates_of(query.near)
    return DiscoverAnswer(query.service, list(await call.visible.discover(query.service, near=near, limit=query.limit)))


def coordinates_of(text: str) -> Coordinates:
    """Parse `LATITUDE,LONGITUDE` in degrees. Raises `InvalidInputError`."""
    latitude, _, longitude = text.partition(",")
    try:
        fields = {"latitude": float(latitude), "longitude": float(longitude)}
        return msgspec.convert(fields, Coordinates)
    except ValueError:
        message = f"expected LATITUDE,LONGITUDE within -90..90 and -180..180 degrees, got {text!r}"
        raise InvalidInputError(message, where="query.near") from None


def _serves(verb: str) -> Rule:
    async def check(call: AnyCall) -> None:
        change = ClustersCall(verb, _cluster(call)) if verb == "register" else ClustersCall(verb, id=call.path["id"])
        await cast("RunningNode", call.node).registrations.authorize(call.access, change)

    return Rule("`serve` for each service of the instance", check)


ROUTES: tuple[AnyRoute, ...] = (
    Route(
        method="GET", path="/api/registry/status", role="viewer", handler=registry_status, query=Nothing,
        body=Nothing, response=dict[str, Json], summary="Counts of instances, services and hubs by region.",
        rule=SHOWS_SERVICES,
    ),
    Route(
        method="GET", path="/api/registry/clusters", role="viewer", handler=instances, query=Nothing, body=Nothing,
        response=ClustersAnswer, summary="The instances whose full registration this node has.", rule=SHOWS_SERVICES,
    ),
    Route(
        method="POST", path="/api/registry/clusters", role="operator", handler=register, query=Nothing,
        body=ClusterBody, response=Cluster, status=201, summary="Registers an instance, or changes it.",
        rule=_serves("register"),
    ),
    Route(
        method="GET", path="/api/registry/clusters/{id}", role="viewer", handler=instance, query=Nothing, body=Nothing,
        response=Cluster, summary="One instance, of any hub.", rule=SHOWS_SERVICES,
    ),
    Route(
        method="DELETE", path="/api/registry/clusters/{id}", role="operator", handler=deregister, query=Nothing,
        body=Nothing, response=DeregisteredAnswer, summary="Removes an instance.", rule=_serves("deregister"),
    ),
    Route(
        method="PUT", path="/api/registry/clusters/{id}/heartbeat", role="operator", handler=heartbeat, query=Nothing,
        body=HeartbeatBody, response=Cluster, summary="Sends a heartbeat for an instance, with its load and status.",
        rule=_serves("heartbeat"),
    ),
    Route(
        method="PUT", path="/api/registry/clusters/{id}/maintenance", role="operator", handler=begin_maintenance,
        query=Nothing, body=MaintenanceBody, response=Cluster, summary="Takes an instance out of rotation.",
        rule=_serves("maintenance"),
    ),
    Route(
        method="DELETE", path="/api/registry/clusters/{id}/maintenance", role="operator", handler=end_maintenance,
        query=Nothing, body=Nothing, response=Cluster, summary="Puts an instance back into rotation.",
        rule=_serves("maintenance"),
    ),
    Route(
        method="GET", path="/api/registry/discover", role="viewer", handler=discover, query=DiscoverQuery,
        body=Nothing, response=DiscoverAnswer, summary="The instances of a service, best first, with reasons.",
        rule=SHOWS_SERVICES,
    ),
)  # fmt: skip
