"""Packs items into messages: datagrams for small batches, else a stream, compressed if that saves space."""

from collections.abc import Callable, Iterable, Iterator, Sequence

import msgspec

from mpreg_core import DATAGRAM_BYTES_MAX, Lane
from mpreg_core.toolbox import compress, decompress
from mpreg_gossip_epidemic.messages import PARTS_MAX, Carried, News, Packed

DATAGRAM_BUDGET = DATAGRAM_BYTES_MAX - 80
"""Bytes for items in one datagram, after the envelope (64 bytes) and the message header."""

DATAGRAMS_MAX = 4
"""A batch that needs more datagrams goes by stream, because a burst overruns the socket buffer."""


_ITEM_OVERHEAD = 40  # msgpack heads, three numbers of 9 bytes

_decoder = msgspec.msgpack.Decoder(News)


def text_bytes(text: str) -> int:
    """The length of a text in UTF-8."""
    return len(text) if text.isascii() else len(text.encode())


def carried_bytes(carried: Carried) -> int:
    """Return an upper bound of an item's size on the wire."""
    item = carried.item
    return _ITEM_OVERHEAD + len(item.payload) + text_bytes(item.key + item.origin)


def split[Part](parts: Iterable[Part], size_of: Callable[[Part], int], bytes_max: int) -> list[tuple[list[Part], Lane]]:
    """Group parts into messages, each with its lane: a few datagrams, or else stream messages of up to `bytes_max`.

    A part that is larger than what a message may hold is alone in it, and goes by stream.
    """
    sized = [(part, size_of(part)) for part in parts]
    if sum(size for _, size in sized) <= DATAGRAMS_MAX * DATAGRAM_BUDGET:
        bytes_max = DATAGRAM_BUDGET
    runs: list[tuple[list[Part], Lane]] = []
    room = 0
    for part, size in sized:
        if runs and size <= room and len(runs[-1][0]) < PARTS_MAX:
            runs[-1][0].append(part)
        else:
            room = bytes_max
            runs.append(([part], "datagram" if max(size, bytes_max) <= DATAGRAM_BUDGET else "stream"))
        room -= size
    return runs


def pack(
    items: Sequence[Carried], bytes_max: int, may_compress: bool, *, repair: bool = False, more: bool = False
) -> Iterator[tuple[News | Packed, Lane]]:
    """Pack items into messages, in order, each with its lane. Only the last one carries `more`."""
    runs = split(items, carried_bytes, bytes_max)
    for index, (run, lane) in enumerate(runs):
        news = News(tuple(run), repair, more and index == len(runs) - 1)
        packed = compress(news) if may_compress and lane == "stream" else None
        yield (news if packed is None else Packed(packed)), lane


def unpack(packed: Packed) -> News | None:
    """Decompress a message. None if it is invalid or larger than a frame."""
    return decompress(packed.data, _decoder.decode)
