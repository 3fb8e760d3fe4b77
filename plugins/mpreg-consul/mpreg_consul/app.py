"""The ASGI application of Consul's API: tokens, routes, blocking queries, and errors in Consul's form."""

import logging
import random
from collections.abc import Awaitable, Callable, Iterable, Mapping
from functools import partial
from hashlib import sha256
from typing import NamedTuple, get_args

import anyio
from starlette.types import Receive, Scope, Send

from mpreg_admin_http import (
    HEADERS,
    STATUS_OF,
    HttpContext,
    HttpError,
    check_encoding,
    encode_response,
    headers_of,
    read_body,
    respond_now,
)
from mpreg_consul import shapes
from mpreg_consul.access import FILTERED, Visibility, require
from mpreg_consul.agent import Agent
from mpreg_consul.documents import CONSUL_VERSION, Document, Documents, member, node_uuid, worst
from mpreg_consul.external import ExternalNodes
from mpreg_consul.filters import parse_filter
from mpreg_consul.inputs import (
    CatalogDeregistration,
    CatalogRegistration,
    CheckDefinition,
    CheckStatus,
    CheckUpdate,
    Parameters,
    ServiceDefinition,
    UnsupportedError,
    decode,
    seconds,
)
from mpreg_consul.registration import as_instance, as_record, name_of, service_id, stored_name
from mpreg_consul.results import Result, Results, encode
from mpreg_consul.views import OF_A_SERVICE, Query, View, Views, service_named
from mpreg_core import (
    NODE_SERVICE,
    Instance,
    InvalidInputError,
    MpregError,
    NotFoundError,
    Role,
    UnauthenticatedError,
    UnavailableError,
)
from mpreg_node import Access

_log = logging.getLogger(__name__)

WAIT_S, WAIT_S_MAX, JITTER_SHARE = 300.0, 600.0, 1 / 16
"""The default and the longest wait of a blocking query, and the random time on top, as in Consul."""

ALWAYS = frozenset(("token", "pretty", "dc", "stale", "consistent", "cached", "index", "wait", "merge-central-config"))
"""Clients send these with any request. Consul ignores them where they have no meaning. Nothing is there to merge."""

FEATURES = {
    "kv": "Consul's key-value store",
    "txn": "Consul's transactions",
    "session": "Consul's sessions",
    "acl": "Consul's ACLs",
    "connect": "Consul Connect",
    "config": "Consul's configuration entries",
    "query": "prepared queries; a query without dc fails over by default",
    "event": "Consul's user events",
    "coordinate": "Consul's network coordinates",
}

STATUSES = {**STATUS_OF, "unsupported": 501, "unauthenticated": 403, "no_datacenter": 500}
"""Consul's clients take 401 to mean that ACLs are disabled."""

BUILT_IN_ROLES = frozenset(get_args(Role))

HEALTH_STATUSES = {"passing": 200, "warning": 429, "critical": 503, "maintenance": 503}

CREDENTIALS_S = 2.0
"""Interval between checks of the credentials of blocking queries."""

_JSON = [(name.encode(), value.encode()) for name, value in {**HEADERS, "content-type": "application/json"}.items()]
_TEXT = [*_JSON[:-1], (b"content-type", b"text/plain; charset=utf-8")]


class Request(NamedTuple):
    """An admitted request. `name` is the rest of the path after its route."""

    name: str
    parameters: Parameters
    scope: Scope
    receive: Receive
    access: Access


class Reply(NamedTuple):
    """A response."""

    body: bytes = b""
    headers: list[tuple[bytes, bytes]] = _TEXT
    status: int = 200


Handler = Callable[[Request], Awaitable[Reply]]


class Route(NamedTuple):
    """A handler, and the query parameters that it honours. The handler checks grants, or filters by them."""

    method: str
    handler: Handler
    parameters: frozenset[str]


