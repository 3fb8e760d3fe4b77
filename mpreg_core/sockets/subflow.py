"""One TCP connection of a `Multiplexer`. It sends a large frame in chunks, and keeps the kernel's backlog short."""

import socket
from collections.abc import Callable
from contextlib import suppress

from mpreg_core.frames.codec import FrameError
from mpreg_core.frames.framing import BATCH_BYTES, LARGE_BYTES
from mpreg_core.frames.records import CHUNK, DATA_HEAD, LAST_CHUNK, record
from mpreg_core.frames.scheduler import Outgoing
from mpreg_core.limits import FRAME_BYTES_MAX
from mpreg_core.sockets.keepalive import IS_LINUX, TcpState, tcp_state
from mpreg_core.sockets.writer import Writer

QUANTUM_S = 0.01
"""A chunk takes this long to send, and so does what the kernel holds back. A small frame may wait for both."""

NO_LOWAT = 0
"""The system's default."""

SO_MAX_PACING_RATE, ANY_RATE = 47, 2**31 - 1
"""With any maximum, Linux spreads a congestion window over its round trip. A burst would overflow a short queue."""


class Subflow:
    """A connection that `is_bulk`, or else is for small frames. `close` closes its socket.

    `sending` is the frame whose chunks it writes, and `chunks` are those that it has received of one.
    """

    def __init__(self, writer: Writer, close: Callable[[], None], *, is_bulk: bool = False) -> None:
        self.writer, self._close, self.is_bulk = writer, close, is_bulk
        self.sending: Outgoing | None = None
        self.chunks = bytearray()
        self.quantum = self.silent_ticks = self.written_bytes = 0
        self.owes_ack = False
        self._offset = 0
        if is_bulk and IS_LINUX:
            with suppress(OSError):
                writer.socket.setsockopt(socket.SOL_SOCKET, SO_MAX_PACING_RATE, ANY_RATE)

    def close(self) -> None:
        """End the connection, and drop all references. Idempotent."""
        close, self._close, self.sending = self._close, lambda: None, None
        self.chunks.clear()
        self.writer.close()
        close()

    def pace(self, bytes_per_s: float, lag_s: float) -> None:
        """Size the quantum for a rate. The kernel must also have enough to send while this process lags."""
        least = BATCH_BYTES // 2 if self.is_bulk else LARGE_BYTES
        quantum = min(FRAME_BYTES_MAX, round(max(least, bytes_per_s * QUANTUM_S) * (1 + lag_s // (2 * QUANTUM_S))))
        if quantum != self.quantum:
            self.quantum = quantum
            self.limit_unsent(quantum)

    def limit_unsent(self, size: int) -> None:
        """Set `TCP_NOTSENT_LOWAT`, where the system has it."""
        if hasattr(socket, "TCP_NOTSENT_LOWAT"):
            with suppress(OSError):
                self.writer.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NOTSENT_LOWAT, size)

    def write(self, data: bytes) -> None:
        """Write records."""
        self.written_bytes += len(data)
        self.writer.write(data)

    def write_chunk(self, it: Outgoing) -> None:
        """Write the next chunk of a frame."""
        begin, end = self._offset, self._offset + self.quantum
        self.sending, self._offset = (it, end) if end < len(it.frame) else (None, 0)
        head = DATA_HEAD.pack(CHUNK if self.sending else LAST_CHUNK, it.number, it.number - it.follows)
        self.write(record(head, memoryview(it.frame)[begin:end]))
        if tcp_state(self.writer.socket).unsent_bytes >= self.quantum:  # Linux would take up to 64 KiB more
            self.writer.block()

    def on_chunk(self, chunk: memoryview, *, is_last: bool) -> bytes | None:
        """Return the frame that a chunk completes. Raises `FrameError`."""
        if len(self.chunks) + len(chunk) > FRAME_BYTES_MAX:
            raise FrameError("oversized", f"expected chunks of at most {FRAME_BYTES_MAX} bytes in all, got more")
        if not is_last:
            self.chunks += chunk
            return None
        frame = b"".join((self.chunks, chunk))
        self.chunks.clear()
        return frame


def rate_of(state: TcpState) -> float:
    """Return the bytes per second that the congestion window allows, or 0 if the system does not tell."""
    return state.window_bytes / state.rtt_min_s if state.rtt_min_s else 0.0
