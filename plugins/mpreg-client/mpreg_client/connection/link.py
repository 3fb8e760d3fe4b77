"""One TCP connection of a client to a hub.

The first frame of an event-loop iteration is written at once. Further frames are coalesced into bursts, and flushed at
the end of the iteration. The reaction to a lone message begins no burst, which spares the event loop an iteration.
While the connection is congested, its `Multiplexer` decides which frame goes next.
"""

import socket
import struct
import time
from collections import deque
from collections.abc import Awaitable, Callable, Hashable, Sequence
from contextlib import suppress
from functools import partial
from math import inf
from ssl import SSLContext

import anyio
from anyio.abc import TaskGroup
from msgspec import Struct

from mpreg_client.connection.clock_offset import ClockOffset
from mpreg_client.connection.environment import check_plain_token
from mpreg_client.connection.reloading import files_of
from mpreg_client.connection.remedies import explain, remedy_of
from mpreg_client.flow_control.call_windows import CallWindows
from mpreg_client.keys.write_order import HubClock
from mpreg_client.wire.flows import flow_of
from mpreg_client.wire.frames import (
    PADDING_BYTES,
    TO_CLIENT,
    Call,
    ClientHello,
    ClientRequest,
    ClientWelcome,
    Part,
    Ping,
    Pong,
    Publish,
)
from mpreg_client.wire.outcomes import error_of
from mpreg_core.api.identity import identify
from mpreg_core.api.state import Scope
from mpreg_core.errors import ForbiddenError, UnavailableError, WrongFederationError, WrongVersionError
from mpreg_core.frames.codec import CLIENT_CHANNEL, DECODE_ERRORS, FrameEncoder, FrameError, channel_decoder
from mpreg_core.frames.framing import LARGE_BYTES, Framer, framed
from mpreg_core.limits import OUTBOX_BYTES_MAX, OUTBOX_PARTS_BYTES_MAX, PROTOCOL_VERSION, WIRE_VERSION
from mpreg_core.names import Endpoint
from mpreg_core.sockets import (
    WOULD_BLOCK,
    DropDetector,
    Multiplexer,
    Readiness,
    Writer,
    bound_retransmission,
    dial,
    end_of_turn,
    end_writing,
    endpoint_of,
    keep_alive,
    reason_of,
    receive,
    secure,
    tcp_state,
    with_offer,
)
from mpreg_core.sockets.keepalive import DROPPED, wait_for_reply
from mpreg_core.sockets.writer import Task
from mpreg_core.units import MS_PER_S, NS_PER_S, seconds

FLUSH_S, FLUSH_LOOK_S = 0.2, 0.001
BURST = 16
"""Frames per write within one iteration, so that the hub can begin with them meanwhile."""

PARTS_BACKLOG_BYTES = 256 * 1024

CHECK_CLOCK_S = 0.25
"""Least time between two pings that expired requests cause."""

KEEPALIVE_S, GIVE_UP_S = 15, 60.0
"""For the kernel, which keeps the connection alive while this program is blocked. A hub keeps a session as long."""

CLOSED = "the hub closed the connection"
MAYBE_TLS = "; if it speaks TLS, name its authority by ca_file or MPREG_CA_FILE"
"""Added if a hub hangs up on a client that does not speak TLS."""

MAYBE_REVOKED = "; if the client's certificate is revoked or of another federation, create another: see the hub's log"
"""Added if a hub hangs up after the TLS handshake."""

OTHER_FEDERATION = "; correct the client's option `federation`, or name hubs of your own federation"

_decode = channel_decoder(TO_CLIENT)


class BrokenLinkError(Exception):
    """The connection is broken."""


