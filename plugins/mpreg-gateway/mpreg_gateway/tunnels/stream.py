"""One end of a tunnel. It behaves as a socket does, so the bytes take half a round trip in each direction.

An end pushes its bytes in numbered calls, and need not wait for a response before the next. The other end puts them
in order, and responds at once. If it holds too much, its response says so, and the sender waits for room.
"""

import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

import anyio

from mpreg_client.wire.services import GATEWAY_STREAM
from mpreg_core import MpregError
from mpreg_gateway.connections.streams import SWEEP_S, Stream, Streams
from mpreg_gateway.tunnels.calls import (
    POLL_S,
    TRANSIT_S,
    Close,
    Push,
    RelayError,
    StaleError,
    TunnelState,
    Watch,
    ask,
)
from mpreg_node import FeatureAccess

WINDOW_BYTES = 192 * 1024
"""The bytes that an end may have in flight. It also takes so many beyond those."""

EXTRA_CALLS_MAX = 128
"""The calls that all ends at a node may have in flight beyond one each. Further bytes wait, and then share a call."""

HELD_BYTES_MAX = 8 * WINDOW_BYTES
"""Only a faulty peer sends so much."""

CALL_S = 60.0
"""Timeout of a call, which may wait for a thin link. The gateway notices a silent hub sooner."""

CLOSED = TunnelState(error="the other node has closed the tunnel", is_unsent=True)


@dataclass(slots=True)
class Link:
    """The node that the ends of its tunnels share, and the `extra_calls` that they have in flight."""

    access: FeatureAccess
    extra_calls: int = 0


