"""One TCP connection of a client to a hub.

The first frame of an event-loop iteration is written at once. Further frames are coalesced into bursts, and flushed at
the end of the iteration. The reaction to a lone message begins no burst, which spares the event loop an iteration.
"""

import socket
import struct
import time
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from math import inf
from ssl import SSLContext

import anyio
from anyio.abc import TaskGroup
from msgspec import Struct

from mpreg_client.connection.clock_offset import ClockOffset
from mpreg_client.connection.remedies import explain, remedy_of
from mpreg_client.keys.write_order import HubClock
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
from mpreg_core.errors import ForbiddenError, UnavailableError, WrongFederationError
from mpreg_core.frames.codec import CLIENT_CHANNEL, DECODE_ERRORS, FrameEncoder, channel_decoder
from mpreg_core.frames.framing import HEADER, Framer, framed
from mpreg_core.limits import OUTBOX_BYTES_MAX, WIRE_VERSION
from mpreg_core.names import Endpoint
from mpreg_core.sockets import (
    WOULD_BLOCK,
    DropDetector,
    Readiness,
    bound_retransmission,
    dial,
    end_of_turn,
    end_writing,
    keep_alive,
    reason_of,
    receive,
    secure,
    tcp_state,
)
from mpreg_core.sockets.keepalive import DROPPED, wait_for_reply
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

    def __init__(self, connected: socket.socket, frames: FrameEncoder) -> None:
        self.hub = self.next_hub = self.name = ""
        self.default_scope: Scope = "federation"  # the hub's
        self.clock = HubClock()
        self.has_shortcuts = self.has_metadata = self.has_balancers = False
        self.rtt_ns = 0
        self.heard_at = time.monotonic()
        self.left = anyio.Event()
        self._offset = ClockOffset()
        self._exchanged_s = self._checked_s = -inf
        self._acked_bytes = 0
        self._socket = connected
        self._frames = frames
        self._framer = Framer()
        self._readiness = Readiness(connected, self._receive)
        self._on_messages: Callable[[Sequence[Struct]], None] = lambda messages: None
        self._tasks: TaskGroup | None = None
        self._early: list[Struct] = []
        self._broken = ""
        self._out: deque[bytes] = deque()
        self._out_bytes = 0
        self._rest: bytes | memoryview = b""  # of a write that did not fit
        self._is_full = False  # the socket's buffer is full, and a task waits for it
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
    ) -> "Link":
        """Connect and send `ClientHello`. Raises `BrokenLinkError`, or the error with which the hub refused.

        The address of a shortcut may lead to another machine from here. So only the hub `shortcut_to` gets the token.
        """
        try:
            connected = await _connect(Endpoint(host, port), federation, tls)
        except (OSError, ValueError) as error:
            raise BrokenLinkError(explain(error)) from error
        link, hint = cls(connected, FrameEncoder(CLIENT_CHANNEL, name)), MAYBE_TLS if tls is None else MAYBE_REVOKED
        link.name = name
        try:
            padding = bytes(PADDING_BYTES if shortcut_to else 0)
            if shortcut_to and await link._exchange(Ping(True, padding), hint) != Pong(False, shortcut_to, padding):
                raise BrokenLinkError(f"another program listens at {Endpoint(host, port)}")
            link._on_welcome(
                await link._exchange(
                    ClientHello(federation, WIRE_VERSION, token, bool(shortcut_to), has_metadata=True, home=home), hint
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
        self._exchanged_s = seconds(sent_ns)
        self.put(message)
        while not self._early:
            try:
                await wait_for_reply(self._socket)
                is_on = self._take(receive(self._socket, self._framer.read_bytes))
            except WOULD_BLOCK:
                continue
            except OSError as error:
                raise BrokenLinkError(explain(error) + ("" if remedy_of(error) else hint)) from error
            if not is_on:
                raise BrokenLinkError(self._broken + hint if self._broken == CLOSED else self._broken)
        self.rtt_ns = time.monotonic_ns() - sent_ns
        return self._early.pop(0)

    def _on_welcome(self, welcome: Struct) -> None:
        if not isinstance(welcome, ClientWelcome):
            raise BrokenLinkError(f"expected a welcome, got {type(welcome).__name__}")
        if welcome.code:
            advice = OTHER_FEDERATION if welcome.code == WrongFederationError.code else ""
            raise error_of(welcome.code, welcome.message + advice, welcome.node)
        self.hub, self.default_scope, self.has_shortcuts = welcome.node, welcome.default_scope, welcome.has_shortcuts
        self.has_metadata, self.has_balancers = welcome.has_metadata, welcome.has_balancers
        self.clock.set(welcome.wall_ms)
        if welcome.now_ns:
            self._offset.on_round_trip(self._exchanged_s, seconds(welcome.now_ns), time.monotonic())

    async def run(self, tasks: TaskGroup, on_messages: Callable[[Sequence[Struct]], None]) -> None:
        """Dispatch received messages until the connection ends or `on_messages` raises. Raises `BrokenLinkError`."""
        self._tasks, self._on_messages, self._later = tasks, on_messages, end_of_turn(tasks)
        try:
            self._write()
            if self._early:
                early, self._early = self._early, []
                on_messages(early)
            await self._readiness.run()
        finally:
            self._tasks = self._later = None
        raise BrokenLinkError(self._broken or CLOSED)

    async def watch(self, every_s: float) -> None:
        """Raise `BrokenLinkError` once a firewall has dropped the connection."""
        detector = DropDetector()
        while not (tcp_state(self._socket).missed and await detector.is_dropped(self._socket)):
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
        self.put(Ping(sent_ns=time.monotonic_ns() if self._offset.is_known else 0))

    def on_pong(self, pong: Pong) -> None:
        """Handle the response to `ping`."""
        if pong.now_ns:
            self._offset.on_round_trip(seconds(pong.sent_ns), seconds(pong.now_ns), time.monotonic())

    def check_clock(self) -> None:
        """Measure the offset again after a request has expired: the clock of a suspended machine stands still."""
        if self._offset.is_known and self._tasks is not None and time.monotonic() >= self._checked_s + CHECK_CLOCK_S:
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
        is_on = self._take(chunk)
        if self._early:
            messages, self._early = self._early, []
            self._is_reacting = len(messages) == 1
            self._on_messages(messages)
        return not is_on

    def _take(self, chunk: bytes) -> bool:
        """Decode received bytes, and skip frames that do not decode. Return False at the end of the stream."""
        if not chunk:
            self._broken = CLOSED
            return False
        frames = self._framer.feed(chunk)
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

    # sending

    def put(self, message: Struct) -> None:
        """Queue a message. Raises `UnavailableError` for a request or a publication if the send buffer is full.

        Other messages must reach the hub: they are small, or have awaited `wait_writable`. If even those overflow the
        buffer, the connection ends.
        """
        frame = self._frames.encode(message)
        out_bytes = self._out_bytes + len(frame)
        if out_bytes > OUTBOX_BYTES_MAX:
            full = f"{self._out_bytes} bytes wait to be sent to {self.hub} already"
            if isinstance(message, ClientRequest | Publish):
                raise UnavailableError(f"{full}; retry when the send buffer has drained", where=self.hub)
            if self._out_bytes > 2 * OUTBOX_BYTES_MAX:
                self._broken = full
                self._readiness.stop()
                return
        self._out.append(frame)
        self._out_bytes = out_bytes + HEADER.size
        if self._later is None:
            self._write()
        elif not self._in_turn and not self._is_full:
            self._write()
            if self._is_reacting:
                self._is_reacting = False
            else:
                self._in_turn = True
                self._later(self._end_turn)
        elif len(self._out) >= BURST and not self._is_full:
            self._write()

    @property
    def is_writable(self) -> bool:
        """True if the send buffer is below its limit."""
        return self._out_bytes < OUTBOX_BYTES_MAX

    async def wait_writable(self) -> None:
        """Wait until the send buffer is below its limit."""
        while self._out_bytes >= OUTBOX_BYTES_MAX:
            if self._writable is None:
                self._writable = anyio.Event()
            await self._writable.wait()

    def put_part(self, call: int | str, payload: bytes, has_items: bool) -> None:
        """Queue a `Part`."""
        self.put(Part(call, payload, has_items))

    @property
    def has_room_for_parts(self) -> bool:
        """True unless the backlog is so long that items should wait, and leave the buffer to requests and replies."""
        return self._out_bytes < PARTS_BACKLOG_BYTES

    async def wait_for_room(self) -> None:
        """Wait until the backlog has moved, or for a moment: the call may get another path."""
        if self._writable is None:
            self._writable = anyio.Event()
        with anyio.move_on_after(FLUSH_S):
            await self._writable.wait()

    def _end_turn(self) -> None:
        self._in_turn = False
        if not self._is_full:
            self._write()

    def _write(self) -> bool:
        """Write as much of the buffer as the socket takes now. Return True if that was all."""
        while self._rest or self._out:
            if not self._rest:
                self._rest = framed(self._out)
                self._out.clear()
            try:
                sent = self._socket.send(self._rest)
            except WOULD_BLOCK:
                if self._tasks is not None and not self._is_full:
                    self._is_full = True
                    self._tasks.start_soon(self._write_backlog)
                return False
            except OSError as error:
                self._broken = reason_of(error)
                self._readiness.stop()
                return False
            self._rest = memoryview(self._rest)[sent:] if sent < len(self._rest) else b""
            self._out_bytes -= sent
            if self._writable is not None and self._out_bytes < OUTBOX_BYTES_MAX:
                self._writable.set()
                self._writable = None
        return True

    async def _write_backlog(self) -> None:
        with suppress(anyio.ClosedResourceError):
            try:
                while not self._broken:
                    await anyio.wait_writable(self._socket)
                    self.heard_at = time.monotonic()
                    if self._write():
                        return
            finally:
                self._is_full = False

    async def flush(self, timeout_s: float) -> None:
        """Wait until the buffer is written, or the time is up."""
        with anyio.move_on_after(timeout_s, shield=True):
            while not self._broken and not self._write():
                await anyio.sleep(FLUSH_LOOK_S)

    def discard_at_close(self) -> None:
        """Have `close` reset the connection. Else the system would go on sending requests that nobody waits for."""
        with suppress(OSError):
            self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))

    async def close(self) -> None:
        """Close the connection. Buffered frames are written first, if that does not block."""
        try:
            await self.flush(FLUSH_S)
        finally:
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


def _decoded(frame: bytes) -> Struct | None:
    try:
        whole = _decode(frame)
    except DECODE_ERRORS:
        return None
    return whole.body if (whole.channel, whole.version) == (CLIENT_CHANNEL, WIRE_VERSION) else None