class Link:
    """An open connection that `hub` has welcomed. `run` must be running.

    `heard_at` is when bytes last arrived, or when the hub last accepted buffered bytes. The owner sets `left` when it
    moves to another hub: then only calls in flight go on. It sets `next_hub` once it has that one. `rtt_ns` is the
    round trip of the handshake, and `name` is the client's.
    """

    def __init__(
        self, connected: socket.socket, frames: FrameEncoder, dial_again: Callable[[], Awaitable[socket.socket]]
    ) -> None:
        self.hub = self.next_hub = self.name = self.region = ""
        self.address = "", 0  # as it was dialed
        self.default_scope: Scope = "federation"  # the hub's
        self.clock = HubClock()
        self.rtt_ns = 0
        self.heard_at = time.monotonic()
        self.windows = CallWindows()
        self.left = anyio.Event()
        self._offset = ClockOffset()
        self._exchanged_s = self._checked_s = -inf
        self._acked_bytes = 0
        self._socket = connected
        self._frames = frames
        self._framer = Framer(takes_records=True)
        self._writer = Writer(connected, self._start_soon, self._on_writable, self._on_write_error)
        self._multiplexer = Multiplexer(self._writer, self._start_soon, self._on_subflow_frames, dial_again)
        self._unstarted: list[Task] = []  # tasks that wait for `run`
        self._readiness = Readiness(connected, self._receive)
        self._on_messages: Callable[[Sequence[Struct]], None] = lambda messages: None
        self._tasks: TaskGroup | None = None
        self._early: list[Struct] = []
        self._broken = ""
        self._out: deque[bytes] = deque()
        self._writable: anyio.Event | None = None  # what `wait_writable` waits for
        self._in_turn = False  # something was written in this turn; its end is awaited
        self._is_reacting = False  # a lone message has come, and nothing was written since
        self._later: Callable[[Callable[[], None]], object] | None = None

    @classmethod
    async def open(
        cls,
        host: str,
        port: int,
        name: str,
        federation: str,
        token: str,
        tls: SSLContext | None,
        shortcut_to: str = "",
        home: str = "",
    ) -> Link:
        """Connect and send `ClientHello`. Raises `BrokenLinkError`, `ConfigError`, or the hub's refusal.

        The address of a shortcut may lead to another machine from here. So only the hub `shortcut_to` gets the token.
        """
        try:
            connected = await _connect(Endpoint(host, port), federation, tls)
        except (OSError, ValueError) as error:
            raise BrokenLinkError(explain(error, files_of(tls).ca)) from error
        link = cls(connected, FrameEncoder(CLIENT_CHANNEL, name), partial(_connect_again, connected, federation, tls))
        link.name, link.address = name, (host, port)
        hint = MAYBE_TLS if tls is None else MAYBE_REVOKED
        try:
            if token and tls is None:
                check_plain_token(_peer_of(connected), "name the federation's CA by ca_file or MPREG_CA_FILE")
            padding = bytes(PADDING_BYTES if shortcut_to else 0)
            if shortcut_to and await link._exchange(Ping(True, padding), hint) != Pong(False, shortcut_to, padding):
                raise BrokenLinkError(f"another program listens at {Endpoint(host, port)}")
            link._on_welcome(
                await link._exchange(
                    ClientHello(federation, WIRE_VERSION, token, bool(shortcut_to), True, home, PROTOCOL_VERSION),
                    hint,
                )
            )
        except BaseException:
            connected.close()
            raise
        keep_alive(connected, KEEPALIVE_S, GIVE_UP_S)
        bound_retransmission(connected, GIVE_UP_S)
        return link

    async def _exchange(self, message: Struct, hint: str) -> Struct:
        """Send a message of the handshake, and read the response. `hint` tells people why the hub may hang up."""
        sent_ns = time.monotonic_ns()
        frame, is_first, self._exchanged_s = self._frames.encode(message), self._exchanged_s == -inf, seconds(sent_ns)
        self._writer.write(framed([with_offer(frame) if is_first else frame]))
        while not self._early:
            try:
                await wait_for_reply(self._socket)
                is_open = self._take(receive(self._socket, self._framer.read_bytes))
            except WOULD_BLOCK:
                continue
            except OSError as error:
                raise BrokenLinkError(explain(error) + ("" if remedy_of(error) else hint)) from error
            if not is_open:
                raise BrokenLinkError(self._broken + hint if self._broken == CLOSED else self._broken)
        self.rtt_ns = time.monotonic_ns() - sent_ns
        return self._early.pop(0)

    def _on_welcome(self, welcome: Struct) -> None:
        if not isinstance(welcome, ClientWelcome):
            raise BrokenLinkError(f"expected a welcome, got {type(welcome).__name__}")
        if welcome.code:
            advice = OTHER_FEDERATION if welcome.code == WrongFederationError.code else ""
            raise error_of(welcome.code, welcome.message + advice, welcome.node)
        if not welcome.region:
            message = "expected a hub of release 0.5.0 or later, got an older one: upgrade it through 0.5.0"
            raise WrongVersionError(message, where=welcome.node)
        self.hub, self.default_scope, self.region = welcome.node, welcome.default_scope, welcome.region
        self.clock.set(welcome.wall_ms)
        self._offset.on_round_trip(self._exchanged_s, seconds(welcome.now_ns), time.monotonic())

    async def run(self, tasks: TaskGroup, on_messages: Callable[[Sequence[Struct]], None]) -> None:
        """Dispatch received messages until the connection ends or `on_messages` raises. Raises `BrokenLinkError`."""
        self._tasks, self._on_messages, self._later = tasks, on_messages, end_of_turn(tasks)
        try:
            while self._unstarted:
                tasks.start_soon(self._unstarted.pop())
            if self._early:
                early, self._early = self._early, []
                on_messages(early)
            await self._readiness.run()
        finally:
            self._tasks = self._later = None
        raise BrokenLinkError(self._broken or CLOSED)

    def _start_soon(self, task: Task) -> None:
        if self._tasks is None:
            self._unstarted.append(task)
        else:
            self._tasks.start_soon(task)

    async def watch(self, every_s: float) -> None:
        """Raise `BrokenLinkError` once a firewall has dropped the connection."""
        detector = DropDetector()
        while not ((state := tcp_state(self._socket)).missed and await detector.is_dropped(self._socket)):
            self._multiplexer.look(state)
            await anyio.sleep(every_s)
        raise BrokenLinkError(DROPPED)

    def is_uploading(self) -> bool:
        """True if the kernel has a backlog that has moved since the last call. A ping would wait behind it."""
        state, before = tcp_state(self._socket), self._acked_bytes
        self._acked_bytes = state.acked_bytes
        return state.unsent_bytes > 0 and state.acked_bytes != before

    # deadlines

    def ping(self) -> None:
        """Send a keepalive, which also measures the offset of the hub's clock."""
        self.put(Ping(sent_ns=time.monotonic_ns()))

    def on_pong(self, pong: Pong) -> None:
        """Handle the response to `ping`."""
        if pong.now_ns:
            self._offset.on_round_trip(seconds(pong.sent_ns), seconds(pong.now_ns), time.monotonic())

    def check_clock(self) -> None:
        """Measure the offset again after a request has expired: the clock of a suspended machine stands still."""
        if self._tasks is not None and time.monotonic() >= self._checked_s + CHECK_CLOCK_S:
            self._checked_s = time.monotonic()
            self.ping()

    def deadline_of(self, call: Call, now_s: float) -> float:
        """Return the deadline of a call that has just been read, on this program's clock."""
        latest_s = now_s + call.budget_ms / MS_PER_S
        if not call.deadline_ns:
            return latest_s
        hub_s, budget_s = call.deadline_ns / NS_PER_S, (call.budget_ms + 1) / MS_PER_S  # the hub rounds down
        self._offset.on_timestamp(hub_s - budget_s, now_s)
        deadline_s = self._offset.to_client(hub_s, now_s)
        if deadline_s < now_s + budget_s / 2:
            self.check_clock()
        return deadline_s if deadline_s < latest_s else latest_s

    def hub_time_ns(self, time_s: float, now_s: float) -> int:
        """Return a time of this program on the hub's clock, or 0 if it is unknown."""
        hub_ns = self._offset.to_hub(time_s, now_s) * NS_PER_S
        return int(hub_ns) if 0.0 < hub_ns < 2.0**63 else 0

    # receiving

    def _receive(self) -> bool:
        """Read from the socket. Return True at the end of the stream."""
        try:
            chunk = receive(self._socket, self._framer.read_bytes)
        except WOULD_BLOCK:
            return False
        except OSError as error:
            self._broken = reason_of(error)
            return True
        self.heard_at = time.monotonic()
        is_open = self._take(chunk)
        if self._early:
            messages, self._early = self._early, []
            self._is_reacting = len(messages) == 1
            self._on_messages(messages)
        return not is_open

    def _take(self, chunk: bytes) -> bool:
        """Decode received bytes, and skip frames that do not decode. Return False at the end of the stream."""
        if not chunk:
            self._broken = CLOSED
            return False
        frames = self._framer.feed(chunk)
        if self._framer.records:
            try:
                frames = self._multiplexer.unwrap(self._multiplexer.primary, frames, self._framer.records)
            except FrameError as error:
                self._broken = error.detail
                return False
            self._wake_writers()
        try:
            self._early += [
                it.body for it in map(_decode, frames) if it.channel == CLIENT_CHANNEL and it.version == WIRE_VERSION
            ]
        except DECODE_ERRORS:  # of a newer hub
            self._early += [message for message in map(_decoded, frames) if message is not None]
        if self._framer.fault:
            is_http = chunk.startswith(b"HTTP/")
            said = "an answer in HTTP" if is_http else f"other bytes ({self._framer.fault})"
            self._broken = f"expected frames, got {said}; is this the routing_port of a hub?"
        return not self._framer.fault

    def _on_subflow_frames(self, frames: list[bytes]) -> None:
        self.heard_at = time.monotonic()
        self._wake_writers()
        if messages := [message for message in map(_decoded, frames) if message is not None]:
            self._on_messages(messages)

    # sending

    def put(self, message: Struct, caller: Hashable = None) -> None:
        """Queue a message. Raises `UnavailableError` for a request or a publication if the send buffer is full.

        Other messages must reach the hub: they are small, or have awaited `wait_writable`. If even those overflow the
        buffer, the connection ends. The parts for one `caller` together get one share of the bandwidth.
        """
        frame = self._frames.encode(message)
        size, multiplexer = len(frame), self._multiplexer
        if multiplexer.is_on or self._writer.is_blocked or size > LARGE_BYTES:
            if not self._admits(message, size):
                return
            if multiplexer.takes((frame,)):
                self._write()
                multiplexer.put(frame, flow_of(message, caller))
                multiplexer.pump()
            else:
                self._out.append(frame)
                self._write()
            return
        self._out.append(frame)
        if self._later is None:
            self._write()
        elif not self._in_turn:
            self._write()
            if self._is_reacting:
                self._is_reacting = False
            else:
                self._in_turn = True
                self._later(self._end_turn)
        elif len(self._out) >= BURST:
            self._write()

    def _admits(self, message: Struct, size: int) -> bool:
        if (backlog := self._backlog_bytes) + size <= OUTBOX_BYTES_MAX:
            return True
        full = f"{backlog} bytes wait to be sent to {self.hub} already"
        if isinstance(message, ClientRequest | Publish):
            raise UnavailableError(f"{full}; retry when the send buffer has drained", where=self.hub)
        if backlog > 2 * OUTBOX_BYTES_MAX:
            self._broken = full
            self._readiness.stop()
        return backlog <= 2 * OUTBOX_BYTES_MAX

    @property
    def _backlog_bytes(self) -> int:
        return self._writer.buffered_bytes + self._multiplexer.scheduler.waiting_bytes

    @property
    def is_writable(self) -> bool:
        """True if the send buffer is below its limit."""
        return not (self._writer.is_blocked or self._multiplexer.is_on) or self._backlog_bytes < OUTBOX_BYTES_MAX

    async def wait_writable(self) -> None:
        """Wait until the send buffer is below its limit."""
        while not self.is_writable:
            if self._writable is None:
                self._writable = anyio.Event()
            await self._writable.wait()

    def put_part(self, call: int | str, payload: bytes, has_items: bool, caller: Hashable = None) -> None:
        """Queue a `Part`."""
        self.put(Part(call, payload, has_items), caller)

    @property
    def has_room_for_parts(self) -> bool:
        """True unless the backlog is so long that items should wait, and leave the buffer to requests and replies."""
        if self._multiplexer.is_on:
            return self._multiplexer.scheduler.part_bytes < OUTBOX_PARTS_BYTES_MAX
        return self._writer.buffered_bytes < PARTS_BACKLOG_BYTES

    async def wait_for_room(self) -> None:
        """Wait until the backlog has moved, or for a moment: the call may get another path."""
        if self._writable is None:
            self._writable = anyio.Event()
        with anyio.move_on_after(FLUSH_S):
            await self._writable.wait()

    def _end_turn(self) -> None:
        self._in_turn = False
        self._write()

    def _write(self) -> None:
        if self._out:
            data = framed(self._out)
            self._out.clear()
            self._writer.write(data)

    def _on_writable(self) -> None:
        self.heard_at = time.monotonic()
        self._multiplexer.pump()
        self._wake_writers()

    def _wake_writers(self) -> None:
        if self._writable is not None and self.is_writable:
            self._writable.set()
            self._writable = None

    def _on_write_error(self, error: OSError) -> None:
        self._broken = reason_of(error)
        self._readiness.stop()

    async def flush(self, timeout_s: float) -> None:
        """Wait until the buffer is written, or the time is up."""
        self._write()
        with anyio.move_on_after(timeout_s, shield=True):
            self._writer.poll()
            while self._writer.is_blocked and self._writer.error is None and not self._broken:
                await anyio.sleep(FLUSH_LOOK_S)
                self._writer.poll()

    def _poll(self) -> None:
        """Write, and read acknowledgements, after `run` has ended."""
        self._writer.poll()
        if self._receive():
            self._writer.close()

    def discard_at_close(self) -> None:
        """Have `close` reset the connection. Else the system would go on sending requests that nobody waits for."""
        with suppress(OSError):
            self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))

    async def close(self) -> None:
        """Close the connection. If it is multiplexed, first wait up to 5 s until the hub has all messages."""
        self._on_messages = lambda messages: None
        try:
            if not self._broken:
                with anyio.CancelScope(shield=True):
                    await self._multiplexer.settle(self._poll)
            await self.flush(FLUSH_S)
        finally:
            self._multiplexer.close()
            self._unstarted.clear()
            self._readiness.stop()
            end_writing(self._socket)
            self._socket.close()


