"""The idle connections to one endpoint, and which of them are safe for a request that cannot be repeated.

Some servers announce keep-alive, and yet close the connection just after a response. A request that is sent meanwhile
is lost, and nobody can tell whether it has run. So such a request takes a connection only if that has carried nothing
yet, or if the server has been seen to keep one open after a response of the same kind.

No connection stays idle for longer than `IDLE_S`, because it blocks a server with one thread. If the server is far, and
has shown that an idle connection does not block it, a new one is opened ahead as a replacement.
"""

from collections.abc import Hashable
from typing import NamedTuple

from mpreg_gateway.connections.streams import SWEEP_S, Stream
from mpreg_node import Ticket

IDLE_S = 1.5
"""Keep-alive time of an idle connection. Common servers close theirs after 2 to 5 s."""

PROOF_S = 0.25
"""A server that has kept a connection open for this long after a response is not closing it for that response."""

FAR_S, WARM_S = 0.01, 30.0
"""With such a round trip, a pool has a connection ready for so long after its last request."""


class Idle(NamedTuple):
    """A connection whose last response was of some `kind`. That is None if it has carried none."""

    since: float
    stream: Stream
    kind: Hashable


class Pool:
    """`idle` has the next connection last. `rtt_s` is 0 unless connections may be opened ahead.

    Until the server `is_concurrent`, each of those is a test. After one that has failed, the next is at `retest`.
    """

    def __init__(self, ticket: Ticket, now: float) -> None:
        self.ticket, self.used = ticket, now
        self.idle: list[Idle] = []
        self.proven: set[Hashable] = {None}
        self.witness: Idle | None = None
        self.rtt_s = self.retest = 0.0
        self.is_opening = self.is_concurrent = False

    def take(self, now: float, *, is_repeatable: bool) -> Stream | None:
        """Return a connection for a request, if there is one. An unproven one may become the `witness`."""
        self.used = now
        while self.idle:
            it = self.idle.pop()
            if now - it.since < IDLE_S and self.is_open(it, now):
                if is_repeatable or it.kind in self.proven:
                    return it.stream
                if self.witness is None:
                    self.witness = it
                    continue
            it.stream.close()
        return None

    def is_open(self, it: Idle, now: float) -> bool:
        """Return True if the server has not closed a connection, and learn from that."""
        is_open, is_old = it.stream.is_idle(), now - it.since >= PROOF_S
        if is_open and is_old:
            self.proven.add(it.kind)
        elif not (is_open or is_old or it.kind is None):
            self.proven.discard(it.kind)
        return is_open

    def sweep(self, now: float, age_s: float = 0) -> None:
        """Close the connections that have been idle for `IDLE_S`, or for `age_s`."""
        idle, self.idle = self.idle, []
        for it in idle:
            if self.is_open(it, now) and now - it.since < (age_s or IDLE_S):
                self.idle.append(it)
            else:
                it.stream.close()

    @property
    def renewal_s(self) -> float:
        """The age from which a connection needs a replacement."""
        return max(SWEEP_S, IDLE_S - 2 * self.rtt_s - SWEEP_S)

    def needs_another(self, now: float) -> bool:
        """Return True if the next request would soon have to wait for a new connection to a far server."""
        if self.rtt_s < FAR_S or now > self.used + WARM_S or self.is_opening:
            return False
        if not self.is_concurrent:
            return self.used >= self.retest
        return not any(now - it.since < self.renewal_s for it in self.idle)
