"""Connection limit of one port. At the limit, a new connection evicts an idle one.

If none is idle, it evicts a stalled one, whose client does not read its response. So a client that opens many
connections, and sends or reads nothing, keeps nobody out, and health checks always get a response.
"""

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from mpreg_core.sockets import network_of
from mpreg_node import CounterKey

Address = tuple[str, int]
"""The host and port of the other end."""


class Connections:
    """At most `limit` connections, each with the function that ends it."""

    def __init__(self, limit: int, counted: Counter[CounterKey] | None = None) -> None:
        self._limit = limit
        self._counted = Counter() if counted is None else counted
        self._open: dict[Address, Callable[[], object]] = {}
        self._idle: dict[Address, None] = {}  # those without a request, the longest idle one first
        self._stalled: dict[Address, None] = {}  # those that wait for their client to read, the longest waiting first

    def __len__(self) -> int:
        return len(self._open)

    @contextmanager
    def hold(self, address: Address, end: Callable[[], object]) -> Iterator[None]:
        """Count a new connection while it is open. If none can be evicted for it, it is ended itself."""
        if len(self._open) >= self._limit and not self.evict():
            end()
        self._open[address] = end
        self._idle[address] = None
        try:
            yield
        finally:
            if self._open.get(address) is end:  # else a new connection has the same address already
                del self._open[address]
                self._idle.pop(address, None)

    def on_request(self, address: Address) -> None:
        """Mark a connection as busy with a request."""
        self._idle.pop(address, None)

    def on_response_complete(self, address: Address) -> None:
        """Mark a connection as idle."""
        if address in self._open:
            self._idle[address] = None

    def on_sending(self, address: Address) -> None:
        """Mark a connection as stalled while a send runs. That takes long only if the client does not read."""
        if address in self._open:
            self._stalled[address] = None

    def on_sent(self, address: Address) -> None:
        """Mark the end of a send."""
        self._stalled.pop(address, None)

    def evict(self) -> bool:
        """End the longest idle connection of the network with the most, else a stalled one. False if none is."""
        waiting = self._idle or self._stalled
        if not waiting:
            return False
        (largest, _), *_ = Counter(network_of(host) for host, _ in waiting).most_common(1)
        address = next(each for each in waiting if network_of(each[0]) == largest)
        del waiting[address]
        self._open[address]()
        self._counted["mpreg_http_connections_dropped_total", ()] += 1
        return True
