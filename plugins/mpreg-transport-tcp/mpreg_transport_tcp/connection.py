"""One TCP connection: batches of frames out, frames in, and its end."""

import socket
import ssl
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from math import inf
from typing import cast

import anyio
from anyio.abc import TaskGroup
from anyio.lowlevel import checkpoint

from mpreg_core import (
    LARGE_BYTES,
    Endpoint,
    ForbiddenError,
    Framer,
    Identity,
    Plane,
    ProtocolError,
    Tls,
    TransportError,
    one_batch,
    stream_batches,
)
from mpreg_core.sockets import (
    WOULD_BLOCK,
    DropDetector,
    Multiplexer,
    Readiness,
    SockAddr,
    Subflow,
    Writer,
    certificate_of,
    end_writing,
    evidence_of,
    join_in,
    reason_of,
    receive,
    tcp_state,
    with_offer,
    without_offer,
)
from mpreg_transport_tcp.machine import ConnectionTimeouts
from mpreg_transport_tcp.multiplexing import Multiplexing
from mpreg_transport_tcp.options import TcpOptions
from mpreg_transport_tcp.reports import Reports
from mpreg_transport_tcp.sockets import tune

LONG_S = 0.05  # if handling one read takes longer, the connection pauses as long, for fairness
REST_S_MAX = 0.5  # a longer read is rather a stall of the process, which the pause would double
RECONNECT_S_MIN = 1.0  # no peer replaces a connection after less silence