class ConsulApi:
    """Serves one port. A route whose path ends with a slash takes a name after it."""

    def __init__(self, context: HttpContext) -> None:
        listener = context.listener
        self._context = context
        self._blocked: dict[anyio.CancelScope, Scope] = {}
        context.tasks.start_soon(self._end_invalid_queries)
        self._catalog = listener.catalog
        self._agent = Agent(context.node, listener)
        self._documents = Documents(self._catalog)
        self._external = ExternalNodes(context.node, listener)
        self._views = Views(self._catalog, self._documents)
        self._results = Results(listener, self._views)
        context.tasks.start_soon(self._agent.run)
        context.tasks.start_soon(self._results.run)
        of_port = listener.counters
        listener.counters = lambda: {**of_port(), ("mpreg_consul_blocking_queries", ()): self._results.waiting()}
        table: Mapping[str, tuple[Handler, str]] = {
            "GET agent/self": (self._self, ""),
            "GET agent/services": (self._own_services, "filter"),
            "GET agent/service/": (self._own_service, "hash"),
            "GET agent/checks": (self._own_checks, "filter"),
            "GET agent/members": (self._members, "wan filter"),
            "GET agent/health/service/id/": (self._health_by_id, "format"),
            "GET agent/health/service/name/": (self._health_by_name, "format"),
            "PUT agent/maintenance": (self._node_maintenance, "enable reason"),
            "PUT agent/service/maintenance/": (self._service_maintenance, "enable reason"),
            "PUT agent/service/register": (self._register, "replace-existing-checks"),
            "PUT agent/service/deregister/": (self._deregister, ""),
            "PUT agent/check/register": (self._add_check, ""),
            "PUT agent/check/deregister/": (self._remove_check, ""),
            "PUT agent/check/pass/": (self._setting("passing"), "note"),
            "PUT agent/check/warn/": (self._setting("warning"), "note"),
            "PUT agent/check/fail/": (self._setting("critical"), "note"),
            "PUT agent/check/update/": (self._update_check, ""),
            "GET catalog/datacenters": (self._datacenters, ""),
            "PUT catalog/register": (self._catalog_register, ""),
            "PUT catalog/deregister": (self._catalog_deregister, ""),
            "GET catalog/services": (self._reading("services"), "filter node-meta"),
            "GET catalog/service/": (self._reading("service"), "filter node-meta tag near"),
            "GET catalog/nodes": (self._reading("nodes"), "filter node-meta near"),
            "GET catalog/node/": (self._reading("node"), "filter"),
            "GET catalog/node-services/": (self._reading("node_services"), "filter"),
            "GET health/service/": (self._reading("health"), "filter node-meta tag near passing"),
            "GET health/checks/": (self._reading("checks"), "filter node-meta near"),
            "GET health/state/": (self._reading("state"), "filter node-meta near"),
            "GET health/node/": (self._reading("node_checks"), "filter"),
            "GET status/leader": (self._leader, ""),
            "GET status/peers": (self._peers, ""),
        }
        self._routes = {
            f"/v1/{line[4:]}": Route(line[:3], handler, ALWAYS | set(parameters.split()))
            for line, (handler, parameters) in table.items()
        }

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Handle one request."""
        try:
            reply = await self._handle(scope, receive)
        except MpregError as error:
            own = error.headers.items() if isinstance(error, HttpError) else ()
            headers = [*_TEXT, *((name.encode(), value.encode()) for name, value in own)]
            reply = Reply(str(error).encode(errors="replace"), headers, STATUSES.get(error.code, 500))
        except Exception:
            about = {"event": "HttpFailed", "method": scope["method"], "path": scope["path"][:200]}
            _log.exception("a request failed", extra=about)
            reply = Reply(b"an internal error; the node's log has the details", status=500)
        headers = [*reply.headers, (b"content-length", b"%d" % len(reply.body))]
        await send({"type": "http.response.start", "status": reply.status, "headers": headers})
        await send({"type": "http.response.body", "body": reply.body})

    async def _handle(self, scope: Scope, receive: Receive) -> Reply:
        parameters, headers, method = Parameters(scope["query_string"]), headers_of(scope), scope["method"]
        token = parameters.text("token") or headers.get("x-consul-token", "")
        with await self._context.admit(scope, None, token):
            access = self._context.access(scope)
            if method != "GET" and BUILT_IN_ROLES.issuperset(access.roles):
                access.require_role("operator", f"{method} {scope['path'][:200]}")
            check_encoding(scope["raw_path"], "path")
            route, name = self._find(scope["path"])
            if method != route.method:
                message = f"expected {route.method}, got {method[:20]}"
                raise HttpError("method_not_allowed", message, headers={"allow": route.method})
            parameters.allow(route.parameters)
            if scope["path"].startswith("/v1/agent/"):
                await self._agent.catch_up()
            return await route.handler(Request(name, parameters, scope, receive, access))

    def _find(self, path: str) -> tuple[Route, str]:
        if path == "/":
            return Route("GET", _root, ALWAYS), ""
        parts = path.split("/")
        for length in (5, 4, 6):
            prefix, rest = "/".join(parts[:length]), "/".join(parts[length:])
            if len(parts) == length and prefix in self._routes and parts[-1]:
                return self._routes[prefix], ""
            if len(parts) >= length and f"{prefix}/" in self._routes:
                if not rest:
                    raise InvalidInputError(f"expected a name after {prefix}/, got none")
                return self._routes[f"{prefix}/"], rest
        if not path.startswith("/v1/"):
            raise NotFoundError(f"expected a path below /v1/, got {path!r:.200}")
        raise UnsupportedError(FEATURES.get(parts[2], f"the endpoint {path!r:.200}"))

    # the catalog

    def _reading(self, view: View) -> Handler:
        async def read(request: Request) -> Reply:
            parameters, catalog = request.parameters, self._catalog
            query = self._query(view, request)
            index, wait_s = parameters.number("index"), _wait_s(parameters)
            is_consistent, may_be_stale = parameters.flag("consistent"), parameters.flag("stale")
            if is_consistent:
                known = service_named(catalog, query.name)
                name = known.name if known is not None else query.name
                is_whole = await (catalog.refresh(name) if query.is_of_one_service else catalog.sweep())
                if not is_whole:
                    raise UnavailableError("no consistent answer: a part of the federation does not respond")
            self._check_age(may_be_stale=may_be_stale)
            result = self._result(request, query)
            if result.index <= index:
                await self._wait(request, result, wait_s, partial(self._deliver, request.scope, result))
                self._check_age(may_be_stale=may_be_stale)
                result = self._result(request, query)
            return Reply(result.body, self._headers(result))

        return read

    def _result(self, request: Request, query: Query) -> Result:
        """The roles may have changed while the request waited."""
        return self._results.get(query._replace(visible=Visibility.of(request.access)))

    async def _wait(self, request: Request, result: Result, wait_s: float, deliver: Callable[[], None]) -> bool:
        """Wait for a change or the timeout. Return False if the client disconnects; waiting for that saves a task."""
        with anyio.move_on_after(wait_s) as waiter:
            result.waiters[waiter], self._blocked[waiter] = deliver, request.scope
            try:
                while (await request.receive())["type"] != "http.disconnect":
                    pass
            finally:
                result.waiters.pop(waiter, None)
                del self._blocked[waiter]
        if not self._context.is_still_valid(request.scope):
            raise UnauthenticatedError(
                "the credentials expired or were revoked, or their role was removed, while the query waited"
            )
        return waiter.cancelled_caught

    async def _end_invalid_queries(self) -> None:
        """Wake each blocking query whose credentials are no longer valid, until cancelled."""
        while True:
            await anyio.sleep(CREDENTIALS_S)
            for waiter, scope in self._blocked.items():
                if not self._context.is_still_valid(scope):
                    waiter.cancel()

    def _deliver(self, scope: Scope, result: Result) -> None:
        """If this sends nothing, the request's own task responds."""
        if result.response is None:
            result.response = b"" if self._catalog.is_stale else encode_response(self._headers(result), result.body)
        if result.response and self._context.is_still_valid(scope):
            respond_now(scope, result.response)

    def _headers(self, result: Result) -> list[tuple[bytes, bytes]]:
        return [*_JSON, (b"x-consul-index", b"%d" % result.index), *self._freshness(), *[FILTERED] * result.is_filtered]

    def _query(self, view: View, request: Request) -> Query:
        parameters = request.parameters
        near = parameters.text("near")
        if near == "_ip":
            raise UnsupportedError("near=_ip")
        tags = frozenset(tag.lower() for tag in parameters.all("tag"))
        passing, pretty = parameters.flag("passing"), parameters.flag("pretty")
        expression, node_meta = parameters.text("filter"), tuple(parameters.all("node-meta"))
        name = stored_name(request.name) if view in OF_A_SERVICE else request.name
        return Query(view, name, self._region(request), tags, passing, near, pretty, expression, node_meta)

    def _region(self, request: Request, in_body: str = "") -> str:
        region = in_body or request.parameters.text("dc")
        if region and region not in self._catalog.regions:
            known = ", ".join(self._views.datacenters()[:12])
            raise HttpError("no_datacenter", f"No path to datacenter {region!r:.80}: expected a region of {known}")
        return region

    def _check_age(self, *, may_be_stale: bool = False) -> None:
        catalog = self._catalog
        if catalog.is_stale and not (may_be_stale and catalog.nodes):
            raise UnavailableError(f"the catalog of {catalog.node_id} is stale: {catalog.error}; use another node")

    def _freshness(self) -> list[tuple[bytes, bytes]]:
        catalog = self._catalog
        is_whole = not (catalog.unreachable or catalog.is_stale)
        headers = [
            (b"x-consul-knownleader", b"true" if is_whole else b"false"),
            (b"x-consul-lastcontact", b"0" if is_whole else b"%d" % (catalog.age_s * 1000)),
        ]
        if catalog.unreachable:
            headers.append((b"x-mpreg-unreachable", ",".join(catalog.unreachable[:16]).encode()))
        return headers

    async def _datacenters(self, request: Request) -> Reply:
        return self._json(request, self._views.datacenters())

    async def _peers(self, request: Request) -> Reply:
        return self._json(request, self._views.hubs(self._region(request) or self._catalog.region))

    async def _leader(self, request: Request) -> Reply:
        return self._json(request, self._leader_of(self._region(request) or self._catalog.region))

    def _leader_of(self, region: str) -> str:
        """Clients take an empty leader to mean that the datacenter is not usable."""
        hubs, node = self._views.hubs(region), self._context.node
        return (hubs[0] if hubs else node.status().node.routing) if self._context.listener.is_node_ready else ""

    def _json(self, request: Request, document: object) -> Reply:
        self._check_age(may_be_stale=request.parameters.flag("stale"))
        return Reply(encode(document, pretty=request.parameters.flag("pretty")), [*_JSON, *self._freshness()])

    async def _catalog_register(self, request: Request) -> Reply:
        entry = decode(await read_body(request.scope, request.receive), CatalogRegistration)
        self._check_writable(request, entry.datacenter)
        await self._external.register(request.access, entry)
        return Reply(b"true", _JSON)

    async def _catalog_deregister(self, request: Request) -> Reply:
        entry = decode(await read_body(request.scope, request.receive), CatalogDeregistration)
        self._check_writable(request, entry.datacenter)
        await self._external.deregister(request.access, entry)
        return Reply(b"true", _JSON)

    def _check_writable(self, request: Request, datacenter: str) -> None:
        self._check_age()
        if (region := self._region(request, datacenter)) not in ("", self._catalog.region):
            raise UnsupportedError(f"a write to another datacenter; send it to a node of {region}")

    # the agent

    async def _self(self, request: Request) -> Reply:
        self._check_age(may_be_stale=True)
        node, (instances, _) = self._catalog.nodes[self._catalog.node_id], _visible(request, self._agent.instances())
        config = {
            "Datacenter": node.region,
            "NodeName": node.id,
            "NodeID": node_uuid(node.id),
            "Server": node.tier != "cluster",
            "Version": CONSUL_VERSION,
            "Revision": f"mpreg-{self._context.node.status().node.version}",
        }
        checks = sum(len(self._documents.agent_checks(it)) for it in instances)
        document = {
            "Config": config,
            "DebugConfig": {"ConnectEnabled": False, "GRPCPort": -1},
            "Coord": None,
            "Member": member(node),
            "Stats": {
                "agent": {"services": str(sum(it.service != NODE_SERVICE for it in instances)), "checks": str(checks)},
                "consul": {"leader_addr": self._leader_of(node.region)},
            },
            "Meta": node.tags,
        }
        return _local(request, document)

    async def _members(self, request: Request) -> Reply:
        catalog, is_wan = self._catalog, request.parameters.flag("wan")
        nodes = (
            it for it in catalog.nodes.values() if (it.tier != "cluster" if is_wan else it.region == catalog.region)
        )
        return self._json(request, _filtered(request, shapes.MEMBER, (member(it, is_wan=is_wan) for it in nodes)))

    def _services(self) -> list[Instance]:
        return sorted((it for it in self._agent.instances() if it.service != NODE_SERVICE), key=service_id)

    async def _own_services(self, request: Request) -> Reply:
        instances, is_filtered = _visible(request, self._services())
        services = map(self._documents.agent_service, instances)
        return _local(
            request, {it["ID"]: it for it in _filtered(request, shapes.SERVICE, services)}, is_filtered=is_filtered
        )

    async def _own_service(self, request: Request) -> Reply:
        """With `hash`, it blocks while the service has that `ContentHash`."""
        known = request.parameters.text("hash")
        end = anyio.current_time() + (_wait_s(request.parameters) if known else 0)
        while True:
            record = self._agent.record(request.name)
            require(request.access, "discover", record)
            service = self._documents.agent_service(as_instance(record))
            content = sha256(encode(service, pretty=False)).hexdigest()[:16]
            if content != known or (left_s := end - anyio.current_time()) <= 0:
                break
            of_node = self._result(request, Query("node_services", self._catalog.node_id))
            if not await self._wait(request, of_node, left_s, lambda: None):
                break
        reply = _local(request, service | {"ContentHash": content})
        return reply._replace(headers=[*reply.headers, (b"x-consul-contenthash", content.encode())])

    async def _own_checks(self, request: Request) -> Reply:
        instances, is_filtered = _visible(request, self._agent.instances())
        checks = (check for it in instances for check in self._documents.agent_checks(it))
        return _local(
            request, {it["CheckID"]: it for it in _filtered(request, shapes.CHECK, checks)}, is_filtered=is_filtered
        )

    async def _health_by_id(self, request: Request) -> Reply:
        instances = [it for it in self._services() if service_id(it) == request.name]
        for instance in instances:
            require(request.access, "discover", as_record(instance))
        found = [self._documents.agent_health(it) for it in instances]
        missing = {"AggregatedStatus": "critical", "Service": None, "Checks": None}
        return _health(request, "ServiceId", found, found[0] if found else missing)

    async def _health_by_name(self, request: Request) -> Reply:
        request.access.require("discover", stored_name(request.name))
        instances, _ = _visible(request, [it for it in self._services() if name_of(it) == request.name])
        found = [self._documents.agent_health(it) for it in instances]
        return _health(request, "ServiceName", found, found)

    async def _node_maintenance(self, request: Request) -> Reply:
        await self._agent.node_maintenance(request.access, _reason(request.parameters))
        return Reply()

    async def _service_maintenance(self, request: Request) -> Reply:
        await self._agent.service_maintenance(request.access, request.name, _reason(request.parameters))
        return Reply()

    async def _register(self, request: Request) -> Reply:
        service = decode(await read_body(request.scope, request.receive), ServiceDefinition)
        await self._agent.register(
            request.access, service, replaces_checks=request.parameters.flag("replace-existing-checks")
        )
        return Reply()

    async def _deregister(self, request: Request) -> Reply:
        await self._agent.deregister(request.access, request.name)
        return Reply()

    async def _add_check(self, request: Request) -> Reply:
        await self._agent.add_check(
            request.access, decode(await read_body(request.scope, request.receive), CheckDefinition)
        )
        return Reply()

    async def _remove_check(self, request: Request) -> Reply:
        await self._agent.remove_check(request.access, request.name)
        return Reply()

    async def _update_check(self, request: Request) -> Reply:
        update = decode(await read_body(request.scope, request.receive), CheckUpdate)
        await self._agent.update(request.access, request.name, update.status, update.output)
        return Reply()

    def _setting(self, status: CheckStatus) -> Handler:
        async def set_status(request: Request) -> Reply:
            await self._agent.update(request.access, request.name, status, request.parameters.text("note"))
            return Reply()

        return set_status


