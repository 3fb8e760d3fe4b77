"""Ingress: checks the sender and plane of each incoming frame, decodes it, and dispatches it to its handler."""

from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from msgspec import Struct, structs

from mpreg_client.wire.frames import ClientHello
from mpreg_core.api.identity import Identity
from mpreg_core.frames.codec import (
    DECODE_ERRORS,
    Envelope,
    FrameError,
    MessageDecoder,
    channel_decoder,
    channel_head,
    decode_frame,
)
from mpreg_core.ids import Lane, NodeId, Plane
from mpreg_core.limits import FRAME_BYTES_MAX
from mpreg_core.names import Endpoint
from mpreg_core.units import NS_PER_S
from mpreg_node.kernel.feature import Channel, OnFrame
from mpreg_node.kernel.frames import INTRODUCTIONS
from mpreg_node.kernel.pool_keys import DatagramVerifier
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.pools import Pools
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.strategy_runner import StrategyRunner

HEARD_NS = NS_PER_S
"""Minimum interval at which a detector is notified of traffic from one member."""

PROTOCOL_OF_OFFERS = 10
"""The protocol of a client of 0.5.0. Its hello names none, and only its offer to multiplex shows its release."""

HEAD_BYTES = len(channel_head(0))

_UNKNOWN = FrameError("unknown_channel", "another federation, pool, strategy or key")
"""Made once: it is raised for each datagram of a flood."""

Receiver = Callable[[Plane, Endpoint, bytes], None]


class ChannelHandlers(NamedTuple):
    """The handlers of the kernel and features on one channel, by message type, and the decoder of those types."""

    channel: Channel
    handlers: Mapping[type[Struct], OnFrame]
    decoder: MessageDecoder


