"""The sockets of the DNS server: UDP and TCP on one port."""

import errno
import socket
import sys
from collections.abc import Callable, Mapping
from contextlib import ExitStack, suppress
from functools import lru_cache
from ipaddress import IPv6Address, ip_address, ip_network
from typing import Any, get_args

import anyio
from anyio.abc import SocketAttribute, SocketListener, SocketStream, TaskGroup, TaskStatus
from anyio.streams.buffered import BufferedByteReceiveStream

from mpreg_core import Endpoint, ServiceContext, TransportError
from mpreg_core.sockets import connections_max, not_inherited, reason_of
from mpreg_dns.options import DnsOptions
from mpreg_dns.remote_nodes import FETCHES_MAX, NotFetchedError, RemoteNodes
from mpreg_dns.responder import QUERY_BYTES_MAX, Outcome, Responder
from mpreg_node import CounterKey, listening

BATCH = 32
"""Datagrams that are answered before the node's other tasks run."""

CONNECTIONS_MAX = 256
"""At this limit, a new TCP connection evicts the one that has been idle longest."""

IDLE_S = 10.0
"""Time limit for a TCP client to send its next query and read the response (RFC 7766, 6.2.3)."""

ACCEPT_RETRY_S = 0.05
BIND_ATTEMPTS = 20
RECEIVE_BUFFER_BYTES = 1024 * 1024
ANCILLARY_BYTES = 64

type Ancillary = list[tuple[int, int, bytes]]


async def serve(
    context: ServiceContext, options: DnsOptions, port: int, task_status: TaskStatus[Mapping[str, Endpoint]]
) -> None:
    """Serve until cancelled. Raises `TransportError` if the port cannot be bound."""
    host = options.host or _loopback(context.http)
    async with listening(context.node, "dns") as listener:
        with ExitStack() as stack:
            udp, tcp = map(stack.enter_context, _bind(host, port))
            catalog = listener.catalog
            me = catalog.nodes.get(catalog.node_id)
            own_host = me.host if me is not None and ip_address(host).is_unspecified else host
            responder = Responder(catalog, RemoteNodes(catalog), options, own_host)
            catalog.observers.append(responder.on_change)
            stack.callback(catalog.observers.remove, responder.on_change)
            server = Server(responder, _access_list(options))
            listener.endpoint, listener.counters = Endpoint(host, udp.getsockname()[1]), server.counters
            async with await SocketListener.from_socket(tcp) as accepting, anyio.create_task_group() as tasks:
                tasks.start_soon(server.serve_udp, udp, tasks)
                task_status.started({"dns": listener.endpoint})
                await server.serve_tcp(accepting)


