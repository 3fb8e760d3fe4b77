"""The transport `tcp`: for each plane a TCP listener and a UDP socket on one port, and connections that are reused."""

import random
import socket
from collections import defaultdict
from collections.abc import Mapping, Sequence
from functools import partial

import anyio
from anyio.abc import TaskGroup, TaskStatus

from mpreg_core import (
    FRAME_BYTES_MAX,
    Endpoint,
    FlowSink,
    ForbiddenError,
    FrameSink,
    Identity,
    PayloadTooLargeError,
    Plane,
    Tls,
    TransportError,
)
from mpreg_core.sockets import (
    Multiplexer,
    SockAddr,
    certificate_trouble,
    connections_max,
    endpoint_of,
    from_peer,
    reason_of,
    to_node,
)
from mpreg_transport_tcp.acceptor import Acceptor
from mpreg_transport_tcp.admission import Admission
from mpreg_transport_tcp.connection import Connection
from mpreg_transport_tcp.datagrams import DatagramPort
from mpreg_transport_tcp.handshakes import Handshakes, InboundConnection
from mpreg_transport_tcp.machine import ConnectionTimeouts, ReconnectDelays
from mpreg_transport_tcp.multiplexing import Multiplexing
from mpreg_transport_tcp.options import TcpOptions
from mpreg_transport_tcp.reports import Reports
from mpreg_transport_tcp.sockets import CONNECTIONS_MAX, PlanePort, bind_all, has_ended, is_unassigned, tune
from mpreg_transport_tcp.watchdog import LOOK_S, Watchdog

FLUSH_S = 0.5
IDLE_OUTBOUND_S = 300.0
IDLE_UNPOOLED_S = 3.0  # a connection for each batch would spend all CPU time on TLS handshakes
IDLE_INBOUND_S = 600.0  # longer, so that the dialing side closes an idle connection first
CHECK_PERIOD_S_MAX = 5.0
CHECKS_PER_TURN = 256  # connections whose timeouts are checked before frames get a turn
SAME_SOURCE = "same_source"
"""Why a connection is refused if another one has the same remote end. They came to two addresses of this machine, and
an answer could go to the wrong one.
"""


