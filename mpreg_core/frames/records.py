"""The wire format of a multiplexed connection. `docs/decisions/0027-multiplexing.md` says why it is so.

The dialer appends an offer to the envelope of its first frame, where a transport that cannot multiplex ignores it.
Any other accepts with a token. From then on, both may send records between their frames. A further connection begins
with a join.
"""

from struct import Struct

from mpreg_core.frames.codec import CLIENT_CHANNEL
from mpreg_core.frames.framing import HEADER, RECORD_FLAG
from mpreg_core.limits import FRAME_BYTES_MAX, WIRE_VERSION

ACCEPT, ACK, WHOLE, CHUNK, LAST_CHUNK = range(5)
"""The first byte of a record. The chunks of one frame take one connection, and only `WHOLE` frames come between."""

DATA_HEAD = Struct(">BQI")
"""Before the bytes of a frame: the kind, the frame's number, and the distance to the frame that it must follow.
With a distance of 0, it follows all earlier frames."""

ACK_FIELDS = Struct(">BQ?BB")
"""The kind, the number up to which all frames are delivered, whether the sender's TCP sees a long link, and the
subflows that it wants for bulk and for small parts."""

TOKEN_BYTES = 16

_NAME = b"mpreg.multiplex.1"
_ENVELOPE, _LONGER_ENVELOPE = bytes((0x94, WIRE_VERSION)), bytes((0x96, WIRE_VERSION))  # MessagePack arrays
_OFFER = bytes((0, 0xC4, len(_NAME))) + _NAME  # the envelope's `position`, and one more field
_JOIN = Struct(f">{len(_NAME)}s{TOKEN_BYTES}s?")


def record(head: bytes, data: bytes | memoryview = b"") -> bytes:
    """Return a record with its length prefix."""
    return b"".join((HEADER.pack(RECORD_FLAG | len(head) + len(data)), head, data))


def with_offer(frame: bytes) -> bytes:
    """Return a first frame with the offer. One that is no envelope, or has no room, stays as it is."""
    if not frame.startswith(_ENVELOPE) or len(frame) + len(_OFFER) > FRAME_BYTES_MAX:
        return frame
    return _LONGER_ENVELOPE + frame[len(_ENVELOPE) :] + _OFFER


def without_offer(frame: bytes) -> bytes | None:
    """Undo `with_offer`. Return None if the frame has no offer. A client's frame keeps it, for the hub's handshake."""
    if frame.startswith(_LONGER_ENVELOPE) and frame.endswith(_OFFER):
        if frame[len(_LONGER_ENVELOPE)] == CLIENT_CHANNEL:
            return frame
        return _ENVELOPE + frame[len(_ENVELOPE) : -len(_OFFER)]
    return None


def join_frame(token: bytes, *, is_bulk: bool) -> bytes:
    """Return the first frame of a further connection."""
    return _JOIN.pack(_NAME, token, is_bulk)


def join_in(frame: bytes) -> tuple[bytes, bool] | None:
    """Return the arguments of `join_frame`, or None for another frame."""
    if len(frame) != _JOIN.size or not frame.startswith(_NAME):
        return None
    _, token, is_bulk = _JOIN.unpack(frame)
    return token, is_bulk