class TunnelStream(Stream):
    """One end of the tunnel `name`, whose other end is at `peer`.

    The hub's end knows whether its connection `is_stale`: the application has closed it.
    """

    def __init__(self, link: Link, streams: Streams, peer: str, name: str, on_close: Callable[[], object]) -> None:
        super().__init__(streams)
        self.peer, self.name, self._link, self._on_close = peer, name, link, on_close
        self.is_stale: Callable[[], bool] | None = None
        self.pushed = 0.0  # when bytes last came
        self._heard = 0.0  # the last sign of the hub, or the start of the watch
        self._early: dict[int, Push] = {}
        self._queued: list[bytes] = []
        self._sent = self._received = self._calls = self._bytes = 0
        self._is_reused = self._is_first_in_flight = False
        self._is_peer_full = self._is_watching = self._has_sent_eof = self._is_over = False
        self._failure: OSError | None = None  # of sending
        self._changed: anyio.Event | None = None
        self._scopes: set[anyio.CancelScope] = set()  # of the calls in flight

    def on_reuse(self) -> None:
        """Note that the next bytes begin a request. If the application gets none of them, `receive` says so."""
        self._is_reused = True

    async def receive(self, timeout_s: float) -> bytes:
        data = await super().receive(timeout_s)
        while not data and self._is_first_in_flight and self._failure is None:
            await self._wait()
        if not data and isinstance(self._failure, StaleError):
            raise self._failure
        return data

    def send_nowait(self, data: bytes) -> bytes:
        if self._failure or self._is_peer_full or self._bytes >= WINDOW_BYTES:
            return data
        self._queued.append(data)
        self._bytes, self._since = self._bytes + len(data), time.monotonic()
        self._flush()
        return b""

    async def send(self, data: bytes, timeout_s: float) -> None:
        if self.send_nowait(data):
            with anyio.fail_after(timeout_s):
                while self.send_nowait(data):
                    if self._failure is not None:
                        raise self._failure
                    await self._wait()

    async def send_eof(self, error: str = "") -> None:
        """End this direction, perhaps with an `error`, and wait until the other end has all bytes."""
        self._has_sent_eof = True
        self._flush()
        self._push(b"", error)
        while self._calls and self._failure is None:
            await self._wait()

    def close(self) -> None:
        if self in self._streams.open:
            is_peer_done = self._has_sent_eof and self.is_ended and self._error is None
            self._link.access.start_soon(self._linger, 0 if self._failure else TRANSIT_S, is_peer_done)
            if self._failure is None:
                self._has_sent_eof = True
                self._flush()
            self._failure = self._failure or ConnectionError(CLOSED.error)
            super().close()
            self._notify()

    def sweep(self, now: float) -> None:
        """Also watch the hub while the gateway reads. That shows a lost hub, and has the drain of each hub wait."""
        super().sweep(now)
        if self._is_watching and self._failure is None and now > max(self._heard, self.pushed) + POLL_S + TRANSIT_S:
            self._fail(RelayError(f"cannot be reached through {self.peer}: it does not respond"))
        elif self._waiter is not None and self.is_stale is None and not self._is_watching:
            self._is_watching, self._heard = True, now
            self._link.access.start_soon(self._watch)

    @property
    def has_failed(self) -> bool:
        return self._failure is not None

    @property
    def is_busy(self) -> bool:
        """True if a request may be running that the gateway does not watch yet."""
        return self.is_stale is not None and time.monotonic() - self.pushed < 2 * SWEEP_S

    # the calls of the other end

    async def on_call(self, call: object) -> TunnelState:
        if isinstance(call, Watch):
            with anyio.move_on_after(POLL_S):
                while self._failure is None and (self._is_full or not call.wants_room):
                    await self._wait()
        elif not isinstance(call, Push):
            self._fail(ConnectionError(CLOSED.error))
        elif call.is_first and self.is_stale is not None and self.is_stale():
            return TunnelState(error="closed the connection", is_unsent=True)
        elif self._held_bytes > HELD_BYTES_MAX:
            self._fail(RelayError(f"{self.peer} has sent more than a tunnel holds"))
            return CLOSED
        else:
            self._early[call.number], self.pushed = call, time.monotonic()
            had_gap = len(self._early) > 1
            self._take_in_order()
            if had_gap:
                self._notify()
        return TunnelState(is_full=self._is_full)

    @property
    def _held_bytes(self) -> int:
        return self._size + sum(len(it.data) + 1 for it in self._early.values()) if self._early else self._size

    @property
    def _is_full(self) -> bool:
        return self._held_bytes >= WINDOW_BYTES

    def _take_in_order(self) -> None:
        while not self.is_ended and (it := self._early.pop(self._received, None)) is not None:
            self._received += 1
            if it.data:
                self._on_data(it.data)
            else:
                self._end(ConnectionError(it.error) if it.error else None)

    def _on_drained(self) -> None:
        self._notify()

    # the calls of this end

    def _flush(self) -> None:
        if self._queued and (self._has_sent_eof or not self._calls or self._link.extra_calls < EXTRA_CALLS_MAX):
            data, self._queued = b"".join(self._queued), []
            self._push(data)

    def _push(self, data: bytes, error: str = "") -> None:
        call = Push(self.name, self._sent, data, self._is_reused, error)
        self._is_first_in_flight |= self._is_reused
        self._link.extra_calls += self._calls > 0
        self._sent, self._calls, self._is_reused = self._sent + 1, self._calls + 1, False
        self._link.access.start_soon(self._deliver, call)

    async def _deliver(self, call: Push) -> None:
        is_full = (await self._call(call)).is_full
        self._calls, self._bytes = self._calls - 1, self._bytes - len(call.data)
        self._link.extra_calls -= self._calls > 0
        self._is_first_in_flight &= not call.is_first
        if self._failure is None:
            self._flush()
        if is_full and not self._is_peer_full:
            self._is_peer_full = True
            self._notify()
            while self._failure is None and (await self._call(Watch(self.name, wants_room=True))).is_full:
                pass
            self._is_peer_full = False
        self._notify()

    async def _watch(self) -> None:
        await self._call(Watch(self.name, wants_room=False))
        self._is_watching = False

    async def _linger(self, linger_s: float, is_peer_done: bool) -> None:
        """Let the bytes in flight arrive, because news of the close could overtake them. Then end all calls."""
        with anyio.move_on_after(linger_s):
            while self._calls:
                await self._wait()
        self._is_over = True
        self._on_close()
        for scope in self._scopes:  # a drain would wait for them
            scope.cancel()
        if not is_peer_done:
            with suppress(MpregError):  # the other end closes it when it is idle
                await ask(self._link.access, self.peer, GATEWAY_STREAM, Close(self.name), TunnelState, TRANSIT_S)

    async def _call(self, call: Push | Watch) -> TunnelState:
        """Make a call. If it fails, so does the tunnel."""
        is_first = isinstance(call, Push) and call.is_first
        state = TunnelState()
        if self._is_over:
            return state
        self._scopes.add(scope := anyio.CancelScope())
        try:
            with scope:
                state = await ask(self._link.access, self.peer, GATEWAY_STREAM, call, TunnelState, CALL_S)
        except MpregError as error:
            kind = StaleError if is_first and error.definite else RelayError
            self._fail(kind(f"cannot be reached through {self.peer}: {error.message}"))
        finally:
            self._scopes.remove(scope)
        self._heard = time.monotonic()
        if state.error:
            self._fail((StaleError if is_first and state.is_unsent else ConnectionError)(state.error))
        return state

    def _fail(self, error: OSError) -> None:
        self._failure = self._failure or error
        if not self.is_ended:
            self._end(error)
        self._notify()

    async def _wait(self) -> None:
        self._changed = self._changed or anyio.Event()
        await self._changed.wait()

    def _notify(self) -> None:
        if self._changed is not None:
            self._changed.set()
            self._changed = None
