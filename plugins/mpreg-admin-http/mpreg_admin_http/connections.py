"""The open connections of one port. If there are too many, a quiet one makes room for the new one.

If none is quiet, one whose client does not read its answer makes room. So a caller that opens many connections, and
says nothing or reads nothing, keeps nobody out, and health checks are always answered.
"""

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from mpreg_admin_http.zeros import CounterKey
from mpreg_core.sockets import network_of

Address = tuple[str, int]
"""The host and port of the other end."""


class Connections:
    """At most `most` connections, each with the function that ends it."""

    def __init__(self, most: int, counted: Counter[CounterKey] | None = None) -> None:
        self._most = most
        self._counted = Counter() if counted is None else counted
        self._open: dict[Address, Callable[[], object]] = {}
        self._quiet: dict[Address, None] = {}  # those without a request, the longest quiet one first
        self._unread: dict[Address, None] = {}  # those that wait for their client to read, the longest waiting first

    def __len__(self) -> int:
        return len(self._open)

    @contextmanager
    def hold(self, address: Address, end: Callable[[], object]) -> Iterator[None]:
        """Keep a place for a new connection, as long as it is open. If nothing can make room, it ends itself."""
        if len(self._open) >= self._most and not self.make_room():
            end()
        self._open[address] = end
        self._quiet[address] = None
        try:
            yield
        finally:
            if self._open.get(address) is end:  # else a new connection has the same address already
                del self._open[address]
                self._quiet.pop(address, None)

    def on_request(self, address: Address) -> None:
        """While a request runs, its connection is not quiet."""
        self._quiet.pop(address, None)

    def on_answered(self, address: Address) -> None:
        """The request has ended."""
        if address in self._open:
            self._quiet[address] = None

    def on_sending(self, address: Address) -> None:
        """A part of an answer is sent. This takes long only if the client does not read."""
        if address in self._open:
            self._unread[address] = None

    def on_sent(self, address: Address) -> None:
        """The part has left."""
        self._unread.pop(address, None)

    def make_room(self) -> bool:
        """End the longest quiet connection of the host that has the most of them, else an unread one. False: none."""
        waiting = self._quiet or self._unread
        if not waiting:
            return False
        (largest, _), *_ = Counter(network_of(host) for host, _ in waiting).most_common(1)
        address = next(each for each in waiting if network_of(each[0]) == largest)
        del waiting[address]
        self._open[address]()
        self._counted["mpreg_http_connections_dropped_total", ()] += 1
        return True
