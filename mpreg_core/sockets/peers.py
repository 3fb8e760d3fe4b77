"""Connections between nodes: dial or accept, run the TLS handshake, and identify the peer by its certificate."""

import socket
from collections.abc import Mapping
from ssl import SSLObject, SSLSocket

import anyio

from mpreg_core.api.identity import Identity
from mpreg_core.contracts.transport import Tls
from mpreg_core.errors import ForbiddenError
from mpreg_core.ids import Plane
from mpreg_core.names import Endpoint, is_loopback
from mpreg_core.sockets.dialer import dial
from mpreg_core.sockets.secure import secure

HANDSHAKE = b"\x16"
"""The first byte of a TLS handshake (RFC 8446, 5.1). A plain frame begins with its length, and none is that long."""


async def to_node(to: Endpoint, tls: Tls | None) -> tuple[socket.socket, Identity | None]:
    """Connect to a node: the connection, and the owner of the certificate that the other end showed.

    Raises `OSError`, `ValueError` for a bad endpoint, and `ForbiddenError` if the other end is no node.
    """
    connected = await dial(to)
    if tls is None:
        return connected, None
    try:
        return await _secured(connected, tls, None)
    except OSError, ForbiddenError:
        if not tls.optional:
            raise
    return await dial(to), None


async def from_peer(accepted: socket.socket, tls: Tls, plane: Plane) -> tuple[socket.socket, Identity | None]:
    """Secure an accepted connection, and identify its peer: a node, or on the routing plane also a client.

    Takes the socket over. Raises `OSError`, and `ForbiddenError` if the peer may not connect.
    """
    try:
        takes_client = plane == "routing" and (tls.plain_clients or is_loopback(accepted.getpeername()[0]))
        if (tls.optional or takes_client) and not await begins_handshake(accepted):
            return accepted, None
    except BaseException:
        accepted.close()
        raise
    return await _secured(accepted, tls, plane)


async def begins_handshake(accepted: socket.socket) -> bool:
    """Wait for the first byte of a connection, and return True if it is that of TLS. It stays unread."""
    await anyio.wait_readable(accepted)
    return accepted.recv(1, socket.MSG_PEEK) == HANDSHAKE


def certificate_of(secured: SSLSocket | SSLObject) -> Mapping[str, object] | None:
    """The certificate that the other end showed, for `Tls.identify`; None if it showed none.

    It is what `getpeercert` gives, and `authority`: the certificate, as DER, of the CA that verified it.
    `chain` has all certificates from the other end's up to that one, as DER.
    """
    certificate = secured.getpeercert()
    if not certificate:
        return None
    chain = tuple(secured.get_verified_chain())
    return {**certificate, "authority": chain[-1] if chain else b"", "chain": chain}


async def _secured(connected: socket.socket, tls: Tls, came_on: Plane | None) -> tuple[socket.socket, Identity | None]:
    context = tls.outgoing() if came_on is None else tls.incoming(came_on)
    secured = await secure(connected, context, server_side=came_on is not None)
    try:
        identity = tls.identify(certificate_of(secured))
        if came_on != "routing" and (identity is None or not identity.is_node):  # that plane has clients, too
            who = identity.subject[:100] if identity is not None else "nobody"
            raise ForbiddenError(f"expected the certificate of a node, got that of {who}")
    except OSError, ForbiddenError:
        secured.close()
        raise
    return secured, identity
