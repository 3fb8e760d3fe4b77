"""Transports: they carry frames between endpoints. Only this contract is async, because a transport owns sockets.

A transport knows endpoints and bytes. It knows no pools and no messages. It runs on asyncio and on trio, unless its
spec names its `backends`.
"""

from collections.abc import Hashable, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, Protocol, runtime_checkable

from mpreg_core.api.identity import Identity
from mpreg_core.contracts.failure_detector import Trouble
from mpreg_core.ids import Lane, Plane
from mpreg_core.names import Endpoint

if TYPE_CHECKING:
    from ssl import SSLContext

    from anyio.abc import TaskStatus


type Datagram = tuple[bytes, Any]
"""A received datagram, and its source as the transport knows it."""


class FrameSink(Protocol):
    """The node's callbacks for a transport. They are quick and never raise."""

    def on_frames(
        self,
        plane: Plane,
        source: Endpoint,
        frames: Sequence[bytes],
        lane: Lane = "stream",
        identity: Identity | None = None,
    ) -> None:
        """Frames arrived at a plane's port. Each has at most `limits.FRAME_BYTES_MAX` bytes.

        `source` is the remote address. If you send to it, the frame goes back on the same connection, as long as that
        is open. The address of a datagram may be forged, so the node accepts no requests and no clients by datagram.

        `identity` is the owner of the certificate that the other end of the connection showed, whichever end opened it.
        A node with TLS drops what other nodes say without it, or under another id.
        """

    def screen(self, plane: Plane, datagrams: Sequence[Datagram]) -> Sequence[Datagram]:
        """Return the datagrams that may be authentic. Drop the others, and count them by `on_dropped`.

        During a flood, call this before `on_frames`: it is the cheapest way to reject forged datagrams.
        """

    def on_evidence(self, peer: Endpoint, evidence: Trouble) -> None:
        """A peer refuses, resets or cannot be reached. Call this at most once a second for each kind."""

    def on_closed(self, source: Endpoint, plane: Plane = "routing") -> None:
        """A connection has ended that a peer opened. `source` is the address of its frames.

        One remote address may have a connection to each plane.
        """

    def on_dropped(self, plane: Plane, reason: str, source: Endpoint, count: int, detail: str = "") -> None:
        """Incoming frames were dropped. `reason` is `oversized`, `truncated`, `too_many_connections` or the like.

        If a certificate ends a connection, whichever side opened it, `reason` is `certificate`, and `detail` says what
        is wrong about it.
        """

    def on_link(self, up: bool, reason: str = "") -> None:
        """Report that this node's own link is down, so that it reaches nobody, or that it is up again.

        Only a transport with a broker can know this. `reason` tells an operator what is wrong. While the link is down,
        the node suspects nobody for silence.
        """


class Flow(NamedTuple):
    """The place of a frame among the others for the same peer. Frames with equal `key` must keep their order.

    - `owner`: the flows of one owner share its part of the bandwidth.
    - `kind`: a `part` belongs to a stream or a body. A `request` is of no use once its sender has stopped, and a
      `message` should still arrive. A `barrier` is a message that follows all earlier frames but parts.
    - `call`: if set, the frame follows the earlier frames with the same `call`, and joins their flow for that.
    - `after`: the keys of other flows whose earlier frames it must not overtake. A part may overtake small ones.
    """

    key: Hashable = None
    owner: Hashable = None
    kind: Literal["message", "part", "request", "barrier"] = "message"
    call: Hashable = None
    after: tuple[Hashable, ...] = ()


@runtime_checkable
class FlowSink(Protocol):
    """Further callbacks of a node's `FrameSink`, for a transport that lets small frames overtake bulk.

    Such a transport queues the frames of the routing plane itself. Its `stats` has the bytes that wait as
    `waiting_bytes`, and those for the peer with the most as `fullest_bytes`. Before the node stops, it awaits the
    transport's `settle_flows()`, which gives queued messages a few seconds to arrive.
    """

    def flow_of(self, frame: bytes) -> Flow:
        """Return the flow of a frame that the node sends on the routing plane. This decodes it."""

    def on_unsent(self, to: Endpoint, frames: Sequence[bytes], why: str) -> None:
        """Frames were dropped before any of their bytes had left. `why` is empty if the queue was full."""


