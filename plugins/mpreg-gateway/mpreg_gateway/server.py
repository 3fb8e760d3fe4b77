"""The gateway's port: accepts connections, reads and admits their requests, and counts and audits each."""

import errno
import logging
import re
import socket
import ssl
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from ipaddress import ip_network
from typing import Any

import anyio
from anyio.abc import TaskStatus
from msgspec import structs

from mpreg_admin_http import (
    Audit,
    HttpPort,
    http_port,
)
from mpreg_core import (
    ANYBODY,
    AnyGatewayRouteSpec,
    Check,
    Destination,
    Endpoint,
    GatewayResponse,
    Identity,
    ReadBody,
    ServiceContext,
)
from mpreg_core.sockets import begins_handshake, certificate_of, connections_max, not_inherited, secure
from mpreg_gateway.access import authenticate
from mpreg_gateway.api import GatewayApi
from mpreg_gateway.connections.streams import HELD_PER_FREE, SWEEP_S, SocketStream, Streams
from mpreg_gateway.http.exchange import Client, ClientGoneError
from mpreg_gateway.http.forwarded import Origin
from mpreg_gateway.http.http1 import CHUNKED, Body, Head, parse_request
from mpreg_gateway.http.refusal import REFUSED, STATUS_OF, RefusalError, encoded, unread_protocol
from mpreg_gateway.http.rewrite import Routed
from mpreg_gateway.options import GatewayOptions
from mpreg_gateway.permit import Permit
from mpreg_gateway.proxy import CUT_OFF, DIRECT, RELAYED, Proxy
from mpreg_gateway.routes.bodies import Bodies
from mpreg_gateway.routes.table import LOG_S, GuardedRoute, RouteTable, route_table
from mpreg_node import Access, Authentication, CounterKey, balancer_needs

_log = logging.getLogger(__name__)

CONNECTIONS_MAX = 4_096
"""Connections of clients, if the process may open enough files. At the limit, the longest idle one makes room."""

BACKLOG = 1_024
HEAD_S, KEEP_ALIVE_S = 10.0, 75.0
"""Time for the head of a request from its first byte on, and for that byte after a response."""

LINGER_S, LINGER_S_MAX = 2.0, 30.0
"""A connection that is closed on unread bytes is reset, and loses its response. So they are discarded until none has
come for the first time. That ends after the second, as in nginx, if the request has named no service as its host: an
SDK reads no response before it has sent its whole body."""

UPLOADS = ""
"""Stands for the service of the requests whose body is being read."""

CREDENTIALS_S = 1.0
"""Interval at which the credentials of tunnels, and the grants of tunnels and open requests, are checked again."""

CLIENT_CLOSED = 499
"""The status that the audit log has for a request without a response, as in nginx."""

DROPPED: CounterKey = "mpreg_gateway_connections_dropped_total", ()
_USERINFO = re.compile(rb"^(\w+://)?[^/]*@")
_OTHER_PROTOCOL = re.compile(rb"PRI \* HTTP/2|[!-~]*+[^ -~]")
"""The preface of HTTP/2, or a first word with a byte that no request line has there."""

_OUT_OF_RESOURCES = (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM)
_BROKEN = (errno.EBADF, errno.EINVAL, errno.ENOTSOCK)


def _errors(code: str) -> CounterKey:
    return "mpreg_gateway_errors_total", (("code", code),)


async def serve(
    context: ServiceContext,
    api: GatewayApi,
    options: GatewayOptions,
    routes: Sequence[tuple[AnyGatewayRouteSpec, Any]],
    task_status: TaskStatus[Mapping[str, Endpoint]],
) -> None:
    """Serve until cancelled. Raises `ConfigError` and `TransportError`; the node is then unhealthy until a restart."""
    with ExitStack() as stack:
        async with (
            http_port(context, "gateway", options.host, options.port or 0) as port,
            route_table(context.node, routes, port, is_authenticated=context.authenticator is not None) as table,
        ):
            port.socket.listen(BACKLOG)
            server = Server(context, api, options, port, table)
            stack.callback(server.streams.close)  # after the tasks that use them have ended
            port.tasks.start_soon(server.sweep)
            healthy = Check("healthy", {"listening": str(port.endpoint)})
            api.report_health(table.listener.check if table.listener else lambda _: healthy)
            task_status.started({"gateway": port.endpoint})
            await server.accept(port.socket)