class Ingress:
    """Frame dispatcher. Each entry point raises `FrameError` for a frame that is dropped."""

    def __init__(self, state: NodeState, pools: Pools, sealing: DatagramVerifier) -> None:
        self._state = state
        self._pools = pools
        self._sealing = sealing
        self._channels: dict[int, ChannelHandlers] = {}
        self._by_head: dict[bytes, Receiver] = {}
        self._datagrams: tuple[type[Struct], ...] = ()
        self._secured = state.settings.secured

    def add(
        self, frames: Mapping[Channel, Mapping[type[Struct], OnFrame]], datagrams: Sequence[type[Struct]] = ()
    ) -> None:
        """Register handlers by channel and message type. The types in `datagrams` may also come by datagram."""
        self._datagrams += tuple(datagrams)
        for channel, handlers in frames.items():
            known = self._channels.get(channel.number)
            every = handlers if known is None else {**known.handlers, **handlers}
            self._channels[channel.number] = ChannelHandlers(channel, every, MessageDecoder(tuple(every)))
            if channel.planes == ("routing",):
                self._by_head[channel_head(channel.number)] = self._one_pass_receiver(channel, every)

    def receiver(self, plane: Plane, lane: Lane, frames: Sequence[bytes]) -> Receiver:
        """Return the entry point for frames that came together. Most are on the channel of the first."""
        if lane == "datagram":
            return self.datagram
        if plane != "routing" or not frames:
            return self.streamed
        return self._by_head.get(frames[0][:HEAD_BYTES]) or self.streamed

    def _one_pass_receiver(self, channel: Channel, handlers: Mapping[type[Struct], OnFrame]) -> Receiver:
        """Return a `streamed` that decodes the envelope and the body of a channel's frames in one pass."""
        decode, head, for_clients = channel_decoder(tuple(handlers)), channel_head(channel.number), channel.for_clients
        after_head = head + b"\xff"  # a range test for the prefix is faster than `startswith`

        def receive(plane: Plane, endpoint: Endpoint, frame: bytes) -> None:
            if not head < frame < after_head or len(frame) > FRAME_BYTES_MAX:
                return self.streamed(plane, endpoint, frame)
            try:
                whole = decode(frame)
            except DECODE_ERRORS:
                return self.streamed(plane, endpoint, frame)
            if not for_clients and (self._secured or whole.source == self._state.id):
                self._check_node(whole.source)
            handlers[type(whole.body)](whole.source, endpoint, whole.body)
            return None

        return receive

    def streamed(self, plane: Plane, endpoint: Endpoint, frame: bytes) -> None:
        """Dispatch a frame that came on a connection."""
        envelope = decode_frame(frame)
        own = self._channels.get(envelope.channel)
        is_checked = self._secured and (own is None or not own.channel.for_clients)
        if is_checked:
            require_node(self._state.shown)
        if own is not None:
            check_plane(plane, own.channel.planes)
            if not own.channel.for_clients:  # a client whose name is this node's id is told so
                self._check_source(envelope.source)
            message = own.decoder.decode(envelope.body)
            if is_checked and not isinstance(message, INTRODUCTIONS):
                self._check_owner(envelope.source)
            if envelope.offer and isinstance(message, ClientHello) and not message.protocol:
                message = structs.replace(message, protocol=PROTOCOL_OF_OFFERS)
            own.handlers[type(message)](envelope.source, endpoint, message)
        elif (target := self._pools.channels.get(envelope.channel)) is not None:
            check_plane(plane, (target[1].plane,))
            self._check_source(envelope.source)
            if is_checked:
                self._check_owner(envelope.source)
            self._to_strategy(target, envelope, endpoint)
        else:
            raise _UNKNOWN.with_traceback(None)

    def datagram(self, plane: Plane, endpoint: Endpoint, frame: bytes) -> None:
        """Dispatch a datagram. Its source may be forged, so a strategy gets only those with the seal of its pool."""
        target = self._sealing.open(plane, frame)
        if target is None and self._sealing.is_one_of_many(self._state.now_ns, frame):
            raise _UNKNOWN.with_traceback(None)
        envelope = decode_frame(frame)
        self._check_source(envelope.source)
        if target is not None:
            self._to_strategy(target, envelope, endpoint)
            if target[0].table.get(envelope.source) is None:
                self._sealing.on_unknown(envelope.source, endpoint, plane)
            else:
                self._state.paths.heard[envelope.source, plane] = self._state.now_ns
        elif envelope.channel in self._pools.channels:
            self._pools.channels[envelope.channel][1].decoder.decode(envelope.body)  # no message: counted as such
            raise FrameError("not_sealed", "an unauthenticated datagram for a pool")
        elif (own := self._channels.get(envelope.channel)) is not None:
            may_come = any(kind in self._datagrams for kind in own.handlers)
            message = own.decoder.decode(envelope.body) if may_come else None
            if not isinstance(message, self._datagrams):
                raise FrameError("not_by_stream", "whose sender may be forged")
            own.handlers[type(message)](envelope.source, endpoint, message)
        else:
            self._sealing.on_unknown(envelope.source, endpoint, plane)
            raise _UNKNOWN.with_traceback(None)

    def _check_node(self, source: NodeId) -> None:
        if self._secured:
            require_node(self._state.shown)
        self._check_source(source)
        if self._secured:
            self._check_owner(source)

    def _check_owner(self, source: NodeId) -> None:
        """Check the certificate against the sender's id, and against the tier in its member record."""
        shown = self._state.shown
        known = self._state.member(source) if shown is not None and shown.tier else None
        self._state.check_owner(source, known if known is not None and known.status in ("alive", "suspect") else None)

    def _check_source(self, source: NodeId) -> None:
        if source == self._state.id:
            raise FrameError("own_id", "a frame that claims to come from this node")

    def _to_strategy(self, target: tuple[PoolStack, StrategyRunner], envelope: Envelope, endpoint: Endpoint) -> None:
        stack, hosted = target
        hosted.receive(envelope.source, envelope.body)
        if envelope.position:
            hosted.witness(envelope.source, envelope.position)
        entry, now_ns = stack.table.get(envelope.source), self._state.now_ns
        if entry is not None and now_ns - entry.heard_ns >= HEARD_NS:
            stack.table.mark_heard(now_ns, entry)
            stack.unverified.forget(envelope.source)
            stack.detector.call("on_evidence", envelope.source, "heard")
            if hosted.plane in ("gossip", "membership"):  # a reply goes back on this connection
                stack.on_heard(entry, endpoint)


def check_plane(plane: Plane, expected: tuple[Plane, ...]) -> None:
    """Raise `FrameError` if a stream's frame came on another plane than its channel, or its strategy, has."""
    if plane not in expected:
        raise FrameError("wrong_plane", f"expected on {' or '.join(expected)}, came on {plane}")


def require_node(shown: Identity | None) -> None:
    """Raise `FrameError` unless the certificate is that of a node."""
    if shown is None or not shown.is_node:
        who = f"{shown.subject[:100]!r}" if shown is not None else "a peer without a certificate"
        raise FrameError("not_a_node", f"from {who}")
