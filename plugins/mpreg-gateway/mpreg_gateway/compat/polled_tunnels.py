"""The two ends of a tunnel as 0.4.0 has it. The gateway polls for bytes, with one call in flight in each direction."""

import time
from collections.abc import Callable
from contextlib import suppress

import anyio

from mpreg_client.wire.services import GATEWAY_STREAM
from mpreg_core import MpregError
from mpreg_core.limits import REQUEST_TIMEOUT_S_MAX
from mpreg_gateway.connections.streams import SocketStream
from mpreg_gateway.tunnels.calls import (
    POLL_S,
    TRANSIT_S,
    Close,
    Read,
    RelayError,
    StaleError,
    TunnelState,
    Write,
    ask,
)
from mpreg_node import FeatureAccess


class HeldTunnel:
    """The hub's end. A drain sees the polls, so it is never `is_busy` itself."""

    is_busy = False

    def __init__(self, stream: SocketStream, idle_s: float, on_close: Callable[[], object]) -> None:
        self._stream, self._idle_s, self._on_close = stream, idle_s, on_close
        self._used = time.monotonic()

    def has_expired(self, now: float) -> bool:
        return now - self._used > self._idle_s + POLL_S + TRANSIT_S

    def close(self) -> None:
        self._stream.close()
        self._on_close()

    async def on_call(self, call: object) -> TunnelState:
        self._used, stream = time.monotonic(), self._stream
        if isinstance(call, Read):
            with anyio.move_on_after(min(call.wait_s, POLL_S)):
                return TunnelState(data=await stream.receive(2 * POLL_S))
        elif not isinstance(call, Write):
            self.close()
        elif call.is_first and not stream.is_idle():
            return TunnelState(error="closed the connection", is_unsent=True)
        elif call.data:
            await stream.send(call.data, self._idle_s)
        else:
            await stream.send_eof()
        return TunnelState()


class PolledTunnel:
    """Implements `Stream` at the gateway's end."""

    def __init__(self, access: FeatureAccess, hub: str, name: str) -> None:
        self._access, self._hub, self._name = access, hub, name
        self._is_reused = False
        self._since = 0.0

    def is_idle(self) -> bool:
        """Return True. Only the hub knows, so the `send` after `on_reuse` asks it, and may raise `StaleError`."""
        return True

    def on_reuse(self) -> None:
        self._is_reused = True

    async def receive(self, timeout_s: float) -> bytes:
        self._since = time.monotonic()
        while (left_s := self._since + timeout_s - time.monotonic()) > 0:
            state = await self._call(Read(self._name, left_s), POLL_S)
            if state.data is not None:
                return state.data
        raise TimeoutError

    async def relay(self, consume: Callable[[bytes], bool], timeout_s: float) -> bool:
        while (data := await self.receive(timeout_s)) and consume(data):
            pass
        return bool(data)

    def send_nowait(self, data: bytes) -> bytes:
        return data

    async def send(self, data: bytes, timeout_s: float) -> None:
        is_first, self._is_reused = self._is_reused, False
        with anyio.fail_after(timeout_s):
            await self._call(Write(self._name, data, is_first), timeout_s)
        self._since = time.monotonic()

    async def send_eof(self) -> None:
        with suppress(OSError):
            await self._call(Write(self._name, b"", is_first=False), 0)

    def close(self) -> None:
        if self._name:
            self._access.start_soon(self._close, self._name)
            self._name = ""

    async def _close(self, name: str) -> None:
        with suppress(OSError):  # the hub closes it when it is idle
            await self._call(Close(name), 0)

    async def _call(self, call: Write | Read | Close, wait_s: float) -> TunnelState:
        timeout_s = min(wait_s + TRANSIT_S, REQUEST_TIMEOUT_S_MAX)
        is_first = isinstance(call, Write) and call.is_first
        try:
            state: TunnelState = await ask(self._access, self._hub, GATEWAY_STREAM, call, TunnelState, timeout_s)
        except MpregError as error:
            kind = StaleError if is_first and error.definite else RelayError
            raise kind(f"cannot be reached through {self._hub}: {error.message}") from error
        if state.error:
            raise (StaleError if is_first and state.is_unsent else ConnectionError)(state.error)
        return state
