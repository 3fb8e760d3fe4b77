"""Routes for health, and for the node's view of itself, its pools and its gossip."""

from msgspec import UNSET

from mpreg_admin_http.asgi.call import Call
from mpreg_admin_http.asgi.route import AnyRoute, Route, StatusOverride
from mpreg_admin_http.asgi.rules import BUILT_IN_ONLY, NO_GRANT, SHOWS_SERVICES, needs, shows
from mpreg_admin_http.asgi.sse import EventStream, Sink, frame
from mpreg_admin_http.messages import (
    Alive,
    DoctorAnswer,
    FederationAnswer,
    FederationEventsAnswer,
    MemberAnswer,
    MembersAnswer,
    MembersQuery,
    NetworkAnswer,
    Nothing,
    Ports,
    Ready,
    RouteAnswer,
    RoutesQuery,
    SettingsAnswer,
    SpreadAnswer,
    StatusAnswer,
    ToleranceQuery,
)
from mpreg_core import (
    NS_PER_MS,
    Endpoint,
    HealthReport,
    Json,
    MemberView,
    NetworkCoordinates,
    NotFoundError,
    ToleranceView,
)
from mpreg_node import EventRing, event_json
from mpreg_node import topology as topology_of
from mpreg_node.api.access.event_access import may_see_entry, may_see_event
from mpreg_node.api.running_node import starting_listeners

ECHO_TIMEOUT_S = 3.0


async def health(call: Call[Nothing, Nothing]) -> StatusOverride:
    report = call.node.health()
    return StatusOverride(503 if report.status in ("unhealthy", "draining") else 200, report)


async def doctor(call: Call[Nothing, Nothing]) -> DoctorAnswer:
    return DoctorAnswer(list(call.node.findings()))


async def tolerance(call: Call[ToleranceQuery, Nothing]) -> ToleranceView:
    found: ToleranceView = await call.node.feature("operations").tolerance(call.query.without)
    return found


async def federation(call: Call[Nothing, Nothing]) -> FederationAnswer:
    return FederationAnswer(list(await call.node.federation()))


async def federation_events(call: Call[Nothing, Nothing]) -> FederationEventsAnswer:
    found = await call.backend.federation_events.read(call.node)
    return FederationEventsAnswer([it for it in found if may_see_event(call.access, it.event)])


async def livez(call: Call[Nothing, Nothing]) -> Alive:
    return Alive("ok")


async def readyz(call: Call[Nothing, Nothing]) -> StatusOverride:
    ready, now = call.node.ready(), call.node.status()
    state = "no_hub" if now.node.state == "ready" and not ready else now.node.state
    if (starting := starting_listeners(call.node)) and ready:
        ready, state = False, "not_listening"
    return StatusOverride(200 if ready else 503, Ready(ready, state, now.hub_trouble or UNSET, starting or UNSET))


async def status(call: Call[Nothing, Nothing]) -> StatusAnswer:
    now = call.node.status()
    return StatusAnswer(now.node, now.pools, now.parent_hub, now.children, now.hub_trouble)


async def members(call: Call[MembersQuery, Nothing]) -> MembersAnswer:
    wanted, own = call.query, [pool.id for pool in call.node.status().pools]
    if wanted.pool not in (None, *own):
        pools = " and ".join(own) or "no pool yet"
        raise NotFoundError(f"this node is not in pool {wanted.pool:.80}, but in {pools}; ask a member of it")
    return MembersAnswer(
        [
            member_response(view)
            for view in call.node.members()
            if wanted.pool in (None, view.pool) and wanted.status in (None, view.member.status)
        ]
    )


