"""Tunnels: a connection to an instance that its hub holds, and that a gateway uses by requests through the hubs.

Each direction has one call in flight. So the bytes stay in order, and a slow reader holds back the writer. A tunnel is
opened by the name of a registered instance, never by an address.
"""

import secrets
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass

import anyio
from anyio.abc import TaskGroup

from mpreg_applications.egress import EgressFilter
from mpreg_client.wire.services import GATEWAY_STREAM, GATEWAY_TUNNEL
from mpreg_core import MpregError, OverloadedError
from mpreg_core.limits import REQUEST_TIMEOUT_S_MAX
from mpreg_core.sockets import connections_max
from mpreg_gateway.connections.dialer import CONNECT_S, HANDSHAKE_S, Dialer
from mpreg_gateway.connections.streams import HELD_PER_FREE, SWEEP_S, SocketStream, Streams
from mpreg_gateway.connections.tunnel_calls import Close, Open, Read, TunnelState, Write, ask, decode, encode
from mpreg_node import FeatureAccess, LoadBalancer, Ticket

TUNNELS_MAX = 1_024
"""Tunnels of one hub, if the process may open enough files."""

READ_BYTES = 192 * 1024
"""A hub holds less than twice this for a tunnel, which fits into one response."""

POLL_S, TRANSIT_S = 5.0, 3.0
"""The longest wait of a `Read`, and the time that a call may spend between the nodes."""


class StaleError(ConnectionError):
    """The application had closed a kept connection, and got nothing of the request."""


class RelayError(ConnectionError):
    """The hubs did not carry a call. That says nothing about the instance."""


@dataclass(slots=True)
class HeldTunnel:
    """The hub's end of a tunnel. Only the node `origin` may use it."""

    origin: str
    service: str
    stream: SocketStream
    idle_s: float
    used: float


class Tunnels:
    """The tunnels that end at this hub. `run` must be running."""

    def __init__(self, balancer: LoadBalancer, networks: Sequence[str], start_soon: Callable[..., object]) -> None:
        self._balancer = balancer
        self._allows = EgressFilter(networks).allows
        self._streams = Streams(start_soon, READ_BYTES)
        self._dialer = Dialer(self._streams)
        self._held: dict[str, HeldTunnel] = {}
        self._opening: list[str] = []  # their services
        self._held_max = connections_max(TUNNELS_MAX)

    async def run(self) -> None:
        """Close the tunnels that are no longer used, and all of them when cancelled."""
        try:
            while True:
                await anyio.sleep(SWEEP_S)
                now = time.monotonic()
                self._streams.sweep(now)
                for name in [name for name, it in self._held.items() if now - it.used > it.idle_s + POLL_S + TRANSIT_S]:
                    self._held.pop(name).stream.close()
        finally:
            self._streams.close()

    async def on_call(self, origin: str, payload: bytes) -> bytes:
        """Answer a gateway. Raises `InvalidInputError` and `OverloadedError`."""
        call: Open | Write | Read | Close = decode(payload, Open | Write | Read | Close)
        try:
            return encode(await (self._open(origin, call) if isinstance(call, Open) else self._use(origin, call)))
        except OSError as error:
            return encode(TunnelState(error=(error.strerror or str(error)).lower() or "timed out"))

    async def _open(self, origin: str, call: Open) -> TunnelState:
        endpoint = self._balancer.endpoint_of(call.service, call.key)
        if not endpoint:
            return TunnelState(error="is no longer registered")
        if (free := self._held_max - len(self._held) - len(self._opening)) <= 0:
            raise OverloadedError(f"this hub relays {self._held_max} connections, which is the limit")
        held = self._opening.count(call.service) + sum(it.service == call.service for it in self._held.values())
        if held >= HELD_PER_FREE * free:
            raise OverloadedError(f"this hub relays {held} connections to {call.service!r}, the limit for one service")
        self._opening.append(call.service)
        try:
            stream = await self._dialer.connect(endpoint, self._allows, is_raw=call.is_raw)
        finally:
            self._opening.remove(call.service)
        name = secrets.token_hex(16)
        self._held[name] = HeldTunnel(origin, call.service, stream, call.idle_s, time.monotonic())
        return TunnelState(name)

    async def _use(self, origin: str, call: Write | Read | Close) -> TunnelState:
        held = self._held.get(call.tunnel)
        if held is None or held.origin != origin:
            return TunnelState(error="the hub has closed the tunnel", is_unsent=True)
        held.used, stream = time.monotonic(), held.stream
        if isinstance(call, Read):
            with anyio.move_on_after(min(call.wait_s, POLL_S)):
                return TunnelState(data=await stream.receive(2 * POLL_S))
        elif isinstance(call, Close):
            self._held.pop(call.tunnel).stream.close()
        elif call.is_first and not stream.is_idle():
            return TunnelState(error="closed the connection", is_unsent=True)
        elif call.data:
            await stream.send(call.data, held.idle_s)
        else:
            await stream.send_eof()
        return TunnelState()


class TunnelStream:
    """Implements `Stream` at the gateway's end of a tunnel. Create it with `open`."""

    def __init__(self, access: FeatureAccess, tasks: TaskGroup, hub: str) -> None:
        self._access = access
        self._tasks = tasks
        self._hub = hub
        self._name = ""
        self._is_reused = False
        self._since = 0.0

    @classmethod
    async def open(
        cls, access: FeatureAccess, tasks: TaskGroup, ticket: Ticket, idle_s: float, *, is_raw: bool
    ) -> "TunnelStream":
        """Have the ticket's hub connect. Raises `RelayError`, or `ConnectionError` if it cannot reach the instance."""
        stream = cls(access, tasks, ticket.hub)
        call = Open(ticket.service, ticket.key, idle_s, is_raw)
        stream._name = (await stream._call(GATEWAY_TUNNEL, call, CONNECT_S + HANDSHAKE_S)).tunnel
        return stream

    def is_idle(self) -> bool:
        """Return True. Only the hub knows, so the next `send` asks it, and may raise `StaleError`."""
        self._is_reused = True
        return True

    async def receive(self, timeout_s: float) -> bytes:
        self._since = time.monotonic()
        while (left_s := self._since + timeout_s - time.monotonic()) > 0:
            state = await self._call(GATEWAY_STREAM, Read(self._name, left_s), POLL_S)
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
            await self._call(GATEWAY_STREAM, Write(self._name, data, is_first), timeout_s)
        self._since = time.monotonic()

    async def send_eof(self) -> None:
        with suppress(OSError):
            await self._call(GATEWAY_STREAM, Write(self._name, b"", is_first=False), 0)

    def close(self) -> None:
        if self._name:
            self._tasks.start_soon(self._close, self._name)
            self._name = ""

    async def _close(self, name: str) -> None:
        with suppress(OSError):  # the hub closes it when it is idle
            await self._call(GATEWAY_STREAM, Close(name), 0)

    async def _call(self, service: str, call: Open | Write | Read | Close, wait_s: float) -> TunnelState:
        timeout_s = min(wait_s + TRANSIT_S, REQUEST_TIMEOUT_S_MAX)
        is_first = isinstance(call, Write) and call.is_first
        try:
            state: TunnelState = await ask(self._access, self._hub, service, call, TunnelState, timeout_s)
        except MpregError as error:
            kind = StaleError if is_first and error.definite else RelayError
            raise kind(f"cannot be reached through {self._hub}: {error.message}") from error
        if state.error:
            raise (StaleError if is_first and state.is_unsent else ConnectionError)(state.error)
        return state
