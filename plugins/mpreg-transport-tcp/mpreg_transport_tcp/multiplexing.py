"""The state that the multiplexed connections of a transport share: their tokens, and the limits on their subflows."""

import secrets
import socket

from mpreg_core import Endpoint, FlowSink, Identity, Tls
from mpreg_core.sockets import TOKEN_BYTES, to_node
from mpreg_transport_tcp.admission import PartialFrames

HELD_TOTAL_BYTES_MAX = 64 * 1024 * 1024  # of all frames that wait for an earlier one, or for their last chunk


class Multiplexing[ConnectionT]:
    """`by_token` has the inbound connections that subflows may join. `queueing` has all that ever queued a frame.

    Subflows have their own `slots`, so they never cost a client or a node its connection.
    """

    def __init__(self, sink: FlowSink, tls: Tls | None, slots: int) -> None:
        self.sink = sink
        self.by_token: dict[bytes, ConnectionT] = {}
        self.queueing: set[ConnectionT] = set()
        self.held: PartialFrames[ConnectionT] = PartialFrames(HELD_TOTAL_BYTES_MAX)
        self._tls, self._slots = tls, slots
        self._subflows: list[socket.socket] = []

    def new_token(self, connection: ConnectionT) -> bytes:
        """Return the token by which subflows join a connection."""
        self.by_token[token := secrets.token_bytes(TOKEN_BYTES)] = connection
        return token

    def forget(self, connection: ConnectionT, token: bytes) -> None:
        """Note that a connection has ended."""
        if self.by_token.get(token) is connection:
            del self.by_token[token]
        self.queueing.discard(connection)
        self.held.hold(connection, "", 0)

    def count_subflows(self) -> int:
        """Return the number of open subflows."""
        self._subflows = [it for it in self._subflows if it.fileno() >= 0]
        return len(self._subflows)

    def admit(self, subflow: socket.socket, identity: Identity | None, expected: Identity | None) -> bool:
        """Count a subflow until its socket is closed. Return False if it has no slot, or leads to somebody else."""
        if self.count_subflows() >= self._slots or _owner(identity) != _owner(expected):
            return False
        self._subflows.append(subflow)
        return True

    async def dial(self, remote: Endpoint, expected: Identity | None) -> socket.socket:
        """Connect a subflow. Raises as `to_node`."""
        if self.count_subflows() < self._slots:
            connected, identity = await to_node(remote, self._tls)
            if self.admit(connected, identity, expected):
                return connected
            connected.close()
        raise ConnectionRefusedError(f"no slot is free for a subflow, or another node listens at {remote}")


def _owner(identity: Identity | None) -> tuple[str, bool] | None:
    """A renewed certificate has the same owner."""
    return None if identity is None else (identity.subject, identity.is_node)