class Connection:
    """A live connection.

    `remote` is the peer's socket address. `to` is the endpoint that the caller of `send` named; None if inbound.
    `identity` is the owner of the peer's certificate. `open` is true while it accepts writes. While an outbound
    connection is silent, it is not `open`, and `verdict` is set when it has recovered or ended. `host_connected_at` is
    when the peer's host last opened a connection to this node. Each write adds the connection to `in_use`.

    With `multiplexing`, its first frame decides if it gets a `multiplexer`, or becomes a subflow of another
    connection's. In the second case, it calls `on_joined`.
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
        in_use: dict[Connection, None],
        tasks: TaskGroup,
        multiplexing: Multiplexing[Connection] | None,
        on_joined: Callable[[], object],
    ) -> None:
        self.plane = plane
        self.remote = remote
        self.to = to
        host, _, *scope = connected.getsockname()
        self.local = cast(SockAddr, (host, 0, *scope))  # this machine's address, without the port
        self.open = True
        self.multiplexer: Multiplexer | None = None
        self.verdict: anyio.Event | None = None
        self.host_connected_at = -inf
        self._is_ending = self._is_in_write = False
        self._socket = connected
        self._readiness = Readiness(connected, self._receive)
        self._writer = Writer(connected, tasks.start_soon, self._on_writable, self._on_write_error)
        self._tasks, self._multiplexing, self._on_joined = tasks, multiplexing, on_joined
        self._joined: tuple[Connection, Subflow] | None = None
        self._may_be_subflow = to is None and multiplexing is not None  # until its first frame shows that it is none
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
        return self._writer.is_blocked or self._is_in_write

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
            self._in_use[self], self._is_in_write = None, True
            try:
                if self.multiplexer is not None and self.multiplexer.takes(frames):
                    self._queue(self.multiplexer, frames)
                else:
                    for batch in stream_batches(frames if self._writes else self._offering(frames)):
                        self._writer.write(batch)
                        if not (self._writer.buffered_bytes and self.multiplexer and self.multiplexer.takes(frames)):
                            await self._writer.drain()
                        counts["bytes_out"] += len(batch)
                        self._writes += 1
                    counts["frames_out"] += len(frames)
            except OSError as error:
                raise TransportError(f"the connection broke: {reason_of(error)}", where=str(self.remote)) from error
            except BaseException:
                self.end()
                raise
            finally:
                self._is_in_write = False
        await checkpoint()  # yield, or a writer whose socket never blocks would starve other tasks

    def write_now(self, frames: Sequence[bytes]) -> bool:
        """Write frames without waiting. Return False if no frame was accepted."""
        if not self.open or self._is_in_write:
            return False
        multiplexer, writer = self.multiplexer, self._writer
        data = b"" if multiplexer is not None and multiplexer.is_on else one_batch(frames)
        size = len(data)
        if not 0 < size <= LARGE_BYTES and multiplexer is not None and multiplexer.takes(frames):
            self._queue(multiplexer, frames)
            return True
        if writer.is_blocked or not size or not writer.write(data, may_refuse=True):
            return False
        counts = self._reports.counts
        counts["bytes_out"] += size
        counts["frames_out"] += len(frames)
        self._writes += 1
        self._in_use[self] = None
        return True

    def _on_write_error(self, error: OSError) -> None:
        self._reports.evidence(self.to or self.remote, evidence_of(error))
        self.end()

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
            if self._framer.pending_bytes and not self._joined:  # the frames of a subflow are repeated
                self._reports.dropped(self.plane, "truncated", self.remote)
        finally:
            self._reports.partial_frames.hold(self, self.remote.host, 0)
            self._framer = Framer()  # free a partial frame now, not at the next garbage collection
            self.end()
            self._end_multiplexing()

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
            begun = time.monotonic()
            if framer.records or self._may_be_subflow:
                self._unwrap(frames)
            else:
                reports.frames(self.plane, self.remote, frames, "stream", self._identity)
            taken_s = time.monotonic() - begun
            self._rest_s = min(taken_s, REST_S_MAX) if taken_s > LONG_S and not framer.fault else 0.0
        elif self._joined:
            self._joined[1].silent_ticks = 0
        reports.counts["bytes_in"] += len(chunk)
        if framer.pending_bytes != held:
            largest = reports.partial_frames.hold(self, self.remote.host, framer.pending_bytes)
            if largest is not None:
                largest.evict()
        if framer.fault:
            reports.dropped(self.plane, framer.fault, self.remote)
        return bool(framer.fault or self._rest_s) or not chunk

    # multiplexing

    def _offering(self, frames: Sequence[bytes]) -> Sequence[bytes]:
        """Return the first frames of a connection, with the offer if it is outbound."""
        if self.to is None or self._multiplexing is None or not frames:
            return frames
        dial = partial(self._multiplexing.dial, self.remote, self._identity)
        self.multiplexer = Multiplexer(self._writer, self._tasks.start_soon, self._on_dialed_frames, dial)
        self._framer.takes_records = True
        return [with_offer(frames[0]), *frames[1:]]

    def _on_first_frames(self, multiplexing: Multiplexing[Connection], frames: list[bytes]) -> None:
        if (join := join_in(frames[0])) is not None:
            self._join(multiplexing, *join)
            return
        self._may_be_subflow = False
        if (first := without_offer(frames[0])) is not None:
            frames[0], self._framer.takes_records = first, True
            self.multiplexer = Multiplexer(self._writer, self._tasks.start_soon, self._deliver)
            self.multiplexer.accept(multiplexing.new_token(self))
        self._reports.frames(self.plane, self.remote, frames, "stream", self._identity)

    def _join(self, multiplexing: Multiplexing[Connection], token: bytes, is_bulk: bool) -> None:
        primary, subflow = multiplexing.by_token.get(token), Subflow(self._writer, self.end, is_bulk=is_bulk)
        if (
            primary is not None
            and primary.multiplexer is not None
            and type(primary._socket) is type(self._socket)  # with TLS, or without
            and multiplexing.admit(self._socket, self._identity, primary._identity)
            and primary.multiplexer.add(subflow)
        ):
            self._joined, self._framer.takes_records, self.open = (primary, subflow), True, False
            self._on_joined()
        else:
            self._reports.counts["subflows_refused"] += 1
            self.end()

    def _queue(self, multiplexer: Multiplexer, frames: Sequence[bytes]) -> None:
        assert self._multiplexing is not None
        sink, counts, refused = self._multiplexing.sink, self._reports.counts, []
        for frame in frames:
            if multiplexer.scheduler.has_room(frame, flow := sink.flow_of(frame)):
                multiplexer.put(frame, flow)
                counts["bytes_out"] += len(frame)
                counts["frames_out"] += 1
            else:
                refused.append(frame)
        self._multiplexing.queueing.add(self)
        self._note_write()
        multiplexer.pump()
        if refused:
            sink.on_unsent(self.to or self.remote, refused, "")

    def _note_write(self) -> None:
        self._writes += 1
        self._in_use[self] = None

    def _on_writable(self) -> None:
        if (multiplexer := (self._joined[0] if self._joined else self).multiplexer) is not None:
            multiplexer.pump()

    def _unwrap(self, frames: list[bytes]) -> None:
        primary, subflow = self._joined or (self, None)
        if (multiplexer := primary.multiplexer) is None:
            assert self._multiplexing is not None
            self._on_first_frames(self._multiplexing, frames)
            return
        try:
            due = multiplexer.unwrap(subflow or multiplexer.primary, frames, self._framer.records)
        except ProtocolError as error:
            self._reports.dropped(self.plane, error.code, primary.remote)
            primary.end()
        else:
            primary._deliver(due)

    def _on_dialed_frames(self, frames: list[bytes]) -> None:
        self._reports.counts["bytes_in"] += sum(map(len, frames))
        self._deliver(frames)

    def _deliver(self, frames: list[bytes]) -> None:
        """Pass on the frames of the multiplexer, whichever connection has carried them."""
        if self.multiplexer is None or self._multiplexing is None or self._socket.fileno() < 0:
            return
        self._note_write()  # the multiplexer acknowledges them here
        if frames:
            self._reports.frames(self.plane, self.remote, frames, "stream", self._identity)
        if (largest := self._multiplexing.held.hold(self, self.remote.host, self.multiplexer.held_bytes)) is not None:
            largest.evict()

    def _end_multiplexing(self) -> None:
        joined, self._joined = self._joined, None
        self._on_joined = lambda: None  # break the reference cycle
        if joined is not None and joined[0].multiplexer is not None:
            joined[0].multiplexer.remove(joined[1])
        elif self.multiplexer is not None and self._multiplexing is not None:
            unsent = self.multiplexer.scheduler.unsent()
            self._multiplexing.forget(self, self.multiplexer.token)
            self.multiplexer.close()
            if unsent:
                self._multiplexing.sink.on_unsent(self.to or self.remote, unsent, "the connection broke")

    # timeouts and the end

    def evict(self) -> None:
        """Close it, because partial frames use too much memory."""
        self._framer = Framer()
        self._reports.dropped(self.plane, "overloaded", self.remote)
        self.end()

    def look(self, now: float) -> None:
        """Close it if a frame is overdue or it has been idle too long."""
        verdict = self._watch.look(now, self._frames_in, self._writes, partial=self._framer.pending_bytes > 0)
        if verdict:
            self._reports.counts[f"connections_{verdict}"] += 1
            self.end()

    def is_idle(self, now: float, idle_s: float) -> bool:
        """True if the peer has all that was written, and `look` has seen no activity for this long."""
        is_busy = self.writing or self._framer.pending_bytes or self._writes != self._writes_acked
        return self.open and not is_busy and now - self.active_at >= idle_s

    def has_missed(self) -> bool:
        """True if a retransmission or a keepalive has no reply. It asks the kernel, unless nothing was written."""
        if not self._writes and not self.writing:
            return False
        state = tcp_state(self._socket)
        if self.multiplexer is not None:
            self.multiplexer.look(state)
        if not state.unacked_segments and not state.unsent_bytes:
            self._writes_acked = self._writes
        return state.missed > 0

    async def test_outbound(self, detector: DropDetector, on_silent: Callable[[], None]) -> None:
        """End it if it is dropped. While it is silent, new frames wait, so that they are not lost with it."""
        verdict = anyio.Event()

        def hold() -> None:
            if self.multiplexer is None or not self.multiplexer.hears_subflows:  # else the link only loses packets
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
                await self._writer.drain()
            self._writer.close()  # or the multiplexer would acknowledge what still comes
            end_writing(self._socket)

    def report_closed(self) -> None:
        """Report to the sink that it has closed."""
        self._reports.closed(self.remote, self.plane)

    def end(self) -> None:
        """Close at once. Idempotent."""
        self.open, self._is_ending = False, True
        self._writer.close()
        self._readiness.stop()
        self._socket.close()
