"""The bounds that both HTTP servers keep."""

import socket

from mpreg_core.sockets import connections_max

HEADER_BYTES_MAX = 16 * 1024
KEEP_ALIVE_S = 30
HEAD_S = 10
"""A connection on which a request has begun, and whose head has not come by then, is closed. So is a silent new one."""

UNREAD_S = 30
"""If a client takes in nothing for so long, its connection ends (RFC 5482)."""

STOP_S = 0.8
"""When a server that stops cuts off whoever still hangs."""

CONNECTIONS_MAX = 4096
"""Connections of a port. Fewer if the process may open few files."""

HEALTH_PATHS = frozenset(("/health", "/livez", "/readyz"))
"""Health checks. They wait for nothing, and run before other requests that arrived with them."""


def requests_max() -> int:
    """How many requests may run at once, event streams among them. The other connections are for health checks."""
    return connections_max(CONNECTIONS_MAX) // 2


def end_if_unread(sock: socket.socket) -> None:
    """Have the system end a connection whose client reads nothing for `UNREAD_S`."""
    if hasattr(socket, "TCP_USER_TIMEOUT"):
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, UNREAD_S * 1000)
