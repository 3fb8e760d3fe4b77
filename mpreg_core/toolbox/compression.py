"""Compression of a message with many small items. Their keys and metadata repeat, and outweigh their values."""

import zlib
from collections.abc import Callable

from msgspec import Struct

from mpreg_core.frames.codec import DECODE_ERRORS, encode_body
from mpreg_core.limits import FRAME_BYTES_MAX

MESSAGE_BYTES_MIN = 2048
"""A smaller message is not worth compressing."""

LEVEL = 1


def compress(message: Struct) -> bytes | None:
    """Return a message in zlib's format. None if it is small, or if that saves less than an eighth."""
    data = encode_body(message)
    if len(data) < MESSAGE_BYTES_MIN:
        return None
    packed = zlib.compress(data, LEVEL)
    return packed if len(packed) * 8 < len(data) * 7 else None


def decompress[MessageT](packed: bytes, decode: Callable[[bytes], MessageT]) -> MessageT | None:
    """Undo `compress`, with a decoder of msgspec. None if the message is invalid, or larger than a frame."""
    inflate = zlib.decompressobj()
    try:
        data = inflate.decompress(packed, FRAME_BYTES_MAX)
        return decode(data) if inflate.eof and not inflate.unused_data else None
    except (*DECODE_ERRORS, zlib.error):
        return None
