"""The way of a frame into a node: who may send it, on which plane, and which machine or part takes its message."""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from msgspec import Struct

from mpreg_core.api.identity import Identity
from mpreg_core.frames.codec import Envelope, FrameError, MessageDecoder, decode_frame
from mpreg_core.ids import NodeId, Plane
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
"""How often a detector is told that a member was heard, at most."""

_UNKNOWN = FrameError("unknown_channel", "another federation, pool, strategy or key")
"""Made once: it is raised for each datagram of a flood."""


class ChannelHandlers(NamedTuple):
    """What the node itself takes on a channel, and who takes it."""

    channel: Channel
    takes: Mapping[type[Struct], OnFrame]
    decoder: MessageDecoder


class Ingress:
    """Each way in raises `FrameError` for a frame that is dropped."""

    def __init__(self, state: NodeState, pools: Pools, sealing: DatagramVerifier) -> None:
        self._state = state
        self._pools = pools
        self._sealing = sealing
        self._taken: dict[int, ChannelHandlers] = {}
        self._datagrams: tuple[type[Struct], ...] = ()
        self._secured = state.settings.secured

    def add(
        self, frames: Mapping[Channel, Mapping[type[Struct], OnFrame]], datagrams: Sequence[type[Struct]] = ()
    ) -> None:
        """Have these messages taken, by channel and type. `datagrams` may also come by datagram."""
        self._datagrams += tuple(datagrams)
        for channel, takes in frames.items():
            known = self._taken.get(channel.number)
            every = takes if known is None else {**known.takes, **takes}
            self._taken[channel.number] = ChannelHandlers(channel, every, MessageDecoder(tuple(every)))

    def streamed(self, plane: Plane, endpoint: Endpoint, frame: bytes) -> None:
        """A frame came on a connection."""
        envelope = decode_frame(frame)
        own = self._taken.get(envelope.channel)
        is_checked = self._secured and (own is None or not own.channel.for_clients)
        if is_checked:
            require_node(self._state.shown)
        if own is not None:
            check_plane(plane, own.channel.planes)
            if not own.channel.for_clients:  # a client whose name is this node's id is told so
                self._check_source(envelope)
            message = own.decoder.decode(envelope.body)
            if is_checked and not isinstance(message, INTRODUCTIONS):
                self._check_owner(envelope.source)
            own.takes[type(message)](envelope.source, endpoint, message)
        elif (place := self._pools.channels.get(envelope.channel)) is not None:
            check_plane(plane, (place[1].plane,))
            self._check_source(envelope)
            if is_checked:
                self._check_owner(envelope.source)
            self._to_strategy(place, envelope, endpoint)
        else:
            raise _UNKNOWN.with_traceback(None)

    def datagram(self, plane: Plane, endpoint: Endpoint, frame: bytes) -> None:
        """A datagram came. Its sender may be false, so members of a pool seal what they say to each other."""
        place = self._sealing.open(plane, frame)
        if place is None and self._sealing.is_one_of_many(self._state.now_ns, frame):
            raise _UNKNOWN.with_traceback(None)
        envelope = decode_frame(frame)
        self._check_source(envelope)
        if place is not None:
            self._to_strategy(place, envelope, endpoint)
            if place[0].table.get(envelope.source) is None:
                self._sealing.on_unknown(envelope.source, endpoint)
            else:
                self._state.paths.heard[envelope.source, plane] = self._state.now_ns
        elif envelope.channel in self._pools.channels:
            self._pools.channels[envelope.channel][1].decoder.decode(envelope.body)  # no message: counted as such
            raise FrameError("not_sealed", "a datagram of a pool without the seal of its members")
        elif (own := self._taken.get(envelope.channel)) is not None:
            may_come = any(kind in self._datagrams for kind in own.takes)
            message = own.decoder.decode(envelope.body) if may_come else None
            if not isinstance(message, self._datagrams):
                raise FrameError("not_by_stream", "whose sender may be forged")
            own.takes[type(message)](envelope.source, endpoint, message)
        else:
            self._sealing.on_unknown(envelope.source, endpoint)
            raise _UNKNOWN.with_traceback(None)

    def _check_owner(self, source: NodeId) -> None:
        """Also by what the pools say of the sender: it may have told them that it is of another tier."""
        shown = self._state.shown
        known = self._state.member(source) if shown is not None and shown.tier else None
        self._state.check_owner(source, known if known is not None and known.status in ("alive", "suspect") else None)

    def _check_source(self, envelope: Envelope) -> None:
        if envelope.source == self._state.id:
            raise FrameError("own_id", "a frame that claims to come from this node")

    def _to_strategy(self, place: tuple[PoolStack, StrategyRunner], envelope: Envelope, endpoint: Endpoint) -> None:
        stack, hosted = place
        hosted.receive(envelope.source, envelope.body)
        entry, now_ns = stack.table.get(envelope.source), self._state.now_ns
        if entry is not None and now_ns - entry.heard_ns >= HEARD_NS:
            stack.table.hear(now_ns, entry)
            stack.unverified.forget(envelope.source)
            stack.detector.call("on_evidence", envelope.source, "heard")
            if hosted.plane in ("gossip", "membership"):  # an answer goes back on this connection
                stack.on_heard(entry, endpoint)


def check_plane(plane: Plane, expected: tuple[Plane, ...]) -> None:
    """Raise `FrameError` if a stream's frame came on another plane than its channel, or its strategy, has."""
    if plane not in expected:
        raise FrameError("wrong_plane", f"expected on {' or '.join(expected)}, came on {plane}")


def require_node(shown: Identity | None) -> None:
    """Raise `FrameError` if a client sends what only nodes may say."""
    if shown is None or not shown.is_node:
        who = f"{shown.subject[:100]!r}" if shown is not None else "who showed no certificate"
        raise FrameError("not_a_node", f"from {who}")
