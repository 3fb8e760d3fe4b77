"""The tunnels of one node: those that its gateway has opened, and those that end at its applications."""

import secrets
import time
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from functools import partial

import anyio

from mpreg_applications.egress import EgressFilter
from mpreg_client.wire.services import GATEWAY_TUNNEL
from mpreg_core import InvalidInputError, MpregError, OverloadedError
from mpreg_core.sockets import connections_max
from mpreg_gateway.connections.dialer import CONNECT_S, HANDSHAKE_S, Dialer
from mpreg_gateway.connections.streams import HELD_PER_FREE, SWEEP_S, SocketStream, Stream, Streams
from mpreg_gateway.tunnels.calls import POLL_S, TRANSIT_S, Call, Open, RelayError, TunnelState, ask, decode, encode
from mpreg_gateway.tunnels.stream import CLOSED, WINDOW_BYTES, Link, TunnelStream
from mpreg_node import FeatureAccess, LoadBalancer, Ticket

TUNNELS_MAX = 1_024
"""Tunnels that end at one hub, if the process may open enough files."""


class Tunnels:
    """The ends by the other node and the name. `run` must be running."""

    def __init__(self, access: FeatureAccess, networks: Sequence[str]) -> None:
        self._access, self._balancer = access, LoadBalancer(access.node, "gateway")
        self._link = Link(access)
        self._allows = EgressFilter(networks).allows
        self._streams = Streams(access.start_soon, WINDOW_BYTES)
        self._dialer = Dialer(self._streams)
        self._ends: dict[tuple[str, str], TunnelStream] = {}
        self._held: Counter[str] = Counter()  # the connections to applications, by service
        self._held_max = connections_max(TUNNELS_MAX)
        access.count_in_flight(lambda: sum(it.is_busy for it in self._ends.values()))

    async def run(self) -> None:
        """Check the timeouts, and close all tunnels when cancelled."""
        try:
            while True:
                await anyio.sleep(SWEEP_S)
                self._streams.sweep(time.monotonic())
        finally:
            self._streams.close()

    async def open(self, streams: Streams, ticket: Ticket, idle_s: float, *, is_raw: bool) -> Stream:
        """Have the ticket's hub connect. Raises `RelayError`, or `ConnectionError` if it cannot reach the instance."""
        name, timeout_s = secrets.token_hex(16), CONNECT_S + HANDSHAKE_S + TRANSIT_S
        stream = self._add(streams, ticket.hub, name)
        call = Open(ticket.service, ticket.key, idle_s, is_raw, name)
        try:
            state: TunnelState = await ask(self._access, ticket.hub, GATEWAY_TUNNEL, call, TunnelState, timeout_s)
        except BaseException as error:
            stream.close()
            if isinstance(error, MpregError):
                raise RelayError(f"cannot be reached through {ticket.hub}: {error.message}") from error
            raise
        if state.error:
            stream.close()
            raise ConnectionError(state.error)
        return stream

    def _add(self, streams: Streams, peer: str, name: str) -> TunnelStream:
        stream = TunnelStream(self._link, streams, peer, name, partial(self._ends.pop, (peer, name)))
        self._ends[peer, name] = stream
        return stream

    async def on_call(self, origin: str, payload: bytes) -> bytes:
        """Answer another node. Raises `InvalidInputError` and `OverloadedError`."""
        call: Call = decode(payload, Call)
        try:
            if isinstance(call, Open):
                return encode(await self._on_open(origin, call))
            end = self._ends.get((origin, call.tunnel))
            return encode(CLOSED if end is None else await end.on_call(call))
        except OSError as error:
            return encode(TunnelState(error=_why(error)))

    async def _on_open(self, origin: str, call: Open) -> TunnelState:
        if not (endpoint := self._balancer.endpoint_of(call.service, call.key)):
            return TunnelState(error="is no longer registered")
        if (free := self._held_max - self._held.total()) <= 0:
            raise OverloadedError(f"this hub relays {self._held_max} connections, which is the limit")
        if (held := self._held[call.service]) >= HELD_PER_FREE * free:
            raise OverloadedError(f"this hub relays {held} connections to {call.service!r}, the limit for one service")
        self._held[call.service] += 1
        try:
            connection = await self._dialer.connect(endpoint, self._allows, is_raw=call.is_raw)
            if (origin, call.name) in self._ends:
                connection.close()
                raise InvalidInputError("expected a new name for a tunnel, got that of an open one")
        except BaseException:
            self._held -= Counter((call.service,))
            raise
        tunnel = self._add(self._streams, origin, call.name)
        tunnel.is_stale = lambda: connection.is_ended
        self._access.start_soon(self._relay, tunnel, connection, call)
        return TunnelState(call.name)

    async def _relay(self, tunnel: TunnelStream, connection: SocketStream, call: Open) -> None:
        """Pass the bytes on until both directions have ended, the tunnel breaks, or it is idle."""
        idle_s = call.idle_s + POLL_S + TRANSIT_S
        try:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(_from_application, connection, tunnel, idle_s, tasks.cancel_scope)
                try:
                    await _to_application(tunnel, connection, idle_s)
                except OSError:
                    tasks.cancel_scope.cancel()
        finally:
            tunnel.close()
            connection.close()
            self._held -= Counter((call.service,))


async def _to_application(tunnel: TunnelStream, connection: SocketStream, idle_s: float) -> None:
    """An application that takes no more bytes may still have responded, so the rest is discarded."""
    is_read = True
    while data := await tunnel.receive(idle_s):
        try:
            if is_read:
                await connection.send(data, idle_s)
        except OSError:
            is_read = False
    await connection.send_eof()


async def _from_application(
    connection: SocketStream, tunnel: TunnelStream, idle_s: float, both: anyio.CancelScope
) -> None:
    with suppress(OSError):
        try:
            while data := await connection.receive(idle_s):
                await tunnel.send(data, idle_s)
        except OSError as error:
            await tunnel.send_eof(_why(error))
        else:
            await tunnel.send_eof()
            if not tunnel.has_failed:
                return
    both.cancel()


def _why(error: OSError) -> str:
    return (error.strerror or str(error)).lower() or "timed out"