def member_response(view: MemberView) -> MemberAnswer:
    """Convert a member to its JSON form."""
    member, address = view.member, view.member.address
    return MemberAnswer(
        id=member.id,
        pool=view.pool,
        status=member.status,
        incarnation=member.incarnation,
        hub_tier=member.tier,
        region=member.region,
        coordinates=member.coordinates,
        address=str(Endpoint(address.host, address.membership)),
        ports=Ports(address.gossip, address.membership, address.consensus, address.routing, address.http),
        rtt_ms=None if view.rtt_ns is None else round(view.rtt_ns / NS_PER_MS, 3),
        since=view.since,
        parent=member.parent,
        version=member.version,
        draining=member.draining,
        load=member.load,
        tags=member.tags,
        rtt_estimate_ms=None if view.rtt_estimate_ns is None else round(view.rtt_estimate_ns / NS_PER_MS, 3),
        network=None if member.network is None else _network(member.network),
    )


def _network(at: NetworkCoordinates) -> NetworkAnswer:
    position_ms = (at.x_us / 1000, at.y_us / 1000, at.z_us / 1000)
    return NetworkAnswer(position_ms, at.height_us / 1000, at.error_permille / 1000)


async def topology(call: Call[Nothing, Nothing]) -> Json:
    return topology_of(call.node, await call.visible.hubs(), call.visible.clusters())


async def plugins(call: Call[Nothing, Nothing]) -> Json:
    return call.backend.context.plugins


async def config(call: Call[Nothing, Nothing]) -> dict[str, Json]:
    return dict(call.backend.context.config)


async def settings(call: Call[Nothing, Nothing]) -> SettingsAnswer:
    return SettingsAnswer(list(call.node.settings()))


async def gossip_stats(call: Call[Nothing, Nothing]) -> Json:
    return call.node.gossip_stats()


async def gossip_test(call: Call[Nothing, Nothing]) -> Json:
    return await call.node.gossip_test()


async def route(call: Call[RoutesQuery, Nothing]) -> RouteAnswer:
    found_route = call.node.route(call.query.to, call.query.policy)
    me = call.node.status().node.id
    path = [me] if found_route.next_hop in (None, me) else [me, found_route.next_hop]
    if found_route.shortcuts:
        path = max(found_route.shortcuts, key=lambda each: each.share).path
    elif not found_route.is_known:  # send an echo: a NoRouteError says that no node knows it
        found = [each for each in await call.node.discover(found_route.to, limit=1) if each.status != "unknown"]
        target = (
            found[0].node or found[0].hub if found else found_route.to
        )  # it may be a service that only the hub knows
        echo = await call.node.request("mpreg.echo", None, target=target, timeout=ECHO_TIMEOUT_S, idempotent=True)
        path = list(echo.path)
    return RouteAnswer(
        found_route.to,
        path,
        found_route.next_hop,
        found_route.pool,
        found_route.cost_ms,
        found_route.alternatives,
        found_route.reason,
        found_route.shortcuts,
        found_route.no_shortcut,
        found_route.clients if call.access.has_role("viewer") else {},
    )


async def events(call: Call[Nothing, Nothing]) -> EventStream:
    ring: EventRing = call.node.recent
    position = ring.resume_from(call.last_event_id)

    async def source(sink: Sink) -> None:
        number = position
        await sink.open()
        while True:
            await ring.wait(number)
            lost, entries = ring.after(number)
            if lost:
                await sink.write(frame(b'{"lost": %d}' % lost, event="gap"))
            shown = (entry for entry in entries if may_see_entry(call.access, entry))
            await sink.write_all(frame(event_json(entry), id=ring.wire_id(entry.number)) for entry in shown)
            number = entries[-1].number

    return call.stream(source)


Anything = dict[str, Json]


_EVENTS = shows("the events of nodes, and of the granted services, keys and topics")
_ROUTE = needs("discover", "the service `to`", lambda call: call.query.to)

