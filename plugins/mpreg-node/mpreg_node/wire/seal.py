"""Seals: message authentication codes (MACs) on the datagrams of a pool.

Anybody can send a datagram under any name. So the datagrams of a pool's strategies carry, in place of the channel
number, a keyed hash (BLAKE2b, 64 bits) of channel, sender and body. The key is the pool's own, and nodes exchange it
only by stream. A seal does not encrypt.
"""

from collections.abc import Sequence
from hashlib import blake2b

from mpreg_core.frames.codec import encode_frame
from mpreg_core.ids import NodeId

SEAL_BYTES = 8
KEY_BYTES = 16

_WIDE = (1 << 64) - 1
"""A number that takes the bytes of a seal in an envelope. The channels' own numbers take half of them at most."""

_BEGIN = 3  # array, version, and the mark of a number with 64 bits
_REST = _BEGIN + SEAL_BYTES
_HEAD = encode_frame(_WIDE, "", b"")[:_BEGIN]


def is_sealed(frame: bytes) -> bool:
    """True if a datagram has a seal, whoever made it."""
    return frame.startswith(_HEAD)


class Sealer:
    """Seals one node's datagrams on one channel, and verifies those of the other members."""

    __slots__ = ("_channel", "_hashes", "_source", "keys")

    def __init__(self, channel: int, me: NodeId, keys: Sequence[bytes]) -> None:
        self._channel = channel.to_bytes(4, "big")
        self._source = encode_frame(_WIDE, me, b"")[_REST:]
        self.use(keys)

    def use(self, keys: Sequence[bytes]) -> None:
        """Set the pool's keys. The first one seals, and each of them verifies."""
        self.keys = keys
        self._hashes = [blake2b(self._channel, key=key, digest_size=SEAL_BYTES) for key in keys]

    def frame(self, body: bytes) -> bytes:
        """Return the sealed datagram of an encoded message."""
        rest = self._source + body
        seal = self._hashes[0].copy()
        seal.update(rest)
        return _HEAD + seal.digest() + rest

    def knows(self, frame: bytes) -> bool:
        """True if a member of the pool sealed this datagram for this channel."""
        if not frame.startswith(_HEAD):
            return False
        given, rest = frame[_BEGIN:_REST], frame[_REST:]
        for known in self._hashes:
            seal = known.copy()
            seal.update(rest)
            if seal.digest() == given:
                return True
        return False