async def _connect(to: Endpoint, federation: str, tls: SSLContext | None) -> socket.socket:
    """Raises `OSError`, `ValueError`, `ForbiddenError` for a hub whose certificate is not that of a node."""
    connected = await dial(to)
    connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    if tls is None:
        return connected
    secured = await secure(connected, tls, server_side=False)
    try:
        hub = identify(secured.getpeercert(), federation)
        if hub is None or not hub.is_node:
            who = hub.subject if hub is not None else "nobody"
            raise ForbiddenError(f"expected the certificate of a node, got that of {who}", where=str(to))
    except BaseException:
        secured.close()
        raise
    return secured


def _peer_of(connected: socket.socket) -> str:
    try:
        return endpoint_of(connected.getpeername()).host
    except OSError as error:
        raise BrokenLinkError(reason_of(error)) from error


async def _connect_again(primary: socket.socket, federation: str, tls: SSLContext | None) -> socket.socket:
    """Connect to the same address: a name may have several."""
    return await _connect(endpoint_of(primary.getpeername()), federation, tls)


def _decoded(frame: bytes) -> Struct | None:
    try:
        whole = _decode(frame)
    except DECODE_ERRORS:
        return None
    return whole.body if (whole.channel, whole.version) == (CLIENT_CHANNEL, WIRE_VERSION) else None