ROUTES: tuple[AnyRoute, ...] = (
    Route(
        method="GET", path="/health", role="none", handler=health, query=Nothing, body=Nothing, response=HealthReport,
        others=(503,), summary="All health checks, and the worst status. 503: the node is unhealthy, or it drains.",
        rule=NO_GRANT,
    ),
    Route(
        method="GET", path="/livez", role="none", handler=livez, query=Nothing, body=Nothing, response=Alive,
        summary="Liveness probe: whether the process responds.", rule=NO_GRANT,
    ),
    Route(
        method="GET", path="/readyz", role="none", handler=readyz, query=Nothing, body=Nothing, response=Ready,
        others=(503,), summary="Readiness probe. 503: the node accepts no requests, or a listener is starting.",
        rule=NO_GRANT,
    ),
    Route(
        method="GET", path="/api/status", role="viewer", handler=status, query=Nothing, body=Nothing,
        response=StatusAnswer, summary="The node, its pools, and the hubs above and below it.", rule=NO_GRANT,
    ),
    Route(
        method="GET", path="/api/members", role="viewer", handler=members, query=MembersQuery, body=Nothing,
        response=MembersAnswer,
        summary="The members of the node's pools. 404: the node is not in this pool.", rule=NO_GRANT,
    ),
    Route(
        method="GET", path="/api/topology", role="viewer", handler=topology, query=Nothing, body=Nothing,
        response=Anything, summary="The nodes, edges, pools and instances that this node knows.", rule=SHOWS_SERVICES,
    ),
    Route(
        method="GET", path="/api/doctor", role="viewer", handler=doctor, query=Nothing, body=Nothing,
        response=DoctorAnswer, summary="The problems in the whole federation, the most severe first, each with a fix.",
        rule=BUILT_IN_ONLY,
    ),
    Route(
        method="GET", path="/api/doctor/tolerance", role="viewer", handler=tolerance, query=ToleranceQuery,
        body=Nothing, response=ToleranceView, summary="What the loss of each node, zone and region would cost.",
        rule=BUILT_IN_ONLY,
    ),
    Route(
        method="GET", path="/api/federation", role="viewer", handler=federation, query=Nothing, body=Nothing,
        response=FederationAnswer, summary="All pools of the federation with their members, and when each was seen.",
        rule=NO_GRANT,
    ),
    Route(
        method="GET", path="/api/federation/events", role="viewer", handler=federation_events, query=Nothing,
        body=Nothing, response=FederationEventsAnswer,
        summary="Up to 500 recent events of the other hubs. `/api/events` has those of this node.", rule=_EVENTS,
    ),
    Route(
        method="GET", path="/api/plugins", role="viewer", handler=plugins, query=Nothing, body=Nothing,
        response=Json, summary="The plugins installed, as `mpreg plugins list --output json` prints them.",
        rule=BUILT_IN_ONLY,
    ),
    Route(
        method="GET", path="/api/config", role="viewer", handler=config, query=Nothing, body=Nothing,
        response=Anything, summary="The effective configuration, without secrets.", rule=BUILT_IN_ONLY,
    ),
    Route(
        method="GET", path="/api/config/settings", role="viewer", handler=settings, query=Nothing, body=Nothing,
        response=SettingsAnswer, summary="The effective configuration by key, with the source of each value.",
        rule=BUILT_IN_ONLY,
    ),
    Route(
        method="GET", path="/api/events", role="viewer", handler=events, query=Nothing, body=Nothing,
        response=str, stream=True, summary="The events of this node, from now on or from `Last-Event-ID`.",
        rule=_EVENTS,
    ),
    Route(
        method="GET", path="/api/gossip/stats", role="viewer", handler=gossip_stats, query=Nothing, body=Nothing,
        response=Anything, summary="The gossip counters and queue lengths of each pool.", rule=BUILT_IN_ONLY,
    ),
    Route(
        method="POST", path="/api/gossip/test-message", role="operator", handler=gossip_test, query=Nothing,
        body=Nothing, response=SpreadAnswer, summary="Spreads a test message in the pools and measures it.",
        rule=BUILT_IN_ONLY,
    ),
    Route(
        method="GET", path="/api/routes", role="viewer", handler=route, query=RoutesQuery, body=Nothing,
        response=RouteAnswer, summary="The route of a request from this node, with the reason.", rule=_ROUTE,
    ),
)  # fmt: skip
