"""Inbound connections before they are established, and a fair limit on concurrent TLS handshakes."""

from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import anyio

from mpreg_core import Endpoint
from mpreg_core.sockets import network_of
from mpreg_transport_tcp.connection import Connection

HANDSHAKES_MAX = 128  # at once; each takes about 50 KB
EVICT_AFTER_S = 1.0  # how long a handshake may hold its slot while others wait


class InboundConnection:
    """A connection that a peer opened. `connection` is set after its handshake."""

    def __init__(self, remote: Endpoint) -> None:
        self.remote = remote
        self.host = network_of(remote.host)  # the network whose quota it uses
        self.connection: Connection | None = None
        self.scope = anyio.CancelScope()  # of its handshake

    @property
    def is_established(self) -> bool:
        """See `Evictable`."""
        return self.connection is not None and self.connection.is_established

    def end(self) -> None:
        """Close it."""
        if self.connection is not None:
            self.connection.end()
        else:
            self.scope.cancel()


class Handshakes:
    """Limits concurrent handshakes, and shares the slots fairly among hosts.

    A free slot goes to the host that has the fewest. A connection that has waited for `EVICT_AFTER_S` evicts the oldest
    handshake of the host that has the most, if that one is as old. So a host that never finishes its handshakes delays
    only itself.
    """

    def __init__(self) -> None:
        self._began: dict[InboundConnection, float] = {}
        self._waiting: dict[str, dict[InboundConnection, anyio.Event]] = {}  # by host, the first to come first

    @asynccontextmanager
    async def slot_for(self, inbound: InboundConnection) -> AsyncIterator[None]:
        """Wait for a slot, and hold it for the block."""
        has_slot = self._waiting.setdefault(inbound.host, {})[inbound] = anyio.Event()
        self._grant_slots()
        try:
            while not has_slot.is_set():
                with anyio.move_on_after(EVICT_AFTER_S):
                    await has_slot.wait()
                if not has_slot.is_set():
                    self._end_oldest()
            yield
        finally:
            self._stop_waiting(inbound)
            self._began.pop(inbound, None)
            self._grant_slots()

    def _grant_slots(self) -> None:
        while self._waiting and len(self._began) < HANDSHAKES_MAX:
            slots = Counter(inbound.host for inbound in self._began)
            host = min(self._waiting, key=slots.__getitem__)
            inbound, has_slot = next(iter(self._waiting[host].items()))
            self._stop_waiting(inbound)
            self._began[inbound] = anyio.current_time()
            has_slot.set()

    def _stop_waiting(self, inbound: InboundConnection) -> None:
        of_host = self._waiting.get(inbound.host, {})
        of_host.pop(inbound, None)
        if not of_host:
            self._waiting.pop(inbound.host, None)

    def _end_oldest(self) -> None:
        (most, _), *_ = Counter(inbound.host for inbound in self._began).most_common(1)
        oldest = next(inbound for inbound in self._began if inbound.host == most)
        if anyio.current_time() - self._began[oldest] >= EVICT_AFTER_S:
            del self._began[oldest]
            oldest.end()
            self._grant_slots()