class Transport(Protocol):
    """Sends frames to other nodes, and receives theirs."""

    async def serve(
        self,
        listen: Mapping[Plane, Endpoint],
        sink: FrameSink,
        *,
        task_status: "TaskStatus[Mapping[Plane, Endpoint]]",
    ) -> None:
        """Listen on the endpoint of every plane until cancelled or closed. TCP and UDP use the same port number.

        Call `task_status.started` with the endpoints that are bound: port 0 means any free port. If an endpoint cannot
        be bound, close the others and raise a `TransportError` that names the plane and the endpoint.
        """

    def cast(self, to: Endpoint, plane: Plane, frame: bytes) -> None:
        """Send one frame as a datagram. Never wait, never raise: if the frame cannot go now, drop it and count it."""

    async def send(self, to: Endpoint, plane: Plane, frames: Sequence[bytes]) -> None:
        """Write a batch of frames to a peer, over the open connection or a new one.

        Wait if the peer is slow: the caller has a bounded queue. The caller makes one call at a time for each endpoint.
        Raise `TransportError` if the peer cannot be reached, and `PayloadTooLargeError` if a frame is over
        `limits.FRAME_BYTES_MAX`. After a failure, back off: raise immediately for a while, and do not try the peer
        again each time. If certainly no frame has left, the error has `definite=True`: then requests are rerouted.
        """

    def send_now(self, to: Endpoint, plane: Plane, frames: Sequence[bytes]) -> bool:
        """Write frames if that is possible without waiting, and return True. Never raises.

        If it needs a new connection or there is no room, take nothing and return False: the caller then uses `send`. A
        transport may leave this method out.
        """

    def change(self, options: Any) -> None:
        """Use other options from now on, on open connections, too. A transport may leave this method out.

        Then new options need a restart of the node.
        """

    async def close(self) -> None:
        """Stop accepting, send what waits for a moment, and close every connection. A second call does nothing."""

    def stats(self) -> Mapping[str, int]:
        """Counters: open connections, frames and bytes in and out, dropped frames by reason."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TransportContext:
    """A transport's context: the id of the `node`, and its `federation`.

    `tls` has the node's certificates. It is None if the node has none, or if the transport does not encrypt.
    `dual_stack`: no `network.listen_host` is configured, so `0.0.0.0` stands for the IPv6 addresses, too.
    """

    node: str = ""
    federation: str = ""
    tls: Tls | None = None
    dual_stack: bool = False


class Tls(Protocol):
    """A node's certificates, for transports that encrypt their streams with TLS 1.3. Both ends show a certificate.

    Ask for the context of each new connection anew: the certificates may have been renewed. A transport over sockets
    needs only `to_node` and `from_peer` of `mpreg_core.sockets`, which do all this.

    - `optional`: nodes may also connect without TLS, because not all of them have their keys or certificates yet.
    - `plain_clients`: clients on other machines may connect without TLS, on the routing plane. Those on loopback
      always may.
    """

    optional: bool
    plain_clients: bool

    def incoming(self, plane: Plane) -> "SSLContext":
        """Return the context for accepted connections. Each peer must show a certificate, except clients on the routing
        plane.
        """

    def outgoing(self) -> "SSLContext":
        """Return the context for connections to other nodes."""

    def identify(self, certificate: Mapping[str, object] | None) -> Identity | None:
        """Return the identity in a certificate, or None. `certificate` is what `mpreg_core.sockets.certificate_of`
        gives.

        Raises `ForbiddenError` if the certificate is of another federation, names several, or was revoked, and if the
        node does not trust its authority any more. If the contexts are new ones, ask again for the connections that
        are open.
        """
