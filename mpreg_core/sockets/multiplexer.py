"""Multiplexes the flows of one connection, so that neither bulk nor a lost packet delays the other flows.

A connection is plain until it is congested: a large frame would have to wait, or a long link loses packets. Then its
frames go through a `Scheduler`. On a long link, the dialer also adds connections, as in Multipath TCP (RFC 8684): some
for bulk, and under loss one for each stream of small parts. They carry both directions, so a NAT is no obstacle.

Both ends must see the link as long. If only one does, a proxy is between them, and subflows would take its slots.

These subflows are optional. If one fails or falls silent, the others repeat its frames. They all end with the primary
connection, so its owner sees one connection that loses nothing while it lives.
"""

import socket
import struct
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

import anyio

from mpreg_core.backoff import Backoff
from mpreg_core.contracts.transport import Flow
from mpreg_core.errors import ForbiddenError
from mpreg_core.frames.codec import FrameError
from mpreg_core.frames.framing import BATCH_BYTES, LARGE_BYTES
from mpreg_core.frames.records import ACCEPT, ACK, ACK_FIELDS, CHUNK, DATA_HEAD, LAST_CHUNK, WHOLE, record
from mpreg_core.frames.resequencer import Resequencer
from mpreg_core.frames.scheduler import ALL_BANDS, BULK_BANDS, MESSAGE_BAND, PART_BANDS, Outgoing, Scheduler
from mpreg_core.sockets.dialed_subflow import DialedSubflow
from mpreg_core.sockets.keepalive import TcpState, tcp_state
from mpreg_core.sockets.subflow import NO_LOWAT, QUANTUM_S, Subflow, rate_of
from mpreg_core.sockets.writer import StartSoon, Writer

TICK_S = 0.1
"""Times are counted in ticks, so a pause of this process is no silence of the peer."""

HEARTBEAT_TICKS = 5

ON_TICKS_MIN = 5
"""Multiplexing stays on for at least this long after the last sign of congestion."""

SILENT_TICKS, SILENT_RTTS = 20, 8
"""A subflow ends after a silence of so many ticks plus so many round trips."""

LINGER_TICKS = 100
"""Subflows end this long after they were last needed."""

LOSSY_TICKS = 300
"""A link counts as lossy for this long after a retransmission."""

REDIAL_TICKS = Backoff(10, 600)
JOIN_S = 10.0

LONG_RTT_S = 0.005
"""On a shorter link, TCP repairs a loss so soon that subflows gain nothing."""

BUSY_SEGMENTS = 4
"""With fewer segments in flight, a loss delays hardly any other frame."""

SMALL_QUANTA = 4
"""Small frames yield one chunk to bulk after so many quanta, so that they cannot starve it."""

ACK_BYTES = 1024 * 1024
SETTLE_S_MAX, SETTLE_SILENT_S, SETTLE_POLL_S = 5.0, 0.5, 0.005


@dataclass(slots=True)
class _Demand:
    """The subflows of one class that this end needs until a tick, that the peer needs, and that are being dialed."""

    limit: int
    own: int = 0
    until: int = 0
    of_peer: int = 0
    dialing: int = 0

    @property
    def count(self) -> int:
        return min(self.limit, max(self.own, self.of_peer))

    def update(self, needed: int, tick: int) -> None:
        """It falls only to 0: the other end may still use any of the subflows."""
        if needed:
            self.own, self.until = min(self.limit, max(self.own, needed)), tick + LINGER_TICKS
        elif tick >= self.until:
            self.own = 0


