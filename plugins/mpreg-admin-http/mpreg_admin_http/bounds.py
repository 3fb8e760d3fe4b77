"""Limits and timeouts of the HTTP servers."""

import socket

from mpreg_core.limits import UNREAD_S_MAX
from mpreg_core.sockets import connections_max

HEADER_BYTES_MAX = 16 * 1024
"""Size of a request line with its headers."""
KEEP_ALIVE_S = 30
"""An idle connection is closed this long after its last response."""
HEAD_S = 10
"""Time limit for the head of a request, from its first byte or from the start of the connection (Slowloris)."""

UNREAD_S = 2 * UNREAD_S_MAX
"""A connection is closed if its client reads nothing for this long (TCP user timeout, RFC 5482).

A subscriber may pause for `UNREAD_S_MAX`, and then gets an error that it must have time to read.
"""

STOP_S = 0.8
"""Time after which a stopping server aborts the remaining connections."""

CONNECTIONS_MAX = 4096
"""Connections of a port. Fewer if the process may open few files."""

HEALTH_PATHS = frozenset(("/health", "/livez", "/readyz"))
"""Health checks. They wait for nothing, and run before other requests that arrived with them."""

STOP_PATHS = frozenset(("/admin/drain", "/admin/shutdown"))
"""Without authentication these carry no secret, so a script may call them without TLS."""


def requests_max() -> int:
    """Return the limit of concurrent requests, event streams included. The other connections are for health checks."""
    return connections_max(CONNECTIONS_MAX) // 2


def end_if_unread(sock: socket.socket) -> None:
    """Have the system end a connection whose client reads nothing for `UNREAD_S`."""
    if hasattr(socket, "TCP_USER_TIMEOUT"):
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, UNREAD_S * 1000)
