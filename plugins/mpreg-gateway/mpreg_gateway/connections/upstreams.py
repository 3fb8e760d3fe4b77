"""The gateway's connections to instances: direct ones where possible, else tunnels. Idle ones are kept for reuse."""

import time
from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from ipaddress import ip_address

from anyio.abc import TaskGroup

from mpreg_applications.egress import EgressFilter
from mpreg_gateway.connections.dialer import Dialer
from mpreg_gateway.connections.streams import Stream, Streams
from mpreg_gateway.hubs.calls import Ticket
from mpreg_gateway.hubs.tunnels import TunnelStream
from mpreg_node import FeatureAccess

IDLE_S = 1.5
"""Keep-alive time of an idle connection. Common servers close theirs after 2 to 5 s."""

RELAYED_S = 30.0
"""An instance that only its hub could reach is tried directly again after this time, in the background."""


class Upstreams:
    """Connections by hub and endpoint: the same private address may be another machine in each region."""

    def __init__(
        self, access: FeatureAccess, streams: Streams, tasks: TaskGroup, networks: Sequence[str], idle_timeout_s: float
    ) -> None:
        status = access.node.status().node
        self._id, self._host = status.id, status.routing.rpartition(":")[0].strip("[]")
        self._access = access
        self._tasks = tasks
        self._dialer = Dialer(streams)
        self._egress = EgressFilter(networks)
        self._idle_timeout_s = idle_timeout_s
        self._idle: dict[tuple[str, str], deque[tuple[float, Stream]]] = {}  # the oldest first
        self._relayed: dict[tuple[str, str], float] = {}  # when the direct path last failed

    def reuse(self, ticket: Ticket) -> Stream | None:
        """Return an idle connection, if there is one."""
        idle = self._idle.get((ticket.hub, ticket.endpoint))
        if self._relayed:
            self._retry_direct(ticket)
        while idle:
            _, stream = idle.pop()
            if stream.is_idle():
                return stream
            stream.close()
        return None

    async def connect(self, ticket: Ticket, *, is_raw: bool = False) -> Stream:
        """Open a connection. Raises `ConnectionError`, which is a `RelayError` if the instance may be fine."""
        if ticket.hub == self._id:
            return await self._dialer.connect(ticket.endpoint, self._egress.allows, is_raw=is_raw)
        key = ticket.hub, ticket.endpoint
        if key not in self._relayed:
            with suppress(ConnectionError):
                return await self._dialer.connect(ticket.endpoint, partial(self._allows, ticket), is_raw=is_raw)
        self._retry_direct(ticket)
        stream = await TunnelStream.open(self._access, self._tasks, ticket, self._idle_timeout_s, is_raw=is_raw)
        self._relayed.setdefault(key, time.monotonic())
        return stream

    def keep(self, ticket: Ticket, stream: Stream) -> None:
        """Keep a connection whose exchange is complete. A tunnel is closed once the direct path works."""
        key = ticket.hub, ticket.endpoint
        if type(stream) is TunnelStream and key not in self._relayed:
            stream.close()
        else:
            idle = self._idle.get(key) or self._idle.setdefault(key, deque())
            idle.append((time.monotonic(), stream))

    def sweep(self, now: float) -> None:
        """Close the connections that have been idle for too long."""
        for key, idle in list(self._idle.items()):
            while idle and idle[0][0] < now - IDLE_S:
                idle.popleft()[1].close()
            if not idle:
                del self._idle[key]
        self._relayed = {key: since for key, since in self._relayed.items() if since > now - 10 * RELAYED_S}

    def _retry_direct(self, ticket: Ticket) -> None:
        key, now = (ticket.hub, ticket.endpoint), time.monotonic()
        if self._relayed.get(key, now) < now - RELAYED_S:
            self._relayed[key] = now
            self._tasks.start_soon(self._probe, ticket)

    async def _probe(self, ticket: Ticket) -> None:
        with suppress(ConnectionError):
            stream = await self._dialer.connect(ticket.endpoint, partial(self._allows, ticket))
            self._relayed.pop((ticket.hub, ticket.endpoint), None)
            self.keep(ticket, stream)

    def _allows(self, ticket: Ticket, address: str) -> bool:
        """Return True if both nodes allow an address. Loopback at another machine's hub is not this machine."""
        if _is_local(address) and ticket.hub_host != self._host and not _is_local(ticket.hub_host):
            return False
        return self._egress.allows(address) and EgressFilter(ticket.networks).allows(address)


def _is_local(host: str) -> bool:
    try:
        address = ip_address(host.partition("%")[0])
    except ValueError:
        return host == "localhost"
    address = getattr(address, "ipv4_mapped", None) or address
    return address.is_loopback or address.is_unspecified