async def _root(_: Request) -> Reply:
    """Consul answers `/`, and probes of its port rely on that."""
    return Reply(b"mpreg serves Consul's API below /v1/\n")


def _wait_s(parameters: Parameters) -> float:
    """Return the longest time for which a query blocks."""
    wait_s = min(seconds(parameters.text("wait"), "wait") or WAIT_S, WAIT_S_MAX)
    return wait_s * (1 + JITTER_SHARE * random.random())


def _local(request: Request, document: object, status: int = 200, *, is_filtered: bool = False) -> Reply:
    """Return an answer from this node's own state, which is right also if its catalog is stale."""
    return Reply(encode(document, pretty=request.parameters.flag("pretty")), _JSON + [FILTERED] * is_filtered, status)


def _visible(request: Request, instances: list[Instance]) -> tuple[list[Instance], bool]:
    """Return the instances that the caller may see, and whether there are others."""
    visible = Visibility.of(request.access)
    found = [it for it in instances if visible.includes(it.service)]
    return found, len(found) < len(instances)


def _filtered(request: Request, shape: shapes.Shape, entries: Iterable[Document]) -> list[Document]:
    return list(filter(parse_filter(request.parameters.text("filter"), shape), entries))


def _health(request: Request, key: str, found: list[Document], document: object) -> Reply:
    text = worst(it["AggregatedStatus"] for it in found) if found else f"{key} {request.name} Not Found"
    status, accept = HEALTH_STATUSES.get(text, 404), headers_of(request.scope).get("accept", "")
    is_text = request.parameters.text("format") == "text" or accept.startswith("text/plain")
    return Reply(text.encode(), status=status) if is_text else _local(request, document, status)


def _reason(parameters: Parameters) -> str | None:
    """Return the reason for maintenance, or None to end it."""
    if not parameters.text("enable"):
        raise InvalidInputError("expected true or false, got nothing", where="enable")
    return parameters.text("reason") if parameters.flag("enable") else None
