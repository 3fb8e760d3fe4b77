"""ASGI middleware before every route: checks TLS, host and origin, counts and audits responses, cancels at shutdown."""

from collections import Counter
from collections.abc import Callable, Mapping
from collections.abc import Set as AbstractSet
from types import TracebackType
from typing import Protocol, Self

import anyio
from starlette.responses import Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from mpreg_admin_http.asgi.audit import Audit
from mpreg_admin_http.asgi.browser import OWN_SITE, Sites
from mpreg_admin_http.asgi.call import headers_of
from mpreg_admin_http.asgi.encryption import Encryption
from mpreg_admin_http.asgi.errors import HttpError, error_response
from mpreg_admin_http.asgi.reverse_proxy import NO_PROXY, ReverseProxy
from mpreg_admin_http.bounds import CONNECTIONS_MAX, HEALTH_PATHS
from mpreg_admin_http.server.connections import Connections
from mpreg_core import MpregError, UnavailableError
from mpreg_core.sockets import connections_max
from mpreg_node import CounterKey


class RequestScope(Protocol):
    """The part of `anyio.CancelScope` that a request runs in."""

    def __enter__(self) -> Self:
        """Begin the request."""

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool | None:
        """End the request. Return True if `cancel` ended it."""

    def cancel(self) -> None:
        """Cancel the request."""


class Guard:
    """Refuses requests that no handler should see, and cancels those that still run when the service stops.

    `hosts` are the allowed names in the `Host` header, or None for any. On loopback only local names are allowed: else
    a page from anywhere could point its own name at 127.0.0.1 and have a browser read this node (DNS rebinding).

    `proxy` describes a reverse proxy in front. `sites` and `encryption` are the rules for web pages and for plain
    connections. The `plain_paths` need no TLS.

    `counted` gets the responses by status, and the evicted connections. `running` makes the cancel scope of a request.
    """

    def __init__(
        self,
        app: ASGIApp,
        hosts: AbstractSet[str] | None,
        counted: Counter[CounterKey] | None = None,
        audit: Audit | None = None,
        proxy: ReverseProxy = NO_PROXY,
        sites: Sites = OWN_SITE,
        encryption: Encryption = Encryption(),  # noqa: B008 - it is frozen
        plain_paths: AbstractSet[str] = HEALTH_PATHS,
    ) -> None:
        self._sites = sites
        self._encryption = encryption
        self._plain_paths = plain_paths
        self._app = app
        self._counted = Counter() if counted is None else counted
        self._audit = audit
        self._hosts = hosts | set(map(host_name, proxy.hosts)) if hosts is not None else None
        self._proxy = proxy
        self._last_valid_host: str | None = None
        self._open: set[RequestScope] = set()
        self.running: Callable[[], RequestScope] = anyio.CancelScope
        self.connections = Connections(connections_max(CONNECTIONS_MAX), self._counted)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """The ASGI application."""
        if scope["type"] != "http":
            await send({"type": "websocket.close"})
            return
        started, client, headers = False, scope["client"], headers_of(scope)

        async def note_start(message: Message) -> None:
            nonlocal started
            if not started:
                started = True
                if cors := self._sites.cors(headers.get):
                    added = ((name.lower().encode(), value.encode()) for name, value in cors)
                    message["headers"] = [*message["headers"], *added]
                self._counted["mpreg_http_answers_total", (("status", str(message["status"])),)] += 1
                if self._audit is not None:
                    self._audit.note(scope, message["status"])
            self.connections.on_sending(client)
            try:
                await send(message)
            finally:
                self.connections.on_sent(client)

        redirect = self._proxy.strip_prefix(scope) if self._proxy.prefix else None
        refusal = self._refusal(scope, headers)
        if refusal is not None:
            await error_response(refusal)(scope, receive, note_start)
            return
        if redirect is not None:
            await redirect(scope, receive, note_start)
            return
        if granted := self._sites.preflight(scope["method"], headers.get):
            await Response(status_code=204, headers=dict(granted))(scope, receive, note_start)
            return

        if scope["path"] in HEALTH_PATHS:
            await self._app(scope, receive, note_start)
            return
        with self.running() as running:
            self._open.add(running)
            self.connections.on_request(client)
            try:
                await self._app(scope, receive, note_start)
            finally:
                self._open.discard(running)
                self.connections.on_response_complete(client)
        if not started:
            message = "the node stopped before the request ended; it may have taken effect"
            stopping = UnavailableError(message, definite=False)
            await error_response(stopping)(scope, receive, note_start)

    def on_malformed(self) -> None:
        """Count a request that the server has refused before it reached this application."""
        self._counted["mpreg_http_answers_total", (("status", "400"),)] += 1

    def cancel_all(self) -> None:
        """End every request that still runs."""
        for scope in tuple(self._open):
            scope.cancel()

    def _refusal(self, scope: Scope, headers: Mapping[str, str]) -> MpregError | None:
        path, (client, _) = scope["path"], scope["client"] or ("", 0)
        if scope["scheme"] != "https" and (why := self._encryption.refusal(client)) and path not in self._plain_paths:
            return HttpError("forbidden", why)
        if "transfer-encoding" in headers and "content-length" in headers:  # RFC 9112, section 6.1
            message = "expected Content-Length or Transfer-Encoding, got both"
            return HttpError("invalid", message, where="headers", headers={"connection": "close"})
        if "host" not in headers and path in HEALTH_PATHS:  # HAProxy's check by default; a browser always names a host
            return None
        host = headers.get("host", "")
        if self._hosts is not None and host != self._last_valid_host and host_name(host) not in self._hosts:
            message = f"expected a request to one of {', '.join(sorted(self._hosts))}, got host {host[:100]!r}"
            return HttpError("wrong_host", f"{message}: add a proxy's name to plugins.options.admin-http.allowed_hosts")
        self._last_valid_host = host
        if why := self._sites.refusal(scope["method"], headers.get):
            return HttpError("forbidden_origin", why)
        return None


def host_name(header: str) -> str:
    """The name in a `Host` header, without its port, lower case."""
    name, _, port = header.rpartition(":")
    return (name if name and port.isdigit() else header).lower().rstrip(".")