class Multiplexer:
    """The multiplexer of a connection that writes by `writer`. It is in use once it has a `token`.

    The owner passes all that it reads through `unwrap`, and calls `pump` when its writer is writable. While this
    `is_on`, the owner must `put` its frames and `pump`, and write none itself. The dialer passes `dial`, which connects
    to the same peer again. `on_frames` gets the frames that come on those connections, and each sign of life there.
    """

    def __init__(
        self,
        writer: Writer,
        start_soon: StartSoon,
        on_frames: Callable[[list[bytes]], None],
        dial: Callable[[], Awaitable[socket.socket]] | None = None,
    ) -> None:
        self.token = b""
        self.is_on = False
        self.primary = Subflow(writer, lambda: None)
        self.scheduler, self._resequencer = Scheduler(), Resequencer()
        self._start_soon, self._on_frames, self._dial = start_soon, on_frames, dial
        self._bulk: list[Subflow] = []
        self._small: list[Subflow] = []
        self._demands = {True: _Demand(BULK_BANDS), False: _Demand(PART_BANDS)}  # by `is_bulk`
        self._is_fenced = self._is_ticking = self._is_pumping = self._is_closed = False
        self._is_long = self._is_long_at_peer = False
        self._tick = self._on_until = self._lossy_until = self._dial_at = self._failures = 0
        self._retransmitted = self._small_bytes = self._unacked_bytes = self._reads = 0
        self._last_elsewhere = 0  # the highest number that has taken a subflow
        self._lag_s = 0.0

    @property
    def subflows(self) -> list[Subflow]:
        """The connections beside the primary one."""
        return self._bulk + self._small

    @property
    def held_bytes(self) -> int:
        """The received bytes that are not yet delivered."""
        return self._resequencer.held_bytes + sum(len(it.chunks) for it in (self.primary, *self.subflows))

    @property
    def hears_subflows(self) -> bool:
        """True if the peer has just been heard on another connection than the primary one."""
        return any(it.silent_ticks <= 2 for it in self.subflows)

    def accept(self, token: bytes) -> None:
        """Accept the peer's offer. Whoever knows the token may add subflows."""
        self.token = token
        self._is_long = tcp_state(self.primary.writer.socket).rtt_min_s >= LONG_RTT_S
        self.primary.write(record(bytes((ACCEPT,)), token) + self._ack_record())

    def close(self) -> None:
        """End the subflows, and drop all frames."""
        self._is_closed, self.is_on, self.token = True, False, b""
        for it in self.subflows:
            self.remove(it)
        self.scheduler.discard()
        self.scheduler, self._resequencer = Scheduler(), Resequencer()
        self._on_frames, self._dial = lambda frames: None, None
        self.primary.close()

    # congestion

    def takes(self, frames: Sequence[bytes]) -> bool:
        """Turn on if frames include a large one, and would not leave at once. Return `is_on`."""
        if self.token and not self.is_on and max(map(len, frames), default=0) > LARGE_BYTES:
            writer = self.primary.writer
            state = tcp_state(writer.socket)
            room = state.window_bytes - state.unacked_segments * state.segment_bytes + rate_of(state) * QUANTUM_S
            has_backlog = writer.is_blocked or state.unsent_bytes > BATCH_BYTES  # a proxy may hide a thin link
            if has_backlog or (state.window_bytes and state.unsent_bytes + sum(map(len, frames)) > room):
                self._turn_on(state)
        return self.is_on

    def look(self, state: TcpState) -> None:
        """Take the state of the primary connection. The owner calls this a few times a second while it writes."""
        has_lost, self._retransmitted = state.retransmitted != self._retransmitted, state.retransmitted
        if self.token and state.rtt_min_s >= LONG_RTT_S:
            if has_lost:
                self._lossy_until = self._tick + LOSSY_TICKS
            if state.unsent_bytes > LARGE_BYTES or (has_lost and state.unacked_segments >= BUSY_SEGMENTS):
                self._turn_on(state)

    def _turn_on(self, state: TcpState) -> None:
        self._on_until = self._tick + ON_TICKS_MIN
        if not self.is_on:
            self.is_on, self._is_fenced = True, False
            self.primary.pace(min(rate_of(state), BATCH_BYTES / QUANTUM_S), self._lag_s)
            self._keep_ticking()

    def _turn_off_if_idle(self) -> None:
        """A plain frame is delivered at once, so all earlier frames must be ahead of it on the primary connection."""
        is_in_order = self.scheduler.acknowledged >= self._last_elsewhere and self.primary.sending is None
        is_needed = self._tick < self._on_until or any(it.own for it in self._demands.values())
        if self.is_on and is_in_order and self.scheduler.is_empty and not is_needed:
            self.is_on, self.primary.quantum = False, 0
            self.primary.limit_unsent(NO_LOWAT)

    # sending

    def put(self, frame: bytes, flow: Flow) -> None:
        """Queue a frame."""
        if not self._is_fenced:
            self._is_fenced = True
            self.primary.write(record(DATA_HEAD.pack(WHOLE, self.scheduler.fence(), 1)))
        self.scheduler.put(frame, flow)

    def pump(self) -> None:
        """Write as much as the connections take."""
        if self.is_on and not self._is_pumping:
            self._is_pumping = True
            try:
                while self._write_small() | self._write_bulk():
                    pass
            finally:
                self._is_pumping = False

    def _write_small(self) -> bool:
        """Parts take their subflows if there are any, and all else takes the primary connection."""
        primary, small = self.primary, tuple(self._small)
        if self._small_bytes >= SMALL_QUANTA * primary.quantum and not primary.writer.is_blocked:
            self._small_bytes = 0
            self._write_chunk(primary)
        size = self._write_quantum(primary, MESSAGE_BAND if small else ALL_BANDS)
        self._small_bytes += size
        for index in {band % len(small) for band in self.scheduler.part_bands} if small else ():
            size += self._write_quantum(small[index], slice(index, PART_BANDS, len(small)))
        return size > 0

    def _write_quantum(self, subflow: Subflow, bands: slice) -> int:
        records, size, room = [], 0, 0 if subflow.writer.is_blocked else subflow.quantum
        while size < room and (it := self.scheduler.take(bands, is_bulk=False)) is not None:
            self._assign(it, subflow)
            records.append(record(DATA_HEAD.pack(WHOLE, it.number, it.number - it.follows), it.frame))
            size += len(it.frame)
        if records:
            subflow.write(b"".join(records))
        return size

    def _write_bulk(self) -> bool:
        return sum(self._write_chunk(it) for it in (self.primary, *self._bulk) if not it.writer.is_blocked) > 0

    def _write_chunk(self, subflow: Subflow) -> bool:
        it = subflow.sending
        if it is None and subflow in (carriers := self._bulk or [self.primary]):
            it = self.scheduler.take(slice(carriers.index(subflow), None, len(carriers)), is_bulk=True)
        if it is not None:
            self._assign(it, subflow)
            subflow.write_chunk(it)
        return it is not None

    def _assign(self, it: Outgoing, subflow: Subflow) -> None:
        it.carrier = subflow
        if subflow is not self.primary:
            self._last_elsewhere = max(self._last_elsewhere, it.number)

    async def settle(self, poll: Callable[[], object] = lambda: None) -> None:
        """Before a close, wait while messages are on their way and the peer is heard. It calls `poll` meanwhile.

        The kernel cannot finish that work: an acknowledgement to a closed socket resets the connection.
        """
        give_up_s, reads = anyio.current_time() + SETTLE_S_MAX, -1
        with anyio.CancelScope() as scope:
            while self.scheduler.owes_messages and self.primary.writer.error is None:
                if reads != self._reads:
                    reads, rtt_s = self._reads, tcp_state(self.primary.writer.socket).rtt_s
                    scope.deadline = min(give_up_s, anyio.current_time() + SETTLE_SILENT_S + SILENT_RTTS * rtt_s)
                poll()
                await anyio.sleep(SETTLE_POLL_S)

    # receiving

    def unwrap(self, subflow: Subflow, frames: list[bytes], records: set[int]) -> list[bytes]:
        """Return the frames to deliver for what a `Framer` has cut, and clear its `records`. Raises `FrameError`."""
        due: list[bytes] = []
        subflow.silent_ticks, self._reads = 0, self._reads + 1
        for index, frame in enumerate(() if self._is_closed else frames):
            try:
                due += self._on_record(subflow, frame) if index in records else (frame,)
            except struct.error as error:
                raise FrameError("bad_length", f"expected a whole record, got {len(frame)} bytes") from error
        records.clear()
        if self._unacked_bytes >= ACK_BYTES:
            self._acknowledge(self.primary)
        return due

    def _on_record(self, subflow: Subflow, data: bytes) -> list[bytes]:
        """Records of an unknown kind are skipped."""
        if data[0] in (WHOLE, CHUNK, LAST_CHUNK):
            kind, number, distance = DATA_HEAD.unpack_from(data)
            subflow.owes_ack, self._unacked_bytes = True, self._unacked_bytes + len(data)
            self._keep_ticking()
            rest = memoryview(data)[DATA_HEAD.size :]
            frame = bytes(rest) if kind == WHOLE else subflow.on_chunk(rest, is_last=kind == LAST_CHUNK)
            return [] if frame is None else self._resequencer.add(number, number - distance, frame)
        if data[0] == ACK:
            _, number, self._is_long_at_peer, bulk, small = ACK_FIELDS.unpack_from(data)
            self.scheduler.on_ack(number)
            self.pump()
            if subflow is self.primary and self._dial is not None:
                self._demands[True].of_peer, self._demands[False].of_peer = bulk, small
                self._meet_demands()
        elif data[0] == ACCEPT and not self.token:
            self.token = data[1:]
        return []

    def _acknowledge(self, subflow: Subflow) -> None:
        subflow.owes_ack = subflow.writer.buffered_bytes > 2 * ACK_BYTES  # for a peer that sends and never reads
        if not subflow.owes_ack:
            self._unacked_bytes = 0
            subflow.write(self._ack_record())

    def _ack_record(self) -> bytes:
        bulk, small = self._demands[True].own, self._demands[False].own
        return record(ACK_FIELDS.pack(ACK, self._resequencer.floor, self._is_long, bulk, small))

    # ticks

    def _keep_ticking(self) -> None:
        if not self._is_ticking:
            self._is_ticking = True
            self._start_soon(self._run_ticks)

    async def _run_ticks(self) -> None:
        while not self._is_closed:
            began_s = anyio.current_time()
            await anyio.sleep(TICK_S)
            self._on_tick(max(TICK_S, anyio.current_time() - began_s))
            if not (self.is_on or self.subflows or self.primary.owes_ack):
                break
        self._is_ticking = False

    def _on_tick(self, took_s: float) -> None:
        self._tick += 1
        self._lag_s = max(took_s - TICK_S, self._lag_s * 0.9)
        primary, state = self.primary, tcp_state(self.primary.writer.socket)
        self.look(state)
        self._is_long = state.rtt_min_s >= LONG_RTT_S
        self._update_demands()
        for it in self.subflows:
            it.silent_ticks += 1
            primary.owes_ack |= it.owes_ack  # it is the one connection that cannot be lost
            if it.silent_ticks > SILENT_TICKS + SILENT_RTTS * state.rtt_s / TICK_S:
                self.remove(it)
        is_heartbeat = not self._tick % HEARTBEAT_TICKS and bool(self.subflows or self.is_on)
        for it in (primary, *self.subflows):
            if self.is_on:
                it.pace(it.written_bytes / took_s, self._lag_s)
            it.written_bytes = 0
            if it.owes_ack or (is_heartbeat and not it.writer.buffered_bytes):
                self._acknowledge(it)
        self._meet_demands()
        self._turn_off_if_idle()

    def _update_demands(self) -> None:
        streams = self.scheduler.end_interval()
        has_bulk = any(it.sending for it in (self.primary, *self._bulk))
        has_bulk = has_bulk or any(it.written_bytes > LARGE_BYTES for it in self._bulk)
        bulk, small = self.scheduler.busy_bands or int(has_bulk), streams if self._tick < self._lossy_until else 0
        for demand, count in ((self._demands[True], bulk), (self._demands[False], small)):
            before = demand.own
            demand.update(count if self._is_long and self._is_long_at_peer else 0, self._tick)
            self.primary.owes_ack |= demand.own != before

    # subflows

    def add(self, subflow: Subflow) -> bool:
        """Use a connection that has joined. Return False if there are enough."""
        same = self._bulk if subflow.is_bulk else self._small
        if self._is_closed or len(same) >= self._demands[subflow.is_bulk].limit:
            return False
        same.append(subflow)
        subflow.pace(0.0, self._lag_s)
        self._acknowledge(subflow)
        self._keep_ticking()
        self.pump()
        return True

    def remove(self, subflow: Subflow) -> None:
        """Close a subflow, and repeat its frames on the others. Idempotent."""
        if subflow in (same := self._bulk if subflow.is_bulk else self._small):
            same.remove(subflow)
            self.primary.owes_ack = True
            subflow.close()
            self.scheduler.repeat(subflow)
            self.pump()

    def _meet_demands(self) -> None:
        for is_bulk, demand in self._demands.items() if self._dial is not None else ():
            same = self._bulk if is_bulk else self._small
            for it in () if demand.count else tuple(same):
                self.remove(it)
            while len(same) + demand.dialing < demand.count and self._tick >= self._dial_at:
                demand.dialing += 1
                self._start_soon(partial(self._run_subflow, is_bulk=is_bulk))

    async def _run_subflow(self, *, is_bulk: bool) -> None:
        """Dial a subflow, and read it until it ends. Back off if that is before it is no longer needed."""
        demand, dialed = self._demands[is_bulk], None
        try:
            with anyio.move_on_after(JOIN_S), suppress(OSError, ValueError, ForbiddenError, anyio.ClosedResourceError):
                if self._dial is not None:
                    dialed = DialedSubflow(
                        await self._dial(), self.pump, self.unwrap, self._start_soon, self._on_frames, is_bulk=is_bulk
                    )
                    await dialed.join(self.token)
            demand.dialing -= 1
            if dialed is not None and dialed.has_joined and self.add(dialed.subflow):
                await dialed.readiness.run()
                if dialed.fault:
                    self.primary.writer.fail(ConnectionAbortedError(dialed.fault))
        finally:
            if dialed is not None:
                self.remove(dialed.subflow)
                dialed.subflow.close()
        if len(self._bulk if is_bulk else self._small) + demand.dialing >= demand.count:
            self._failures = 0
        elif self._tick >= self._dial_at:
            self._dial_at, self._failures = self._tick + REDIAL_TICKS.delay(self._failures), self._failures + 1
