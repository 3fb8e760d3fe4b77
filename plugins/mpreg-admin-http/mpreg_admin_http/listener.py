"""An HTTP port of another plugin, with the rules of the node's API: exposure, roles, audit log, bounds and TLS.

The options `insecure`, `tls`, `audit_file` and `allowed_hosts` of `admin-http` apply to such a port, too.
"""

import time
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from contextlib import ExitStack, asynccontextmanager
from email.utils import formatdate
from typing import Any

import anyio
import msgspec
from starlette.types import ASGIApp, Scope

from mpreg_admin_http.audit import Audit
from mpreg_admin_http.backend import Backend
from mpreg_admin_http.call import certificate_of
from mpreg_admin_http.concurrency import Permit
from mpreg_admin_http.exposure import allowed_hosts, refuse_exposure, serves_anybody
from mpreg_admin_http.guard import Guard
from mpreg_admin_http.options import AdminHttpOptions
from mpreg_admin_http.reverse_proxy import ReverseProxy
from mpreg_admin_http.server import bind, endpoint_of, is_address, serve, server_for
from mpreg_admin_http.zeros import OF_HTTP, CounterKey
from mpreg_core import ANYBODY, ConfigError, Endpoint, Identity, ServiceContext, ServicePlan, UnavailableError
from mpreg_core.api.identity import Role
from mpreg_node.api.listeners import Listener, listening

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


@asynccontextmanager
async def serving_http(
    context: ServiceContext,
    name: str,
    host: str | None,
    port: int,
    make_app: Callable[[Backend, Listener], ASGIApp],
    *,
    any_host: bool = False,
) -> AsyncIterator[Endpoint]:
    """Serve an application while the block runs, and yield the bound endpoint. The application calls `admit`.

    The port has the health check `name`, and the counters `mpreg_NAME_responses_total` and
    `mpreg_NAME_connections_dropped_total`. With `any_host`, the application checks the `Host` header itself.
    Raises `ConfigError` and `TransportError`.
    """
    options, wanted = _options(context.config), _endpoint(context.http, host, port)
    async with listening(context.node, name) as listener:
        with ExitStack() as stack:
            dual_stack = context.dual_stack and host is None
            sock = stack.enter_context(await bind(wanted, f"plugins.options.{name}.port", dual_stack=dual_stack))
            bound, me = endpoint_of(sock), listener.catalog.node_id
            if context.authenticator is None and not serves_anybody(context.config, options):
                refuse_exposure(bound, f"plugins.options.{name}.host")
            audit = Audit(options.audit_file, me) if options.audit_file else None
            if audit is not None:
                stack.callback(audit.flush)
            counted: Counter[CounterKey] = Counter(OF_HTTP)
            listener.endpoint = bound
            listener.counters = lambda: {
                (f"mpreg_{name}_{_METRICS[metric]}_total", labels): count for (metric, labels), count in counted.items()
            }
            async with anyio.create_task_group() as tasks:
                backend = Backend(context, tasks)
                hosts = None if any_host else allowed_hosts(bound, wanted.host, me)
                proxy = ReverseProxy(AdminHttpOptions(allowed_hosts=options.allowed_hosts))
                guard = Guard(make_app(backend, listener), hosts, counted, audit, proxy)
                await tasks.start(serve, guard, sock, context.tls if options.tls else None, backend.stopping)
                if audit is not None:
                    tasks.start_soon(audit.run)
                try:
                    yield bound
                finally:
                    backend.stopping.set()
                    tasks.cancel_scope.cancel()


async def admit(backend: Backend, scope: Scope, headers: Mapping[str, str], role: Role) -> Permit:
    """Authenticate a request, require a role, and return its permit. The caller's identity is then `scope["user"]`.

    Raises `UnauthenticatedError`, `ForbiddenError`, `UnavailableError` and `OverloadedError`.
    """
    try:
        identity = backend.identify(headers, certificate_of(scope))
    except UnavailableError:
        identity = await backend.identify_after_fetch(headers)
    scope["user"] = identity
    identity.require(role, f"{scope['method']} {scope['path'][:200]}")
    is_named = identity is not ANYBODY or scope["client"] is None
    return backend.limiter.acquire(identity.subject if is_named else scope["client"][0])


def is_still_valid(backend: Backend, scope: Scope) -> bool:
    """True unless the credentials of an admitted request have expired or were revoked since."""
    identity: Identity = scope["user"]
    if identity is ANYBODY:
        return True
    has_expired = 0 < identity.expires_ms <= time.time() * 1000
    return not has_expired and not backend.is_revoked(identity, certificate_of(scope))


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


def _options(config: Mapping[str, Any]) -> AdminHttpOptions:
    return msgspec.convert(config["plugins"]["options"].get("admin-http") or {}, AdminHttpOptions, strict=False)


def _endpoint(api: Endpoint | None, host: str | None, port: int) -> Endpoint:
    return Endpoint(host or (api.host if api is not None else "127.0.0.1"), port)
