"""Sockets: binding a plane's pair, tuning a connection, and what errors of the network say of a peer."""

import errno
import socket
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import cast

from mpreg_core import Endpoint, Plane, TransportError
from mpreg_core.sockets import (
    SockAddr,
    bound_retransmission,
    endpoint_of,
    keep_alive,
    not_inherited,
    reason_of,
    resolve,
)
from mpreg_transport_tcp.options import TcpOptions

BACKLOG = 1024
DATAGRAM_BUFFER_BYTES = 1024 * 1024  # asked for; the kernel gives at most its own bound (net.core.rmem_max)
BIND_TRIES_MAX = 16  # to find a port that is free for streams and datagrams alike
KEEPALIVE_S_MAX = 120

CONNECTIONS_MAX = 6144  # in each direction; three quarters of them must hold more than `CLIENTS_MAX`

# Linux: errors of earlier datagrams queue at the socket (ip(7), IP_RECVERR); the socket module has no names for these.
IP_RECVERR = 11
IPV6_RECVERR = 25


BIND_ADVICE = {
    errno.EADDRINUSE: "something else listens there: stop it, or set another network.{plane}_port",
    errno.EACCES: "this user may not bind it: set a network.{plane}_port of 1024 or above",
    errno.EADDRNOTAVAIL: "no interface of this machine has the address: set network.listen_host to one that it has",
}


@dataclass(frozen=True, slots=True)
class PlanePort:
    """The two sockets of a plane, bound to one address and port, non-blocking."""

    stream: socket.socket
    datagram: socket.socket
    endpoint: Endpoint

    def close(self) -> None:
        """Close both. Idempotent."""
        self.stream.close()
        self.datagram.close()


async def bind_all(listen: Mapping[Plane, Endpoint], *, dual_stack: bool = False) -> dict[Plane, PlanePort]:
    """Bind every plane. Raises `TransportError` naming the plane and endpoint that failed; the others are closed.

    With `dual_stack`, `0.0.0.0` takes IPv6, too.
    """
    ports: dict[Plane, PlanePort] = {}
    try:
        for plane, endpoint in listen.items():
            try:
                if not 0 <= endpoint.port < 65_536:  # getaddrinfo would wrap it modulo 65,536
                    raise ValueError(f"expected a port of 0 to 65535, got {endpoint.port}")
                if dual_stack and endpoint.host == "0.0.0.0":
                    port = bind_pair(socket.AF_INET6, ("::", endpoint.port))
                    ports[plane] = replace(port, endpoint=Endpoint(endpoint.host, port.endpoint.port))
                else:
                    ports[plane] = bind_pair(*(await resolve(endpoint, socket.AF_UNSPEC, socket.SOCK_STREAM))[0])
            except (OSError, ValueError) as error:
                raise bind_error(plane, endpoint, error) from error
    except BaseException:
        for port in ports.values():
            port.close()
        raise
    return ports


def bind_error(plane: Plane, endpoint: Endpoint, error: Exception) -> TransportError:
    """Return the error, with advice, for a plane that cannot listen."""
    advice = "set network.listen_host to a name or address of this machine"
    if isinstance(error, OSError) and error.errno in BIND_ADVICE:
        advice = BIND_ADVICE[error.errno].format(plane=plane)
    return TransportError(f"cannot listen for the {plane} plane: {reason_of(error)}; {advice}", where=str(endpoint))


def bind_pair(family: int, address: SockAddr) -> PlanePort:
    """A stream listener and a datagram socket on one port; for port 0 one that is free for both. Raises `OSError`."""
    tries = 1 if address[1] else BIND_TRIES_MAX
    while True:
        tries -= 1
        stream = bound_socket(family, socket.SOCK_STREAM, address)
        try:
            name = stream.getsockname()
            datagram = bound_socket(family, socket.SOCK_DGRAM, cast(SockAddr, (address[0], name[1], *address[2:])))
        except OSError as error:
            stream.close()
            if error.errno != errno.EADDRINUSE or not tries:
                raise
            continue
        try:
            stream.listen(BACKLOG)
        except OSError:  # two sockets may be bound with SO_REUSEADDR, but only one may listen
            stream.close()
            datagram.close()
            raise
        return PlanePort(stream, datagram, endpoint_of(name))


def bound_socket(family: int, kind: int, address: SockAddr) -> socket.socket:
    """A non-blocking bound socket. `::` takes IPv4 too, as its users expect. Raises `OSError`."""
    made = not_inherited(socket.socket(family, kind))
    try:
        made.setblocking(False)
        if family == socket.AF_INET6:
            made.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, address[0] != "::")
        if kind == socket.SOCK_STREAM:
            # Bind although connections of an earlier run are in TIME_WAIT. For datagrams it would share the port.
            made.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        else:
            made.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, DATAGRAM_BUFFER_BYTES)
            if hasattr(socket, "MSG_ERRQUEUE"):
                made.setsockopt(socket.IPPROTO_IP, IP_RECVERR, 1)
                if family == socket.AF_INET6:
                    made.setsockopt(socket.IPPROTO_IPV6, IPV6_RECVERR, 1)
        made.bind(address)
    except BaseException:
        made.close()
        raise
    return made


def tune(connected: socket.socket, options: TcpOptions, accepted_on: Plane | None = None) -> None:
    """Set a connection's options. Raises `OSError` when it is broken already.

    The dialer's keepalives and their acks keep a firewall open, so the accepting end sends few. The routing plane is
    the exception: a hub must notice that a client's session is lost.
    """
    connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, options.tcp_nodelay)
    connected.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, options.tcp_keepalive)
    if options.tcp_keepalive:
        is_watched = accepted_on in (None, "routing")
        every_s = min(max(1, int(options.connection_timeout / 3)), KEEPALIVE_S_MAX)
        keep_alive(connected, every_s if is_watched else KEEPALIVE_S_MAX, options.connection_timeout)
    bound_retransmission(connected, options.connection_timeout)


def is_unassigned(local: SockAddr) -> bool:
    """True if no interface has this address any more. The kernel keeps its connections open, and they carry nothing."""
    try:
        with socket.socket(socket.AF_INET6 if ":" in local[0] else socket.AF_INET, socket.SOCK_DGRAM) as probe:
            probe.bind(local)
    except OSError as error:
        return error.errno == errno.EADDRNOTAVAIL
    return False


def has_ended(readable: socket.socket) -> bool:
    """True if the other side ended a connection, and there is nothing left to read."""
    try:
        return not readable.recv(1, socket.MSG_PEEK)
    except BlockingIOError:
        return False
    except OSError:
        return True