class Server:
    """The connections of one port. Each has a task, which handles its requests in order."""

    def __init__(
        self, context: ServiceContext, api: GatewayApi, options: GatewayOptions, port: HttpPort, routes: RouteTable
    ) -> None:
        self.streams = Streams(port.tasks.start_soon)
        self._api = api
        self._routes, self._bodies = routes, Bodies(options.idle_timeout)
        self._tasks = port.tasks
        self._tls, self._encryption, self._sites = port.tls, port.encryption, port.sites
        self._trusted = [ip_network(it) for it in options.trusted_proxies]
        self._audit = port.audit
        self._authentication = Authentication(context) if context.authenticator is not None else None
        zeros = (DIRECT, RELAYED, CUT_OFF, DROPPED, *map(_errors, (*STATUS_OF, REFUSED)))
        self._counts: Counter[CounterKey] = Counter(dict.fromkeys(zeros, 0))
        self._connections: set[anyio.CancelScope] = set()
        self._connections_max = connections_max(CONNECTIONS_MAX)
        self._proxy = Proxy(api, self.streams, port.tasks, options, self._counts)
        self._busy: dict[Client, str] = {}  # with the service of the request
        self._idle: dict[anyio.CancelScope, None] = {}  # those without a request, the longest first
        self._tunnels: dict[Client, Identity] = {}  # with their callers
        self._clients: dict[Client, anyio.CancelScope] = {}
        self._log_at = 0.0

    async def sweep(self) -> None:
        """Check the timeouts, and hand the counts to the node, until cancelled."""
        check_at = 0.0
        while True:
            if self._counts:
                with self._api.access.step():
                    self._api.counters.add(list(self._counts.items()))
                self._counts.clear()
            await anyio.sleep(SWEEP_S)
            now = time.monotonic()
            self.streams.sweep(now)
            self._proxy.sweep(now)
            if self._authentication is not None and now >= check_at:
                check_at = now + CREDENTIALS_S
                for client, caller in self._tunnels.items():
                    has_expired = 0 < caller.expires_ms <= time.time() * 1000
                    if has_expired or self._authentication.is_revoked(caller, client.certificate):
                        self._clients[client].cancel()
                self._renew_permits(self._authentication)

    def _renew_permits(self, authentication: Authentication) -> None:
        """Reset the connections whose request or tunnel has lost its grant, or whose caller was revoked."""
        for client, scope in self._clients.items():
            try:
                if client.permit is not None and not scope.cancel_called:
                    caller = client.permit.access.identity
                    if client in self._busy and authentication.is_revoked(caller, client.certificate):
                        raise RefusalError("unauthenticated", "the credential was revoked")
                    client.permit.renew()
            except RefusalError as refusal:
                self._counts[_errors(refusal.code)] += 1
                client.stream.reset_on_close()
                scope.cancel()

    async def accept(self, listener: socket.socket) -> None:
        """Accept connections until cancelled. Raises `OSError` if the listener breaks."""
        while True:
            await anyio.wait_readable(listener)
            for _ in range(64):
                try:
                    connected, peer = listener.accept()
                except OSError as error:
                    if error.errno in _BROKEN:
                        raise
                    if error.errno in _OUT_OF_RESOURCES:
                        await anyio.sleep(SWEEP_S)
                    break
                not_inherited(connected).setblocking(False)
                self._admit(connected, peer[:2])

    def _admit(self, connected: socket.socket, peer: tuple[str, int]) -> None:
        if len(self._connections) >= self._connections_max:
            if not self._idle:
                refusal = RefusalError("overloaded", f"the gateway is at its limit of {self._connections_max} requests")
                self._counts[_errors(refusal.code)] += 1
                with connected, suppress(OSError):
                    if self._tls is None:
                        connected.send(encoded(refusal.response(), refusal, b"Connection: close\r\n"))
                        connected.recv(self.streams.read_bytes)  # unread bytes would reset the connection
                return
            oldest = next(iter(self._idle))
            oldest.cancel()
            self._forget(oldest)
            self._counts[DROPPED] += 1
        scope = anyio.CancelScope()
        self._connections.add(scope)
        self._idle[scope] = None
        self._tasks.start_soon(self._run, connected, peer, scope)

    def _forget(self, scope: anyio.CancelScope) -> None:
        self._connections.discard(scope)
        self._idle.pop(scope, None)

    async def _run(self, connected: socket.socket, peer: tuple[str, int], scope: anyio.CancelScope) -> None:
        with scope, ExitStack() as stack:
            stack.callback(self._forget, scope)
            stack.enter_context(connected)
            try:
                certificate, scheme = None, b"http"
                with anyio.fail_after(HEAD_S):
                    if self._tls is not None and await begins_handshake(connected):
                        connected = await secure(connected, self._tls.incoming("routing"), server_side=True)
                        certificate, scheme = certificate_of(stack.enter_context(connected)), b"https"
                origin = Origin.of(peer[0], scheme, self._trusted)
                client = Client(SocketStream(connected, self.streams), peer, origin, certificate)
                stack.callback(self._proxy.release, client)
                stack.callback(client.stream.close)
                self._clients[client] = scope
                stack.callback(self._clients.pop, client)
                wait_s = HEAD_S
                while await self._next(client, scope, wait_s):
                    wait_s = KEEP_ALIVE_S
                await self._linger(client)
            except ssl.SSLError:
                self._counts[_errors("malformed")] += 1
            except OSError, ClientGoneError:
                pass
            except Exception:  # one connection must not end the others
                _log.exception("the gateway failed to handle a request", extra={"event": "HttpFailed"})

    async def _next(self, client: Client, scope: anyio.CancelScope, wait_s: float) -> bool:
        """Handle the next request of a connection. Return True if another one may follow."""
        api, stream, client.status, client.cors = self._api, client.stream, 0, b""
        tunnel = client.tunnel
        head: Head | None = None
        body: Body | None = None
        caller: Identity | None = None
        route: GuardedRoute | None = None
        try:
            data = await self._read_head(client, wait_s)
            if data is None:
                return False
            self._idle.pop(scope, None)
            head = parse_request(data)
            client.keeps_alive = head.keeps_alive and head.method != b"CONNECT"  # bytes for the tunnel may follow
            if granted := self._check_client(client, head):
                preflight = GatewayResponse(204, b"", headers=tuple(granted))
                return await self._respond(client, scope, head, not head.length, preflight)
            request = Routed(head, tunnel)
            if tunnel is None:
                route = self._routes.matching(asked := request.for_routes)
                client.lingers = not request.service and head.length != 0
                if not request.service:
                    self._routes.check_host(request.host)
            request.read_fields(client.origin, tunnel)
            if self._authentication is None:
                caller, access = ANYBODY, None
            else:
                connect = tunnel.head if tunnel else None
                caller = await authenticate(self._authentication, head, client.certificate, connect)
                access = self._authentication.access(caller, "gateway", str(Endpoint(*client.peer)))
            if route is not None:
                if access is not None:
                    asked = structs.replace(asked, caller=access.principal, may_call=partial(access.may, "call"))
                if isinstance(found := route.route(asked), ReadBody):
                    content = await self._read_body(client, request, access)
                    body = Body.of(content, stream)
                    found = route.route(structs.replace(asked, body=content))
                if not isinstance(found, Destination):
                    assert isinstance(found, GatewayResponse)
                    return await self._respond(client, scope, head, body is not None or not head.length, found)
                request.sent_to(found)
            if access is not None:
                client.permit = Permit(access, request, api.access)
            body = body or Body(client.reader, head.length, head.length == CHUNKED)
            needs = request.needs = balancer_needs(api.access.node, request.service)
            client.caller = caller.subject if needs and needs.queues_by_caller and client.permit else client.peer[0]
            self._check_share(client, request.service)
            self._busy[client] = request.service
            if request.is_connect:
                self._tunnels[client] = caller
            else:
                stream.on_end = scope.cancel  # a client that leaves cancels its request
            api.in_flight += 1
            try:
                await self._proxy.forward(client, request, body)
            finally:
                api.in_flight -= 1
                del self._busy[client]
                stream.on_end = None
                if request.is_connect:
                    del self._tunnels[client]
        except RefusalError as refusal:
            self._counts[_errors(refusal.code)] += 1
            if client.status:
                return False
            shown = refusal if client.permit is None else client.permit.redacted(refusal)
            rendered = None if route is None else route.render(shown.described())
            is_read = body is not None and body.is_complete
            return await self._respond(client, scope, head, is_read, rendered or shown.response(), shown)
        finally:
            if self._bodies.held:
                self._bodies.release(client)
            if tunnel is not None:
                self._proxy.release(client)
            if client.tunnel is None or not client.keeps_alive:
                client.permit = None
            if self._audit is not None and head is not None:
                self._note(self._audit, client, head, caller)
        self._idle[scope] = None
        return client.keeps_alive and body is not None and body.is_complete

    def _check_client(self, client: Client, head: Head) -> Sequence[tuple[str, str]]:
        """Raise `RefusalError` for plain text or a page that may not call. Return the fields for a preflight."""
        if client.origin.scheme == b"http" and (why := self._encryption.refusal(client.peer[0])):
            raise RefusalError("forbidden", why)
        if b"origin" not in head.noted and b"sec-fetch-site" not in head.noted:
            return ()
        method = head.method.decode()
        if why := self._sites.refusal(method, head.header):
            raise RefusalError("forbidden_origin", why)
        client.cors = "".join(f"{name}: {value}\r\n" for name, value in self._sites.cors(head.header)).encode()
        return self._sites.preflight(method, head.header)

    async def _read_body(self, client: Client, request: Routed, access: Access | None) -> bytes:
        """Read the body for a route. Meanwhile the connection counts as one that waits for a service."""
        client.caller = client.peer[0] if access is None else access.identity.subject
        self._check_share(client, UPLOADS)
        self._busy[client] = UPLOADS
        self._api.in_flight += 1
        try:
            content = await self._bodies.read(client, request.head, client.caller)
        finally:
            self._api.in_flight -= 1
            del self._busy[client]
        request.on_body_read(len(content))
        return content

    async def _respond(
        self,
        client: Client,
        scope: anyio.CancelScope,
        head: Head | None,
        is_read: bool,
        response: GatewayResponse,
        refusal: RefusalError | None = None,
    ) -> bool:
        """Send a route's response, or that for a `refusal`. Another request may follow only if this one `is_read`."""
        if refusal is None and response.status >= 400:
            self._counts[_errors(REFUSED)] += 1
        client.status, client.keeps_alive = response.status, client.keeps_alive and is_read
        further = client.connection_line(is_modern=head is None or head.is_modern) + client.cors
        has_body = head is None or head.method != b"HEAD"
        await client.stream.send(encoded(response, refusal, further, has_body=has_body), HEAD_S)
        self._idle[scope] = None
        return client.keeps_alive

    async def _read_head(self, client: Client, wait_s: float) -> bytes | None:
        """Return the next head, or None if the client sends no more. Raises `RefusalError`."""
        reader, searched, deadline = client.reader, 0, 0.0
        while True:
            if reader.buffer:
                reader.buffer = reader.buffer.lstrip(b"\r\n")  # RFC 9112, section 2.2
                if client.tunnel is not None and _OTHER_PROTOCOL.match(reader.buffer):
                    raise self._refuse_bytes(client.tunnel.service)
                if (data := reader.take_head(searched)) is not None:
                    return data
                searched, deadline = len(reader.buffer), deadline or time.monotonic() + HEAD_S
                wait_s = deadline - time.monotonic()
            try:
                if wait_s <= 0:
                    raise TimeoutError
                more = await client.stream.receive(wait_s)
            except TimeoutError:
                if reader.buffer:
                    raise RefusalError("client_timeout", f"expected a whole head within {HEAD_S:g} s") from None
                return None
            if not more:
                if reader.buffer:
                    raise RefusalError("malformed", "the connection ended in the middle of a head")
                return None
            reader.buffer += more

    def _refuse_bytes(self, service: str) -> RefusalError:
        """Log the refusal of another protocol in a tunnel, because its client will not show the response."""
        refusal = unread_protocol(service)
        if (now := time.monotonic()) >= self._log_at:
            self._log_at = now + LOG_S
            _log.warning("%s", refusal, extra={"event": "HttpFailed"})
        return refusal

    def _check_share(self, client: Client, service: str) -> None:
        """Raise `RefusalError` if too many connections wait for a service. A caller with few of them has a reserve."""
        free = self._connections_max - len(self._busy)
        if len(self._busy) < HELD_PER_FREE * free:
            return
        callers = [it.caller for it, wanted in self._busy.items() if wanted == service and not it.status]
        if len(callers) + callers.count(client.caller) >= 2 * HELD_PER_FREE * free:
            awaited = "their own body" if service == UPLOADS else repr(service)
            why = f"{len(callers)} of the gateway's {self._connections_max} connections wait for {awaited}"
            raise RefusalError("overloaded", f"{why}; retry later")

    def _note(self, audit: Audit, client: Client, head: Head, caller: Identity | None) -> None:
        """Audit a request. Its path begins with the host, and has no query and no password."""
        path = head.target.partition(b"?")[0]
        path = _USERINFO.sub(rb"\1", path)
        if client.tunnel is not None and head is not client.tunnel.head:
            path = b"%b://%b/%b" % (client.origin.scheme, client.tunnel.target, path.removeprefix(b"/"))
        elif path.startswith(b"/"):
            path = b"%b://%b%b" % (client.origin.scheme, head.noted.get(b"host", [b""])[0], path)
        scope = {"method": head.method.decode(), "path": path.decode("latin-1"), "client": client.peer}
        audit.note({**scope, "user": caller} if caller is not None else scope, client.status or CLIENT_CLOSED)

    async def _linger(self, client: Client) -> None:
        await client.stream.send_eof()
        deadline = time.monotonic() + (LINGER_S_MAX if client.lingers else LINGER_S)
        while (left_s := deadline - time.monotonic()) > 0 and await client.stream.receive(min(left_s, LINGER_S)):
            pass
