"""The gateway's connections to instances: direct to those of its own node, else tunnels. Idle ones are kept.

Only an instance's own hub connects to it. From another machine the request would travel in plain text, and the same
private address may be another server there.
"""

import time
from collections.abc import Hashable
from contextlib import closing, suppress

import anyio
from anyio.abc import TaskGroup

from mpreg_applications.egress import EgressFilter
from mpreg_core.sockets import tcp_state
from mpreg_gateway.api import GatewayApi
from mpreg_gateway.connections.dialer import Dialer
from mpreg_gateway.connections.pool import Idle, Pool
from mpreg_gateway.connections.streams import SocketStream, Stream, Streams
from mpreg_gateway.options import GatewayOptions
from mpreg_gateway.tunnels.calls import RelayError
from mpreg_node import Ticket

FORGET_S = 300.0

ACCEPT_S, RETEST_S = 0.1, 30.0
"""A server that takes longer to notice a connection may be blocked by another. It is then tested again later."""


class Upstreams:
    """Connections by hub and endpoint."""

    def __init__(self, api: GatewayApi, streams: Streams, tasks: TaskGroup, options: GatewayOptions) -> None:
        self._id = api.access.node.status().node.id
        self._api, self._streams = api, streams
        self._tasks = tasks
        self._dialer = Dialer(streams)
        self._egress = EgressFilter(api.networks)
        self._options = options
        self._pools: dict[tuple[str, str], Pool] = {}

    def reuse(self, ticket: Ticket, *, is_repeatable: bool) -> Stream | None:
        """Return an idle connection that is safe for a request, if there is one."""
        if (pool := self._pools.get((ticket.hub, ticket.endpoint))) is None:
            return None
        now, watched = time.monotonic(), len(pool.witnesses)
        stream = pool.take(now, is_repeatable=is_repeatable)
        if len(pool.witnesses) > watched:
            for witness in list(pool.witnesses.values())[watched:]:
                self._tasks.start_soon(self._watch, pool, witness, pool.witness_until(witness, now))
        self._open_ahead(pool, now)
        if stream is not None:
            stream.on_reuse()
        return stream

    async def connect(self, ticket: Ticket, *, is_raw: bool = False) -> Stream:
        """Open a connection. Raises `ConnectionError`, which is a `RelayError` if the instance may be fine."""
        if ticket.hub == self._id:
            return await self._dialer.connect(ticket.endpoint, self._egress.allows, is_raw=is_raw)
        options = self._options.at(ticket.proxy)
        idle_s = max(options.idle_timeout, options.timeout)  # the hub cannot tell a wait for the response from a pause
        return await self._api.tunnels.open(self._streams, ticket, idle_s, is_raw=is_raw)

    def keep(self, ticket: Ticket, stream: Stream, kind: Hashable, size: int = 0) -> None:
        """Keep a connection after a response of some `kind` and `size`, or after none."""
        key, now = (ticket.hub, ticket.endpoint), time.monotonic()
        pool = self._pools.get(key) or self._pools.setdefault(key, Pool(ticket, now, self._options.keep_alive))
        if kind is not None:
            pool.kind, pool.rtt_s = kind, pool.rtt_s or _rtt_s(stream, ticket)
        pool.idle.append(Idle(now, stream, kind, size))
        pool.used = now

    def on_lost(self, ticket: Ticket) -> None:
        """Note that a server has closed a kept connection under a request."""
        if (pool := self._pools.get((ticket.hub, ticket.endpoint))) is not None:
            pool.on_lost()

    def sweep(self, now: float) -> None:
        """Close the connections that have been idle for too long, and look after those to far servers."""
        for key, pool in list(self._pools.items()):
            pool.sweep(now)
            self._open_ahead(pool, now)
            if now - pool.used > FORGET_S and not pool.idle:
                del self._pools[key]

    async def _watch(self, pool: Pool, witness: Idle, until: float) -> None:
        """See whether a server keeps a connection open until some time, and then close it."""
        await anyio.sleep(max(0, until - time.monotonic()))
        pool.is_open(witness, max(until, time.monotonic()))
        pool.witnesses.pop(witness.kind).stream.close()

    def _open_ahead(self, pool: Pool, now: float) -> None:
        if pool.needs_another(now):
            pool.is_opening = True
            self._tasks.start_soon(self._add_to, pool)

    async def _add_to(self, pool: Pool) -> None:
        """Open a connection ahead if the server hangs up, and test the server if that is due."""
        began, is_ahead = time.monotonic(), pool.hangs_up or not pool.idle
        try:
            held = await self.connect(pool.ticket) if is_ahead else pool.idle[-1].stream
        except ConnectionError:  # another server may come up there
            pool.is_concurrent = False
        else:
            pool.opening_s = time.monotonic() - began
            pool.is_concurrent = pool.is_concurrent or (await self._serves_another(pool) and held.is_idle())
            if is_ahead and pool.is_concurrent:
                pool.add_ahead(held, time.monotonic())
            elif is_ahead:
                held.close()
        pool.is_opening, pool.retest = False, 0 if pool.is_concurrent else time.monotonic() + RETEST_S

    async def _serves_another(self, pool: Pool) -> bool:
        """Return True if the server soon ends a connection that ends without a request, as that of a TCP check does."""
        with suppress(OSError), anyio.move_on_after(5 * pool.rtt_s + ACCEPT_S):
            with closing(await self.connect(pool.ticket)) as other:
                await other.send_eof()
                try:
                    await other.receive(self._options.idle_timeout)
                except OSError as error:  # a reset, or an alert of TLS
                    return not isinstance(error, RelayError | TimeoutError)
            return True
        return False


def _rtt_s(stream: Stream, ticket: Ticket) -> float:
    return tcp_state(stream.socket).rtt_min_s if isinstance(stream, SocketStream) else ticket.rtt_ms / 1000