class TcpTransport:
    """Implements `mpreg_core.Transport` over TCP and UDP, IPv4 and IPv6, on any anyio backend.

    A connection serves both directions: `send` to an endpoint reuses the connection opened to it, or the inbound one
    whose remote end it is. One task reads each connection; one looks after all of them.
    """

    def __init__(self, options: TcpOptions, tls: Tls | None = None, *, dual_stack: bool = False) -> None:
        self._dual_stack = dual_stack
        self._options = options
        self._tls = tls
        self._backoff = ReconnectDelays(random.Random())
        self._counts: defaultdict[str, int] = defaultdict(int)
        self._slots = connections_max(CONNECTIONS_MAX)
        self._admission: Admission[InboundConnection] = Admission(self._slots, options.max_connections_per_node)
        self._handshakes: Handshakes  # there while it serves
        self._watchdog: Watchdog  # likewise
        self._connections: dict[Connection, None] = {}  # in the order in which they came
        self._outbound: dict[tuple[Plane, Endpoint], Connection] = {}  # as the caller of `send` named the endpoint
        self._by_remote: dict[tuple[Plane, Endpoint], Connection] = {}
        """By the remote end as the socket names it. A machine may use one port of its own for connections to several of
        this node's."""
        self._datagrams: dict[Plane, DatagramPort] = {}
        self._acceptors: list[Acceptor] = []
        self._reports: Reports | None = None  # there while it serves
        self._multiplexing: Multiplexing[Connection] | None = None  # likewise, if the sink knows flows
        self._group: TaskGroup | None = None
        self._closed = False
        self._quiet: anyio.Event | None = None  # set by the last connection to end while closing
        self._stopped: anyio.Event | None = None

    async def serve(
        self,
        listen: Mapping[Plane, Endpoint],
        sink: FrameSink,
        *,
        task_status: TaskStatus[Mapping[Plane, Endpoint]] = anyio.TASK_STATUS_IGNORED,
    ) -> None:
        """See `mpreg_core.Transport`. `listen` may be empty: a client is answered on the connections that it opens."""
        if self._closed or self._group is not None:
            raise TransportError(f"expected a new transport, got one that {'is closed' if self._closed else 'serves'}")
        ports = await bind_all(listen, dual_stack=self._dual_stack)
        self._stopped = anyio.Event()
        try:
            async with anyio.create_task_group() as group:
                self._group = group
                self._reports = Reports(sink, self._counts)
                if isinstance(sink, FlowSink):
                    self._multiplexing = Multiplexing(sink, self._tls, self._slots // 4)
                self._handshakes = Handshakes()
                self._watchdog = Watchdog(self._connections, group)
                for plane, port in ports.items():
                    self._open(plane, port, group, self._reports)
                group.start_soon(self._check_connections)
                group.start_soon(self._watch_connections)
                task_status.started({plane: port.endpoint for plane, port in ports.items()})
        finally:
            self._group = self._reports = self._multiplexing = None
            self._datagrams.clear()
            self._acceptors.clear()
            for port in ports.values():
                port.close()
            self._stopped.set()

    def _open(self, plane: Plane, port: PlanePort, group: TaskGroup, reports: Reports) -> None:
        self._acceptors.append(Acceptor(port.stream, partial(self._enter, plane, reports), self._counts))
        group.start_soon(self._acceptors[-1].run)

        def resolve(datagrams: DatagramPort, to: Endpoint) -> None:
            group.start_soon(datagrams.resolve, to, self._options.connection_timeout)

        self._datagrams[plane] = DatagramPort(plane, port.datagram, reports, resolve)
        group.start_soon(self._datagrams[plane].receive)

    def cast(self, to: Endpoint, plane: Plane, frame: bytes) -> None:
        """See `mpreg_core.Transport`. A host name is resolved first, while a few frames wait for it."""
        port = self._datagrams.get(plane)
        if port is None:
            self._counts["dropped_out_not_listening"] += 1
        else:
            port.cast(to, frame)

    async def send(self, to: Endpoint, plane: Plane, frames: Sequence[bytes]) -> None:
        """See `mpreg_core.Transport`. Raises `PayloadTooLargeError` for a frame over `limits.FRAME_BYTES_MAX`."""
        reports = self._serving(to)
        if not frames:
            return
        smallest, largest = min(map(len, frames)), max(map(len, frames))
        if not smallest or largest > FRAME_BYTES_MAX:
            sizes = f"{smallest} to {largest}"
            raise PayloadTooLargeError(f"expected frames of 1 to {FRAME_BYTES_MAX} bytes, got {sizes}", where=str(to))
        connection = self._outbound.get((plane, to)) or self._by_remote.get((plane, to))
        if connection is not None and connection.verdict is not None:
            await connection.verdict.wait()
            return await self.send(to, plane, frames)
        if connection is None or not connection.open:
            connection = await self._connect(to, plane, reports)
        await connection.write(frames)

    def send_now(self, to: Endpoint, plane: Plane, frames: Sequence[bytes]) -> bool:
        """See `mpreg_core.Transport`."""
        connection = self._outbound.get((plane, to)) or self._by_remote.get((plane, to))
        return connection is not None and self._group is not None and connection.write_now(frames)

    def _serving(self, to: Endpoint) -> Reports:
        if self._closed or self._reports is None:
            state = "is closed" if self._closed else "does not serve yet: start serve() before send()"
            raise TransportError(f"the transport {state}", where=str(to), definite=True)
        return self._reports

    async def _connect(self, to: Endpoint, plane: Plane, reports: Reports) -> Connection:
        wait_s = self._backoff.wait_s(to, anyio.current_time())
        if wait_s > 0:
            message = f"the last attempt failed; the next is due in {wait_s:.2f} s"
            raise TransportError(message, where=str(to), definite=True)
        try:
            with anyio.fail_after(self._options.connection_timeout):
                connected, identity = await to_node(to, self._tls)
        except (OSError, ValueError, ForbiddenError) as error:
            self._backoff.failed(to, anyio.current_time())
            reports.failed(plane, to, error)
            raise TransportError(f"cannot connect: {reason_of(error)}", where=str(to), definite=True) from error
        self._backoff.succeeded(to)
        outbound = [connection for connection in self._connections if connection.to is not None]
        if len(outbound) >= self._slots:
            # Evict the least recently used connection.
            evicted = min(outbound, key=lambda connection: (connection.writing, connection.active_at))
            evicted.end()
            self._forget(evicted)  # now, or a dial that ends before its reader does would pick it again
        try:
            self._serving(to)
            return self._adopt(connected, plane, endpoint_of(connected.getpeername()), to, reports, identity)
        except (OSError, TransportError) as error:  # it broke, or this was closed, meanwhile
            connected.close()
            raise TransportError(f"the connection broke: {reason_of(error)}", where=str(to)) from error

    async def _handshake(
        self, tls: Tls, plane: Plane, reports: Reports, accepted: socket.socket, incoming: InboundConnection
    ) -> None:
        """Run the TLS handshake of an inbound connection, and adopt it if its peer is admitted."""
        connected, remote, identity = accepted, incoming.remote, None
        try:
            with incoming.scope, anyio.fail_after(self._options.connection_timeout):
                await anyio.wait_readable(accepted)  # until then it needs no place
                if has_ended(accepted):  # somebody only looked whether the port is open
                    self._reject(plane, reports, connected, incoming)
                    return
                async with self._handshakes.slot_for(incoming):
                    connected, identity = await from_peer(accepted, tls, plane)
            if incoming.scope.cancelled_caught:
                raise ConnectionAbortedError("it was evicted for a new connection")
            is_node = plane != "routing" or (identity is not None and identity.is_node)
            is_duplicate = (plane, remote) in self._by_remote
            if is_duplicate or not (is_node or self._admission.admit_client(incoming)):
                reason = SAME_SOURCE if is_duplicate else "too_many_connections"
                self._reject(plane, reports, connected, incoming, reason)
                return
            incoming.connection = self._adopt(connected, plane, remote, None, reports, identity, incoming)
        except (OSError, ForbiddenError) as error:
            trouble = certificate_trouble(error)
            self._reject(plane, reports, connected, incoming, "certificate" if trouble else "tls", trouble)
        except BaseException:
            connected.close()
            raise

    def _reject(
        self,
        plane: Plane,
        reports: Reports,
        connected: socket.socket,
        incoming: InboundConnection,
        reason: str = "",
        detail: str = "",
    ) -> None:
        """Close a connection. Without a `reason`, nothing came on it."""
        connected.close()
        self._admission.leave(incoming)
        if reason != SAME_SOURCE:  # the other one is still there
            reports.closed(incoming.remote, plane)
        if reason:
            reports.dropped(plane, reason, incoming.remote, detail=detail)

    def _adopt(
        self,
        connected: socket.socket,
        plane: Plane,
        remote: Endpoint,
        to: Endpoint | None,
        reports: Reports,
        identity: Identity | None = None,
        incoming: InboundConnection | None = None,
    ) -> Connection:
        assert self._group is not None
        inbound, timeout_s = to is None, self._options.connection_timeout
        idle_s = IDLE_INBOUND_S if inbound else IDLE_OUTBOUND_S
        watch = ConnectionTimeouts(anyio.current_time(), timeout_s=timeout_s, idle_s=idle_s, inbound=inbound)
        tune(connected, self._options, plane if inbound else None)
        connection = Connection(
            connected,
            plane,
            remote,
            to,
            watch,
            reports,
            identity,
            self._watchdog.in_use,
            self._group,
            self._multiplexing if plane == "routing" else None,
            lambda: None if incoming is None else self._admission.leave(incoming),
        )
        self._connections[connection] = None
        self._by_remote[plane, remote] = connection
        if to is not None:
            self._outbound[plane, to] = connection
        elif plane != "routing":  # clients connect only there
            self._backoff.heard_from(remote.host)
        self._counts["connections_in" if inbound else "connections_out"] += 1
        self._group.start_soon(self._read, connection, incoming)
        return connection

    async def _read(self, connection: Connection, incoming: InboundConnection | None) -> None:
        try:
            await connection.read()
        finally:
            self._forget(connection)
            if incoming is not None:
                self._admission.leave(incoming)
                connection.report_closed()
            if self._quiet is not None and not self._connections:
                self._quiet.set()

    def _forget(self, connection: Connection) -> None:
        self._connections.pop(connection, None)
        if self._by_remote.get((connection.plane, connection.remote)) is connection:
            del self._by_remote[connection.plane, connection.remote]
        if connection.to is not None and self._outbound.get((connection.plane, connection.to)) is connection:
            del self._outbound[connection.plane, connection.to]

    def _enter(self, plane: Plane, reports: Reports, accepted: socket.socket, address: SockAddr) -> None:
        incoming = InboundConnection(endpoint_of(address))
        self._watchdog.on_accepted(incoming.remote.host)
        victim = self._admission.enter(incoming.host, incoming)
        if victim is not None:
            reports.dropped(plane, "too_many_connections", victim.remote)
            victim.end()
        if victim is incoming:
            accepted.close()
        elif (plane, incoming.remote) in self._by_remote:
            self._reject(plane, reports, accepted, incoming, SAME_SOURCE)
        elif self._tls is None:
            incoming.connection = self._adopt(accepted, plane, incoming.remote, None, reports, None, incoming)
        elif self._group is not None:
            self._group.start_soon(self._handshake, self._tls, plane, reports, accepted, incoming)

    async def _watch_connections(self) -> None:
        while True:
            await anyio.sleep(LOOK_S)
            now = anyio.current_time()
            self._watchdog.look(now)
            for connection in () if self._options.connection_pooling else list(self._outbound.values()):
                connection.look(now)
                if connection.is_idle(now, IDLE_UNPOOLED_S):
                    await connection.finish()

    async def _check_connections(self) -> None:
        period = min(self._options.connection_timeout / 4, CHECK_PERIOD_S_MAX)
        context = self._tls.outgoing() if self._tls is not None else None
        while True:
            await anyio.sleep(period)
            if self._tls is not None and context is not self._tls.outgoing():
                context = self._tls.outgoing()
                for connection in list(self._connections):
                    connection.identify_again(self._tls)
            self._close_lost_addresses()
            now = anyio.current_time()
            for number, connection in enumerate(list(self._connections), 1):
                if connection in self._connections:
                    connection.look(now)
                if not number % CHECKS_PER_TURN:
                    await anyio.lowlevel.checkpoint()
                    now = anyio.current_time()

    def _close_lost_addresses(self) -> None:
        """The next frame then opens a connection from the machine's new address.

        Inbound connections are left to their time-outs: a client would not learn that its session has ended.
        """
        lost = set(filter(is_unassigned, {connection.local for connection in self._outbound.values()}))
        for connection in [each for each in self._outbound.values() if each.local in lost]:
            connection.end()

    def change(self, options: TcpOptions) -> None:
        """See `mpreg_core.Transport`."""
        self._options = options
        self._admission.share = options.max_connections_per_node
        for connection in self._connections:
            connection.tune(options)

    async def close(self) -> None:
        """See `mpreg_core.Transport`. Peers have half a second to take in what was sent."""
        self._closed = True
        if self._group is None or self._stopped is None:
            return
        group, stopped = self._group, self._stopped
        try:
            for acceptor in self._acceptors:
                acceptor.stop()
            with anyio.move_on_after(FLUSH_S):
                self._quiet = anyio.Event()
                # Those that wait for a slow peer come last, so that they hold up nobody.
                for connection in sorted(self._connections, key=lambda connection: connection.writing):
                    await connection.finish()
                if self._connections:
                    await self._quiet.wait()
        finally:
            group.cancel_scope.cancel()
        await stopped.wait()

    async def settle_flows(self) -> None:
        """See `mpreg_core.FlowSink`."""
        async with anyio.create_task_group() as tasks:
            for multiplexer in self._queueing():
                tasks.start_soon(multiplexer.settle)

    def _queueing(self) -> list[Multiplexer]:
        connections = () if self._multiplexing is None else self._multiplexing.queueing
        return [it.multiplexer for it in connections if it.multiplexer is not None]

    def stats(self) -> Mapping[str, int]:
        """See `mpreg_core.Transport`. Names that end in `_open` or `_bytes` are gauges; the rest are counters."""
        half = self._reports.partial_frames.bytes if self._reports is not None else 0
        stats = {**self._counts, "connections_open": len(self._connections), "partial_bytes": half}
        if self._multiplexing is not None:
            schedulers = [it.scheduler for it in self._queueing()]
            stats["subflows_open"] = self._multiplexing.count_subflows()
            stats["waiting_bytes"] = sum(it.waiting_bytes + it.part_bytes for it in schedulers)
            stats["fullest_bytes"] = max((it.waiting_bytes for it in schedulers), default=0)
        return stats
