"""The service `admin-http`: binds its ports, and runs their servers, the audit log and the metrics."""

import socket
import time
from collections.abc import Mapping
from contextlib import ExitStack
from functools import partial

import anyio
from anyio.abc import TaskStatus
from msgspec import structs

from mpreg_admin_http.asgi.app import build_app
from mpreg_admin_http.asgi.audit import Audit
from mpreg_admin_http.asgi.browser import Sites
from mpreg_admin_http.asgi.encryption import Encryption
from mpreg_admin_http.asgi.exposure import SETTINGS, allowed_hosts, refuse_exposure, serves_anybody
from mpreg_admin_http.asgi.guard import Guard
from mpreg_admin_http.asgi.reverse_proxy import ReverseProxy
from mpreg_admin_http.backend import Backend
from mpreg_admin_http.bounds import HEALTH_PATHS, STOP_PATHS
from mpreg_admin_http.metrics.metrics import MEASURED, NodeMetrics
from mpreg_admin_http.metrics.page import metrics_routes
from mpreg_admin_http.metrics.request_batches import Batch, RequestBatches
from mpreg_admin_http.metrics.scrape_targets import ScrapeTarget
from mpreg_admin_http.options import AdminHttpOptions
from mpreg_admin_http.routes.table import ROUTES
from mpreg_admin_http.server.server import bind, endpoint_of, serve
from mpreg_client.wire.services import SCRAPE_TARGET, to_json
from mpreg_core import Endpoint, Json, NodeApi, Request, ServiceContext
from mpreg_node import Authentication
from mpreg_node.api.running_node import RunningNode


async def run(
    context: ServiceContext, options: AdminHttpOptions, task_status: TaskStatus[Mapping[str, Endpoint]]
) -> None:
    """Serve `http` and `metrics`, whichever the configuration wants, until cancelled.

    Raises before it has started: `ConfigError` if unauthenticated clients of other machines could reach it, and
    `TransportError` if a port is taken.
    """
    reachable = context.authenticator is not None or serves_anybody(context.config, options)
    wanted = {"http": context.http, "metrics": context.metrics}
    with ExitStack() as sockets:
        listening: dict[str, tuple[socket.socket, frozenset[str] | None]] = {}
        bounds: dict[str, Endpoint] = {}
        me = context.node.status().node.id
        for name, endpoint in wanted.items():
            if endpoint is not None:
                sock = sockets.enter_context(await bind(endpoint, SETTINGS[name], dual_stack=context.dual_stack))
                bound = bounds[name] = endpoint_of(sock)
                if endpoint.host == "0.0.0.0":  # also if it takes IPv6
                    bound = bounds[name] = Endpoint(endpoint.host, bound.port)
                if not reachable:
                    refuse_exposure(bound, SETTINGS[name])
                listening[name] = sock, allowed_hosts(bound, endpoint.host, me)
        encryption = Encryption.of(context, options)
        plain_paths = HEALTH_PATHS | STOP_PATHS if context.authenticator is None else HEALTH_PATHS
        audit = Audit(options.audit_file, me, Authentication(context)) if options.audit_file else None
        if audit is not None:
            sockets.callback(audit.flush)  # the last responses come while the servers stop
        metrics = NodeMetrics(context.node, context.plugins)
        async with anyio.create_task_group() as group:
            backend = Backend(context, group)
            _serve_scrape_target(
                backend, bounds.get("metrics"), is_https=encryption.is_required and bool(encryption.tls)
            )
            batches = RequestBatches(context.node, partial(_count, backend, metrics))
            tables = {"http": ROUTES, "metrics": metrics_routes(metrics, batches.flush)}
            try:
                for name, (sock, hosts) in listening.items():
                    app, proxy = build_app(tables[name], backend), ReverseProxy(options)
                    guard = Guard(app, hosts, metrics.counted, audit, proxy, Sites(options), encryption, plain_paths)
                    await group.start(serve, guard, sock, encryption.tls, backend.stopping)
                if audit is not None:
                    group.start_soon(audit.run)
                    await group.start(audit.follow, context.node)
                group.start_soon(_follow, context.node, metrics)
                group.start_soon(batches.run)
                task_status.started(bounds)
                await anyio.sleep_forever()
            finally:
                backend.stopping.set()
                backend.streams.end()


async def _follow(node: NodeApi, metrics: NodeMetrics) -> None:
    """Feed the node's events to the metrics."""
    async with node.events(*MEASURED) as events:
        async for occurrence in events:
            metrics.on_event(occurrence)


def _serve_scrape_target(backend: Backend, metrics: Endpoint | None, *, is_https: bool) -> None:
    """Tell other nodes where Prometheus finds this one."""
    node = backend.node
    backend.scrape_targets.own = own = ScrapeTarget(metrics.port if metrics is not None else 0, is_https)

    async def describe(_: Request) -> Json:
        name = node.status().node.id
        me = next((view.member for view in node.members() if view.member.id == name), None)
        return to_json(structs.replace(own, tags=dict(me.tags) if me is not None else {}))

    if isinstance(node, RunningNode):
        node.add_handler(SCRAPE_TARGET, describe)


def _count(backend: Backend, metrics: NodeMetrics, batch: Batch) -> None:
    metrics.on_requests(batch)
    backend.traffic.add(batch, time.time())
