"""One TCP connection: batches of frames out, frames in, and its end."""

import socket
import ssl
from collections.abc import Callable, Sequence
from contextlib import suppress
from math import inf
from time import perf_counter

import anyio
from anyio.lowlevel import checkpoint

from mpreg_core import (
    Endpoint,
    ForbiddenError,
    Framer,
    Identity,
    Plane,
    Tls,
    TransportError,
    one_batch,
    stream_batches,
)
from mpreg_core.sockets import (
    WOULD_BLOCK,
    DropDetector,
    Readiness,
    SockAddr,
    certificate_of,
    end_writing,
    evidence_of,
    reason_of,
    receive,
    send_all,
    tcp_state,
)
from mpreg_transport_tcp.machine import ConnectionTimeouts
from mpreg_transport_tcp.options import TcpOptions
from mpreg_transport_tcp.reports import Reports
from mpreg_transport_tcp.sockets import tune

LONG_S = 0.05  # if handling one read takes longer, the connection pauses as long, for fairness
RECONNECT_S_MIN = 1.0  # no peer replaces a connection after less silence


class Connection:
    """A live connection.

    `remote` is the peer's socket address. `to` is the endpoint that the caller of `send` named; None if inbound.
    `identity` is the owner of the peer's certificate. `open` is true while it accepts writes. `rest` holds the bytes
    that `write_now` could not write; `write_rest` must follow. While an outbound connection is silent, it is not
    `open`, and `verdict` is set when it has recovered or ended. `host_connected_at` is when the peer's host last
    opened a connection to this node. Each write adds the connection to `in_use`.
    """

    def __init__(
        self,
        connected: socket.socket,
        plane: Plane,
        remote: Endpoint,
        to: Endpoint | None,
        watch: ConnectionTimeouts,
        reports: Reports,
        identity: Identity | None,
        in_use: "dict[Connection, None]",
    ) -> None:
        self.plane = plane
        self.remote = remote
        self.to = to
        host, _, *scope = connected.getsockname()
        self.local: SockAddr = (host, 0, *scope)  # this machine's address, without the port
        self.open = True
        self.rest = b""
        self.verdict: anyio.Event | None = None
        self.host_connected_at = -inf
        self._is_ending = False
        self._socket = connected
        self._readiness = Readiness(connected, self._receive)
        self._watch = watch
        self._reports = reports
        self._identity = identity
        self._in_use = in_use
        self._framer = Framer()
        self._frames_in = 0
        self._rest_s = 0.0
        self._writes = self._writes_acked = 0
        self._write_lock = anyio.Lock(fast_acquire=True)

    @property
    def writing(self) -> bool:
        """If a write is under way."""
        return self._write_lock.locked()

    @property
    def is_in_use(self) -> bool:
        """True during a write, and until `has_missed` has seen that the peer has all that was written."""
        return self._writes != self._writes_acked or self.writing

    @property
    def is_established(self) -> bool:
        """True after a whole frame, or a node's certificate, has been received."""
        return self._frames_in > 0 or (self._identity is not None and self._identity.is_node)

    @property
    def active_at(self) -> float:
        """The time of its last observed activity."""
        return self._watch.active_at

    def tune(self, options: TcpOptions) -> None:
        """Take other options of sockets."""
        with suppress(OSError):  # it broke, which its reader will notice
            tune(self._socket, options, self.plane if self.to is None else None)

    async def write(self, frames: Sequence[bytes]) -> None:
        """Write frames, waiting while the peer is slow. Raises `TransportError` if the connection broke.

        Cancelled before all is written, it ends the connection: half a frame would garble all that follows.
        """
        counts = self._reports.counts
        async with self._write_lock:
            self._in_use[self] = None
            try:
                await self._send_rest()
                for batch in stream_batches(frames):
                    await send_all(self._socket, batch)
                    counts["bytes_out"] += len(batch)
                    self._writes += 1
            except OSError as error:
                self._reports.evidence(self.to or self.remote, evidence_of(error))
                self.end()
                raise TransportError(f"the connection broke: {reason_of(error)}", where=str(self.remote)) from error
            except BaseException:
                self.end()
                raise
        counts["frames_out"] += len(frames)
        await checkpoint()  # yield, or a writer whose socket never blocks would starve other tasks

    def write_now(self, frames: Sequence[bytes]) -> bool:
        """Write frames without waiting, and keep unsent bytes in `rest`. Return False if no frame was accepted."""
        if self.rest or not self.open or self._write_lock.locked():
            return False
        data = one_batch(frames)
        if not data:
            return False
        try:
            sent = self._socket.send(data)
        except BlockingIOError:
            return False
        except (ssl.SSLWantWriteError, ssl.SSLWantReadError):
            sent = 0  # OpenSSL requires a retry with the same bytes, so keep them all in `rest`
        except OSError as error:
            self._reports.evidence(self.to or self.remote, evidence_of(error))
            self.end()
            return False
        self.rest = data[sent:]
        counts = self._reports.counts
        counts["bytes_out"] += len(data)
        counts["frames_out"] += len(frames)
        self._writes += 1
        self._in_use[self] = None
        return True

    async def write_rest(self) -> None:
        """Write what did not fit."""
        with suppress(TransportError):
            await self.write(())

    async def _send_rest(self) -> None:
        if self.rest:
            await send_all(self._socket, self.rest)
            self.rest = b""

    async def read(self) -> None:
        """Pass received frames to the sink until either side ends the connection, then close it."""
        try:
            await self._readiness.run()
            while self._rest_s:
                await anyio.sleep(self._rest_s)
                self._rest_s = 0.0
                if self._socket.fileno() >= 0:  # else it was ended meanwhile
                    self._readiness = Readiness(self._socket, self._receive)
                    await self._readiness.run()
            if self._framer.pending_bytes:
                self._reports.dropped(self.plane, "truncated", self.remote)
        finally:
            self._reports.partial_frames.hold(self, self.remote.host, 0)
            self._framer = Framer()  # free a partial frame now, not at the next garbage collection
            self.end()

    def _receive(self) -> bool:
        """Read the available bytes. Return True if the connection has ended."""
        reports, framer = self._reports, self._framer
        try:
            chunk = receive(self._socket, framer.read_bytes)
        except WOULD_BLOCK:
            return False
        except OSError as error:
            reports.failed(self.plane, self.to or self.remote, error)
            return True
        if not chunk and not self._is_ending and self.to is not None:
            reports.evidence(self.to, "reset")  # the kernel sends a FIN for a process that died
        held = framer.pending_bytes
        if frames := framer.feed(chunk):
            self._frames_in += len(frames)
            begun = perf_counter()
            reports.frames(self.plane, self.remote, frames, "stream", self._identity)
            taken_s = perf_counter() - begun
            self._rest_s = taken_s if taken_s > LONG_S and not framer.fault else 0.0
        reports.counts["bytes_in"] += len(chunk)
        if framer.pending_bytes != held:
            largest = reports.partial_frames.hold(self, self.remote.host, framer.pending_bytes)
            if largest is not None:
                largest.evict()
        if framer.fault:
            reports.dropped(self.plane, framer.fault, self.remote)
        return bool(framer.fault or self._rest_s) or not chunk

    def evict(self) -> None:
        """Close it, because partial frames use too much memory."""
        self._framer = Framer()
        self._reports.dropped(self.plane, "overloaded", self.remote)
        self.end()

    def look(self, now: float) -> None:
        """Close it if a frame is overdue or it has been idle too long."""
        partial = self._framer.pending_bytes > 0
        verdict = self._watch.look(now, self._frames_in, self._writes, partial=partial)
        if verdict:
            self._reports.counts[f"connections_{verdict}"] += 1
            self.end()

    def is_idle(self, now: float, idle_s: float) -> bool:
        """True if the peer has all that was written, and `look` has seen no activity for this long."""
        is_busy = self.writing or self.rest or self._framer.pending_bytes or self._writes != self._writes_acked
        return self.open and not is_busy and now - self.active_at >= idle_s

    def has_missed(self) -> bool:
        """True if a retransmission or a keepalive has no reply. It asks the kernel, unless nothing was written."""
        if not self._writes and not self.writing:
            return False
        state = tcp_state(self._socket)
        if not state.unacked_segments and not state.unsent_bytes:
            self._writes_acked = self._writes
        return state.missed > 0

    async def test_outbound(self, detector: DropDetector, on_silent: Callable[[], None]) -> None:
        """End it if it is dropped. While it is silent, new frames wait, so that they are not lost with it."""
        verdict = anyio.Event()

        def hold() -> None:
            self.open, self.verdict = False, verdict
            on_silent()

        try:
            if await detector.is_dropped(self._socket, hold):
                self._end_dropped()
                self._reports.evidence(self.to or self.remote, "reset")
        finally:
            self.open, self.verdict = not self._is_ending, None
            verdict.set()

    async def test_inbound(self, detector: DropDetector) -> None:
        """End it if it is dropped, so that the former session of a client gets no more calls."""

        async def has_reconnected() -> bool:
            return self.host_connected_at > anyio.current_time() - tcp_state(self._socket).quiet_s + RECONNECT_S_MIN

        if await detector.is_dropped(self._socket, is_reachable=has_reconnected):
            self._end_dropped()

    def _end_dropped(self) -> None:
        self._reports.counts["connections_dropped"] += 1
        self.end()

    def identify_again(self, tls: Tls) -> None:
        """Close the connection if the peer's certificate or its CA was revoked.

        That is no refusal: the peer may have a new certificate by now. The next handshake tells.
        """
        if not isinstance(self._socket, ssl.SSLSocket) or self._socket.fileno() < 0:  # it is plain, or has just ended
            return
        try:
            tls.identify(certificate_of(self._socket))
        except ForbiddenError as error:
            self._reports.dropped(self.plane, "distrusted", self.to or self.remote, detail=error.message)
            self.end()

    async def finish(self) -> None:
        """Half-close after the current write. The peer then closes."""
        async with self._write_lock:
            self.open, self._is_ending = False, True
            with suppress(OSError):
                await self._send_rest()
            end_writing(self._socket)

    def report_closed(self) -> None:
        """Report to the sink that it has closed."""
        self._reports.closed(self.remote, self.plane)

    def end(self) -> None:
        """Close at once. Idempotent."""
        self.open, self._is_ending = False, True
        self._readiness.stop()
        self._socket.close()
