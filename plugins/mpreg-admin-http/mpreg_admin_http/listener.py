"""An HTTP port of another plugin, with the rules of the node's API: exposure, roles, audit log, bounds and TLS.

The options of `admin-http` apply to such a port too, except `path_prefix`.
"""

import socket
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from contextlib import AbstractContextManager, asynccontextmanager
from dataclasses import dataclass
from email.utils import formatdate
from typing import Any

import anyio
import msgspec
from anyio.abc import TaskGroup
from starlette.types import ASGIApp, Scope

from mpreg_admin_http.asgi.audit import Audit
from mpreg_admin_http.asgi.browser import Sites
from mpreg_admin_http.asgi.call import bearer_token, certificate_of, headers_of
from mpreg_admin_http.asgi.concurrency import ConcurrencyLimiter
from mpreg_admin_http.asgi.encryption import Encryption
from mpreg_admin_http.asgi.exposure import allowed_hosts, refuse_exposure, serves_anybody
from mpreg_admin_http.asgi.guard import Guard, host_name
from mpreg_admin_http.asgi.reverse_proxy import ReverseProxy
from mpreg_admin_http.bounds import requests_max
from mpreg_admin_http.metrics.zeros import OF_HTTP
from mpreg_admin_http.options import AdminHttpOptions
from mpreg_admin_http.server.server import bind, endpoint_of, serve, server_for
from mpreg_client.runtime.teardown import only
from mpreg_core import (
    ANYBODY,
    ConfigError,
    Endpoint,
    ForbiddenError,
    Identity,
    NodeApi,
    Role,
    ServiceContext,
    ServicePlan,
    Tls,
    is_address,
)
from mpreg_node import Access, Authentication, CounterKey, Listener, listening

_ACCESS, _ROLE = "mpreg.access", "mpreg.role"
_METRICS = {"mpreg_http_answers_total": "responses", "mpreg_http_connections_dropped_total": "connections_dropped"}


def check_http(plan: ServicePlan, name: str, host: str | None, port: int) -> None:
    """Raise `ConfigError` if the plugin `name` must not or cannot listen there. `host` None: that of the API."""
    server_for(plan.backend)
    endpoint = _endpoint(plan.http, host, port)
    if port and endpoint in (plan.http, plan.metrics):
        why = f"expected a port of its own, got {port}, which the HTTP API or the metrics use"
        raise ConfigError(why, where=f"plugins.options.{name}.port")
    if not (plan.authenticated or serves_anybody(plan.config, _options(plan.config))) and is_address(endpoint.host):
        refuse_exposure(endpoint, f"plugins.options.{name}.host")


@dataclass(frozen=True, slots=True)
class HttpPort:
    """A listening, non-blocking socket, and the rules for its server. `tasks` are cancelled when the port closes.

    If `tls` is set, the server must offer it. It must refuse a request if `sites` has a refusal, and a plain one if
    `encryption` has one. If `audit` is set, it must call `audit.note` for each request.
    `hosts` are the names by which clients may call a port on loopback, against DNS rebinding. None allows any.
    """

    socket: socket.socket
    endpoint: Endpoint
    encryption: Encryption
    audit: Audit | None
    tasks: TaskGroup
    hosts: frozenset[str] | None
    sites: Sites

    @property
    def tls(self) -> Tls | None:
        """The node's certificate, for the connections that begin with a handshake."""
        return self.encryption.tls


@asynccontextmanager
async def http_port(context: ServiceContext, name: str, host: str | None, port: int) -> AsyncIterator[HttpPort]:
    """Open the port of the plugin `name`, which has an HTTP server of its own. `host` None: that of the API.

    Raises `ConfigError` if unauthenticated peers could reach it, and `TransportError` if it cannot be bound.
    """
    options, wanted = _options(context.config), _endpoint(context.http, host, port)
    with await bind(wanted, f"plugins.options.{name}.port", dual_stack=context.dual_stack and host is None) as sock:
        bound = endpoint_of(sock)
        if context.authenticator is None and not serves_anybody(context.config, options):
            refuse_exposure(bound, f"plugins.options.{name}.host")
        node = context.node.status().node.id
        audit = Audit(options.audit_file, node, Authentication(context)) if options.audit_file else None
        hosts = allowed_hosts(bound, wanted.host, node, *map(host_name, options.allowed_hosts))
        try:
            async with anyio.create_task_group() as tasks:
                if audit is not None:
                    tasks.start_soon(audit.run)
                yield HttpPort(sock, bound, Encryption.of(context, options), audit, tasks, hosts, Sites(options))
                tasks.cancel_scope.cancel()
        except Exception as group:
            error = only(group) or group
            raise error from error.__cause__
        finally:
            if audit is not None:
                audit.flush()


