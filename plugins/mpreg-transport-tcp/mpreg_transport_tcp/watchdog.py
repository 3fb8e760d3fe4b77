"""Ends the connections that a firewall has dropped, so that the next frame opens a new one.

A connection is tested if the kernel retransmits on it, or has missed a keepalive. A firewall rarely drops only one, so
the idle ones are then tested too. So are those of a host that opens a new connection: it may have noticed first.
"""

from collections import defaultdict, deque
from collections.abc import Collection
from math import ceil, inf

import anyio
from anyio.abc import TaskGroup

from mpreg_core import PLANES, Endpoint
from mpreg_core.sockets import DropDetector
from mpreg_transport_tcp.connection import Connection

LOOK_S = 0.25
SWEEP_S = 5.0
"""Least time between two tests of all outbound connections, and the interval of looks at idle ones."""

IDLE_BATCH_MIN = 64
"""Idle connections of one look. More are spread over `SWEEP_S`, because each takes a system call."""

HOST_TESTS_MAX = len(PLANES)
"""The oldest connections to a host that are tested when it connects. It may run many nodes; one silence tests all."""

INBOUND_PATIENCE_S = 1.5
"""An inbound connection cannot be probed. A new one from its host is weaker evidence, so the verdict takes longer."""


class Watchdog:
    """Watches the live collection `connections`. Its owner calls `look` each `LOOK_S`.

    A connection adds itself to `in_use` when it writes. Only those are visited at each look.
    """

    def __init__(self, connections: Collection[Connection], tasks: TaskGroup) -> None:
        self._connections = connections
        self._tasks = tasks
        self.in_use: dict[Connection, None] = {}
        self._idle: deque[Connection] = deque()  # that this sweep has yet to visit
        self._idle_batch = IDLE_BATCH_MIN
        self._detectors: defaultdict[Endpoint, DropDetector] = defaultdict(DropDetector)
        self._testing: set[Connection] = set()
        self._hosts: set[str] = set()  # that have connected since the last look
        self._swept_at = self._idle_at = -inf

    def on_accepted(self, host: str) -> None:
        """Note a new inbound connection."""
        self._hosts.add(host)

    def look(self, now: float) -> None:
        """Begin the tests that are due."""
        if not self._idle and now - self._idle_at >= SWEEP_S:
            self._start_idle_sweep(now)
        tests_left = dict.fromkeys(self._hosts, HOST_TESTS_MAX)
        self._hosts.clear()
        for connection in self._connections if tests_left else ():
            if connection.remote.host in tests_left:
                connection.host_connected_at = now
                if connection.to is not None and tests_left[connection.remote.host]:
                    tests_left[connection.remote.host] -= 1
                    self._begin(connection)
        idle = [self._idle.popleft() for _ in range(min(self._idle_batch, len(self._idle)))]
        for connection in self.in_use | dict.fromkeys(idle):
            is_live = connection in self._connections
            if is_live and connection.has_missed():
                self._begin(connection)
            if not (is_live and connection.is_in_use):
                self.in_use.pop(connection, None)

    def _start_idle_sweep(self, now: float) -> None:
        self._idle_at, tested = now, {connection.to for connection in self._testing}
        for to in [to for to, it in self._detectors.items() if it.lossy_until < now and to not in tested]:
            del self._detectors[to]
        self._idle.extend(self._connections)
        self._idle_batch = max(IDLE_BATCH_MIN, ceil(len(self._idle) * LOOK_S / SWEEP_S))

    def _begin(self, connection: Connection) -> None:
        if connection.open and connection not in self._testing:
            self._testing.add(connection)
            self._tasks.start_soon(self._test, connection)

    async def _test(self, connection: Connection) -> None:
        try:
            if connection.to is None:
                await connection.test_inbound(DropDetector(INBOUND_PATIENCE_S))
            else:
                await connection.test_outbound(self._detectors[connection.to], self._sweep)
        finally:
            self._testing.remove(connection)

    def _sweep(self) -> None:
        if anyio.current_time() - self._swept_at >= SWEEP_S:
            self._swept_at = anyio.current_time()
            for connection in self._connections:
                if connection.to is not None:
                    self._begin(connection)
