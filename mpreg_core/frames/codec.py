"""Encoding and decoding of frames, with the limits that keep hostile bytes out of the machines."""

from collections.abc import Callable
from functools import cache, reduce
from operator import or_
from typing import Any

import msgspec
from msgspec import Raw, Struct

from mpreg_core.errors import ProtocolError
from mpreg_core.limits import FRAME_BYTES_MAX, WIRE_VERSION

CLIENT_CHANNEL = 2
"""Between a node and its clients, on the routing plane."""


class Envelope(Struct, frozen=True, array_like=True, gc=False):
    """`version` is the frame format's (`limits.WIRE_VERSION`); `body` the still encoded message.

    Only the frames of a voter's consensus engine have a `position`: that of the sender's journal. Only the first
    frame of a client has an `offer` (`records.py`).
    """

    version: int
    channel: int
    source: str
    body: Raw
    position: int = 0
    offer: bytes = b""


_encoder = msgspec.msgpack.Encoder()
_envelopes = msgspec.msgpack.Decoder(Envelope)

encode_fields = _encoder.encode
"""Encodes the fields of a `ChannelFrame`, given as a tuple. The caller checks the size."""

DECODE_ERRORS = (msgspec.MsgspecError, RecursionError, UnicodeDecodeError, OverflowError)
"""All that a decoder of msgspec raises for invalid bytes. Invalid UTF-8 and deep nesting are no `DecodeError`."""


class FrameError(ProtocolError):
    """A frame that is dropped; `code` is the reason to count it under, `detail` is for people."""

    def __init__(self, code: str, detail: str) -> None:
        super().__init__(f"{code}: {detail}")
        self.code = code
        self.detail = detail


class MessageDecoder:
    """Decodes the bodies of one channel: a union of tagged Structs."""

    def __init__(self, messages: tuple[type[Struct], ...]) -> None:
        union: Any = reduce(or_, messages) if messages else Struct
        self._decode = msgspec.msgpack.Decoder(union).decode

    def decode(self, body: Raw) -> Struct:
        """The message. Raises `FrameError('bad_body')`."""
        try:
            message: Struct = self._decode(body)
        except DECODE_ERRORS as error:
            raise FrameError("bad_body", str(error)) from error
        return message


class ChannelFrame[BodyT](Struct, array_like=True, gc=False):
    """An `Envelope` whose body is decoded."""

    version: int
    channel: int
    source: str
    body: BodyT


def channel_head(channel: int) -> bytes:
    """Return the bytes with which `FrameEncoder` begins each frame of a channel."""
    return _encoder.encode((WIRE_VERSION, channel, None, None))[:-2]


@cache
def channel_decoder(messages: tuple[type[Struct], ...]) -> Callable[[bytes], ChannelFrame[Any]]:
    """Return a decoder of envelope and body in one pass, for frames with a `channel_head`.

    It raises one of `DECODE_ERRORS`. `decode_frame` and a `MessageDecoder` then say what is wrong.
    """
    return msgspec.msgpack.Decoder(ChannelFrame[reduce(or_, messages)]).decode  # type: ignore[misc]


def encode_body(message: Struct) -> bytes:
    """A message as the body of an envelope."""
    return _encoder.encode(message)


class FrameEncoder:
    """Encodes the messages of one channel from one source: the head of the envelope is the same for all."""

    def __init__(self, channel: int, source: str) -> None:
        self._channel, self._source = channel, source
        self._head = _encoder.encode((WIRE_VERSION, channel, source, None))[:-1]

    def encode(self, message: Struct) -> bytes:
        """A whole frame. Raises as `encode_frame`."""
        frame = _encoder.encode((WIRE_VERSION, self._channel, self._source, message))
        if len(frame) > FRAME_BYTES_MAX:
            raise _oversized(frame)
        return frame

    def frame(self, body: bytes) -> bytes:
        """Wrap a message that is already encoded in an envelope."""
        frame = self._head + body
        if len(frame) > FRAME_BYTES_MAX:
            raise _oversized(frame)
        return frame

    def positioned(self, body: bytes, position: int) -> bytes:
        """As `frame`, with `Envelope.position`."""
        frame = _encoder.encode((WIRE_VERSION, self._channel, self._source, Raw(body), position))
        return frame if len(frame) <= FRAME_BYTES_MAX else self.frame(body)


def encode_frame(channel: int, source: str, body: bytes) -> bytes:
    """A whole frame. Raises `FrameError('oversized')`: a strategy must keep its messages under the limit."""
    return FrameEncoder(channel, source).frame(body)


def _oversized(frame: bytes) -> FrameError:
    return FrameError("oversized", f"expected at most {FRAME_BYTES_MAX} bytes, got {len(frame)}")


def decode_frame(frame: bytes) -> Envelope:
    """The envelope of a frame. Raises `FrameError` with code `oversized`, `bad_envelope` or `wire_version`."""
    if len(frame) > FRAME_BYTES_MAX:
        raise _oversized(frame)
    try:
        envelope = _envelopes.decode(frame)
    except DECODE_ERRORS as error:
        raise FrameError("bad_envelope", str(error)) from error
    if envelope.version != WIRE_VERSION:
        raise FrameError("wire_version", f"expected {WIRE_VERSION}, got {envelope.version}")
    return envelope