class HttpContext:
    """The context of an ASGI application in `serving_http`. `tasks` are cancelled when its port closes."""

    node: NodeApi
    listener: Listener
    tasks: TaskGroup

    def __init__(self, context: ServiceContext, listener: Listener, tasks: TaskGroup, name: str = "http") -> None:
        self._name = name
        self.node = context.node
        self.listener = listener
        self.tasks = tasks
        self._authentication = Authentication(context)
        self._limiter = ConcurrencyLimiter(requests_max())

    async def admit(self, scope: Scope, role: Role | None, token: str = "") -> AbstractContextManager[None]:
        """Authenticate a request, and require a built-in role. A `token` replaces the header `Authorization`.

        With None, any role that the node knows is admitted, and the application must check grants with `access`.
        Handle the request inside the result, which holds a permit of the concurrency limit. `scope["user"]` is then the
        caller. Raises `UnauthenticatedError`, `ForbiddenError`, `UnavailableError` and `OverloadedError`.
        """
        shown = token.strip() if token else bearer_token(headers_of(scope).get("authorization"))
        identity = scope["user"] = await self._authentication.identify(shown, certificate_of(scope))
        source = str(Endpoint(*scope["client"][:2])) if scope["client"] else ""
        access = self._authentication.access(identity, self._name, source)
        scope[_ACCESS], scope[_ROLE] = access, role
        _require(scope)
        is_named = identity is not ANYBODY or scope["client"] is None
        return self._limiter.acquire(identity.subject if is_named else scope["client"][0])

    def access(self, scope: Scope) -> Access:
        """Return what the caller of an admitted request may do."""
        access: Access = scope[_ACCESS]
        return access

    def is_still_valid(self, scope: Scope) -> bool:
        """True unless the credentials of an admitted request have expired or were revoked, or its role is gone."""
        identity: Identity = scope["user"]
        if identity is ANYBODY:
            return True
        try:
            _require(scope)
        except ForbiddenError:
            return False
        has_expired = 0 < identity.expires_ms <= time.time() * 1000
        return not has_expired and not self._authentication.is_revoked(identity, certificate_of(scope))


@asynccontextmanager
async def serving_http(
    context: ServiceContext, name: str, host: str | None, port: int, make_app: Callable[[HttpContext], ASGIApp]
) -> AsyncIterator[Endpoint]:
    """Serve an ASGI application on an `http_port` while the block runs, and yield the bound endpoint.

    The application must call `HttpContext.admit` for each request. The port has the health check `name`, and the
    counters `mpreg_NAME_responses_total` and `mpreg_NAME_connections_dropped_total`.
    """
    async with listening(context.node, name) as listener, http_port(context, name, host, port) as opened:
        counted: Counter[CounterKey] = Counter(OF_HTTP)
        listener.endpoint = opened.endpoint
        listener.counters = lambda: {
            (f"mpreg_{name}_{_METRICS[metric]}_total", labels): count for (metric, labels), count in counted.items()
        }
        proxy = ReverseProxy(AdminHttpOptions(allowed_hosts=_options(context.config).allowed_hosts))
        app = make_app(HttpContext(context, listener, opened.tasks, name))
        guard = Guard(app, opened.hosts, counted, opened.audit, proxy, opened.sites, opened.encryption)
        await opened.tasks.start(serve, guard, opened.socket, opened.tls, anyio.Event())
        yield opened.endpoint


def encode_response(headers: Iterable[tuple[bytes, bytes]], body: bytes) -> bytes:
    """Return a response with the status 200 for `respond_now`."""
    own = (b"date", formatdate(usegmt=True).encode()), (b"content-length", b"%d" % len(body))
    return b"HTTP/1.1 200 OK\r\n%b\r\n%b" % (b"".join(b"%b: %b\r\n" % each for each in (*own, *headers)), body)


def respond_now(scope: Scope, response: bytes) -> None:
    """Write the response to a waiting request without its task, if the server can. For one event with many waiters.

    That takes one system call; ending a task takes several times as long. The application must still send a response
    afterwards, which is counted and audited as usual, but discarded if this one was written.
    """
    reference = scope.get("state", {}).get("connection")  # only the server on asyncio has it
    if reference is not None and (connection := reference()) is not None:
        connection.respond_now(response)


def _require(scope: Scope) -> None:
    if scope[_ROLE] is None:
        scope[_ACCESS].require_any_role()
    else:
        scope[_ACCESS].require_role(scope[_ROLE], f"{scope['method']} {scope['path'][:200]}")


def _options(config: Mapping[str, Any]) -> AdminHttpOptions:
    return msgspec.convert(config["plugins"]["options"].get("admin-http") or {}, AdminHttpOptions, strict=False)


def _endpoint(api: Endpoint | None, host: str | None, port: int) -> Endpoint:
    return Endpoint(host or (api.host if api is not None else "127.0.0.1"), port)
