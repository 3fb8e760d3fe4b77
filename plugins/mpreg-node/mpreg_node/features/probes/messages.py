"""The messages of probes, on `PROBE_CHANNEL`."""

from msgspec import Struct

from mpreg_core.contracts.gossip import Item
from mpreg_core.frames.codec import FrameEncoder, MessageDecoder, decode_frame
from mpreg_core.frames.numbers import Natural
from mpreg_core.ids import PLANES, Lane, Plane, PoolId
from mpreg_node.kernel.feature import Channel
from mpreg_node.wire.channels import PROBE_CHANNEL

PROBES = Channel(PROBE_CHANNEL, PLANES)

UDP_PLANES: tuple[Plane, ...] = ("gossip", "membership", "consensus")


class Probe(Struct, frozen=True, array_like=True, tag=1, omit_defaults=True):
    """Asks for a `ProbeAck` on the same plane and lane. `plane` is that of the port. `padding` tests the MTU."""

    token: Natural
    plane: Plane
    padding: bytes = b""


class ProbeAck(Struct, frozen=True, array_like=True, tag=2):
    """The answer to a `Probe`."""

    token: Natural


class PathDoubted(Struct, frozen=True, array_like=True, tag=3):
    """Reports trouble with a port of the receiver, which then tests the reverse path. `is_closed`: it is certain."""

    plane: Plane
    lane: Lane
    is_closed: bool = False


class ItemProbe(Struct, frozen=True, array_like=True, tag=4):
    """Asks whether gossip has delivered an item, or a later version of it. The receiver does not take the item.

    Mostly `key` and `stamp` are enough. If the receiver holds another version, it needs the whole `item` to compare.
    """

    token: Natural
    pool: PoolId
    key: str
    stamp: Natural
    item: Item | None = None


class ItemAck(Struct, frozen=True, array_like=True, tag=5):
    """The answer to an `ItemProbe`. `has_item` is None if the whole item is needed."""

    token: Natural
    has_item: bool | None


def probe_frame(token: int, plane: Plane) -> bytes:
    """A datagram for tools. A node answers it if the token came with a `question_frame` a moment ago."""
    return FrameEncoder(PROBE_CHANNEL, "").encode(Probe(token, plane))


_acks = MessageDecoder((ProbeAck,))


def is_probe_ack(frame: bytes, token: int) -> bool:
    """True for the answer to a `probe_frame`. Raises `ProtocolError` for another message."""
    return _acks.decode(decode_frame(frame).body) == ProbeAck(token)