class Server:
    """Moves queries and responses between the sockets and the responder."""

    def __init__(self, responder: Responder, is_allowed: Callable[[str], bool]) -> None:
        self._responder = responder
        self._is_allowed = is_allowed
        self._connections: dict[anyio.CancelScope, None] = {}  # the longest idle one first
        self._dropped = {"evicted": 0, "send_failed": 0}
        self._fetches = 0  # of queries by UDP; `CONNECTIONS_MAX` bounds those by TCP

    def counters(self) -> dict[CounterKey, float]:
        """Return the metrics."""
        outcomes = self._responder.outcomes
        return {
            **{("mpreg_dns_queries_total", (("outcome", each),)): outcomes[each] for each in get_args(Outcome)},
            **{("mpreg_dns_dropped_total", (("reason", reason),)): count for reason, count in self._dropped.items()},
        }

    async def serve_udp(self, sock: socket.socket, tasks: TaskGroup) -> None:
        """Answer datagrams. The ancillary data makes a response come from the address to which its query went."""
        responder, is_allowed = self._responder, self._is_allowed
        while True:
            responder.check_age()
            for _ in range(BATCH):
                try:
                    query, ancillary, _, client = sock.recvmsg(QUERY_BYTES_MAX + 1, ANCILLARY_BYTES)
                except BlockingIOError:
                    await anyio.wait_readable(sock)
                    break
                try:
                    response = responder.respond(query) if is_allowed(client[0]) else responder.refuse(query)
                except NotFetchedError as missing:
                    if self._fetches < FETCHES_MAX:
                        self._fetches += 1
                        tasks.start_soon(self._answer_later, missing, query, sock, ancillary, client)
                        continue
                    response = responder.fail(query)
                self._send(response, sock, ancillary, client)
            else:
                await anyio.lowlevel.checkpoint()

    async def _answer_later(
        self, missing: NotFetchedError, query: bytes, sock: socket.socket, ancillary: Ancillary, client: Any
    ) -> None:
        try:
            self._send(await self._responder.respond_after(missing, query), sock, ancillary, client)
        finally:
            self._fetches -= 1

    def _send(self, response: bytes | None, sock: socket.socket, ancillary: Ancillary, client: Any) -> None:
        if response is not None:
            try:
                sock.sendmsg((response,), ancillary, 0, client)
            except OSError:  # the buffer is full, or there is no route; the client retries
                self._dropped["send_failed"] += 1

    async def serve_tcp(self, listener: SocketListener) -> None:
        """Accept connections, and serve each in a task."""
        limit = connections_max(CONNECTIONS_MAX)
        async with anyio.create_task_group() as tasks:
            while True:
                try:
                    stream = await listener.accept()
                except OSError as error:
                    if error.errno in (errno.EBADF, errno.EINVAL):  # the socket no longer listens
                        raise
                    await anyio.sleep(ACCEPT_RETRY_S)
                    continue
                if len(self._connections) >= limit:
                    oldest = next(iter(self._connections))
                    del self._connections[oldest]
                    oldest.cancel()
                    self._dropped["evicted"] += 1
                scope = anyio.CancelScope(deadline=anyio.current_time() + IDLE_S)
                self._connections[scope] = None
                tasks.start_soon(self._serve_connection, stream, scope)

    async def _serve_connection(self, stream: SocketStream, scope: anyio.CancelScope) -> None:
        """Each message has its length in two bytes before it (RFC 1035, 4.2.2)."""
        responder, buffered = self._responder, BufferedByteReceiveStream(stream)
        try:
            with (
                scope,
                suppress(OSError, anyio.IncompleteRead, anyio.BrokenResourceError, anyio.TypedAttributeLookupError),
            ):
                is_allowed = self._is_allowed(str(stream.extra(SocketAttribute.remote_address)[0]))
                while True:
                    query = await buffered.receive_exactly(int.from_bytes(await buffered.receive_exactly(2)))
                    responder.check_age()
                    try:
                        response = responder.respond(query, is_tcp=True) if is_allowed else responder.refuse(query)
                    except NotFetchedError as missing:
                        response = await responder.respond_after(missing, query, is_tcp=True)
                    if response is not None:
                        await stream.send(len(response).to_bytes(2) + response)
                    if response is None or not is_allowed or scope not in self._connections:
                        break
                    self._connections[scope] = self._connections.pop(scope)
                    scope.deadline = anyio.current_time() + IDLE_S
        finally:
            self._connections.pop(scope, None)
            await anyio.aclose_forcefully(stream)


def _loopback(api: Endpoint | None) -> str:
    """Return the address of the HTTP API if that is a loopback address, else 127.0.0.1."""
    with suppress(ValueError):
        if api is not None and ip_address(api.host).is_loopback:
            return api.host
    return "127.0.0.1"


def _access_list(options: DnsOptions) -> Callable[[str], bool]:
    networks = [ip_network(text) for text in options.allow]

    @lru_cache(maxsize=4096)
    def is_allowed(host: str) -> bool:
        address = ip_address(host.partition("%")[0])
        if isinstance(address, IPv6Address):
            address = address.ipv4_mapped or address
        return address.is_loopback or any(address in network for network in networks)

    return is_allowed


def _bind(host: str, port: int) -> tuple[socket.socket, socket.socket]:
    """Return a UDP and a TCP socket with one port. A free UDP port may be taken for TCP, so port 0 is tried again."""
    family, attempts = socket.AF_INET6 if ":" in host else socket.AF_INET, 0
    while True:
        try:
            with ExitStack() as stack:
                udp = stack.enter_context(not_inherited(socket.socket(family, socket.SOCK_DGRAM)))
                tcp = stack.enter_context(not_inherited(socket.socket(family, socket.SOCK_STREAM)))
                udp.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, RECEIVE_BUFFER_BYTES)
                tcp.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                if ip_address(host).is_unspecified and sys.platform == "linux":
                    if family == socket.AF_INET6:
                        udp.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1)
                    else:
                        udp.setsockopt(socket.IPPROTO_IP, socket.IP_PKTINFO, 1)
                udp.bind((host, port))
                tcp.bind((host, udp.getsockname()[1]))
                tcp.listen(CONNECTIONS_MAX)
                udp.setblocking(False)
                stack.pop_all()
                return udp, tcp
        except OSError as error:
            attempts += 1
            if port or attempts == BIND_ATTEMPTS:
                message = f"cannot listen on {Endpoint(host, port)}: {reason_of(error)}; set another host or port"
                raise TransportError(message, where="plugins.options.dns.port") from None
