"""Pacing of a transfer over an ordered connection, by what has arrived.

Heartbeats and votes wait behind the bytes that have left already. So those may add little delay. The window follows
that delay, as in LEDBAT (RFC 6817), and so it also fills a long and fast link.

The window has no timer, because silence does not tell a slow link from a broken one. To find a loss, send a small
message behind the chunks. If its response comes and theirs has not, they are lost.
"""

from collections.abc import Hashable, Iterator

from mpreg_core.units import NS_PER_MS

WINDOW_BYTES_MIN = 64 * 1024
WINDOW_BYTES_MAX = 4 * 1024 * 1024
"""The most that Linux keeps in flight on one TCP connection by default."""

DELAY_NS = 200 * NS_PER_MS
"""The delay that the chunks in flight may add to the quickest one."""

CHUNKS_PER_WINDOW = 4


def pop_lost[Content](unanswered: dict[int, Content], answered: int) -> list[Content]:
    """Remove and return the chunks with a lower number than one whose response has come."""
    return [unanswered.pop(number) for number in [*unanswered] if number < answered]


class SendWindow[Chunk: Hashable]:
    """The chunks in flight to or from one peer, oldest first, and a `limit` on their bytes.

    The limit doubles in each round trip that fills it and adds little delay. It loses a quarter in one that adds more.
    """

    def __init__(self) -> None:
        self.limit = WINDOW_BYTES_MIN
        self._chunks: dict[Chunk, tuple[int, int, bool]] = {}  # -> size, time of sending, whether none was before it
        self._bytes = self._quickest_ns = 0
        self._full_ns = -1

    def __len__(self) -> int:
        return len(self._chunks)

    def __contains__(self, chunk: Chunk) -> bool:
        return chunk in self._chunks

    def __iter__(self) -> Iterator[Chunk]:
        return iter(self._chunks)

    @property
    def has_room(self) -> bool:
        """True if another chunk may be sent, whatever its size."""
        return self._bytes < self.limit

    @property
    def chunk_bytes(self) -> int:
        """The size to aim at for the next chunk. A frame may hold less."""
        return self.limit // CHUNKS_PER_WINDOW

    def on_sent(self, now_ns: int, chunk: Chunk, size: int) -> None:
        """Count a chunk that was sent or requested. No other one in flight may have its name."""
        assert chunk not in self._chunks
        self._chunks[chunk] = size, now_ns, not self._chunks
        self._bytes += size
        if self._bytes >= self.limit:
            self._full_ns = now_ns

    def on_arrived(self, now_ns: int, chunk: Chunk) -> None:
        """Free the room of a chunk in flight, and adapt the limit to the time that it took."""
        size, sent_ns, was_first = self._chunks.pop(chunk)
        self._bytes -= size
        took_ns = now_ns - sent_ns
        if was_first or took_ns < self._quickest_ns:
            self._quickest_ns = took_ns
        if took_ns > self._quickest_ns + DELAY_NS:
            self.limit = max(WINDOW_BYTES_MIN, self.limit - size // 4)
        elif self._full_ns >= sent_ns:
            self.limit = min(WINDOW_BYTES_MAX, self.limit + size)

    def on_lost(self) -> None:
        """Forget all chunks in flight, and begin with the smallest limit, as a new connection does."""
        self._chunks.clear()
        self._bytes, self.limit = 0, WINDOW_BYTES_MIN
