"""The idle connections to one endpoint, and which of them are safe for a request that cannot be repeated.

A server closes an idle connection without notice: after its keep-alive time, or even just after a response. A request
that is sent meanwhile is lost, and nobody can tell whether it has run. So the pool learns the *lifetime* of connections
after each kind of response, and such a request takes one only if it arrives well within that. Otherwise the connection
becomes a *witness*, which stays idle just long enough to show whether a like request would be safe.

An idle connection may block a thread of its server, so it is closed after `IDLE_S`. With `keep_alive`, a far server is
tested for a second thread. If it passes, its newest connection is kept. If it hangs up at once, one is opened ahead.
That is the last resort, because some servers spend a thread on a connection that has not had a request yet.
"""

from collections.abc import Hashable
from math import inf
from typing import NamedTuple

from mpreg_applications.egress import KEEPALIVE_S
from mpreg_core.sockets import tcp_state
from mpreg_gateway.connections.streams import SWEEP_S, SocketStream, Stream
from mpreg_node import Ticket

IDLE_S = 1.5
"""Keep-alive time of an idle connection. Common servers close theirs after 2 to 5 s."""

PROOF_S = 0.25
"""A server that has kept a connection open for this long after a response is not closing it for that response."""

FAR_S = 0.01
"""From this round trip on, a server is far."""

MARGIN = 1.5
"""The last round trips of a lifetime are unsafe: a request and the server's close may cross."""

TIMER_S, LARGE_BYTES = 1.0, 128 * 1024
"""Beyond `IDLE_S`, lifetimes vary. A server may check its timers only once a second, as gunicorn does. And its timer
starts when it has written a response, which is long before a large one has arrived."""


class Idle(NamedTuple):
    """A connection whose last response was of some `kind` and `size`. The former is None if it has carried none."""

    since: float
    stream: Stream
    kind: Hashable
    size: int = 0


class Pool:
    """`idle` has the next connection last. `kind` is that of the last response.

    While the pool `is_opening` a connection, it also tests whether the server `is_concurrent`. After a test that has
    failed, the next is due at `retest`.
    """

    def __init__(self, ticket: Ticket, now: float, keep_alive_s: float) -> None:
        self.ticket, self.used, self.keep_alive_s = ticket, now, keep_alive_s
        self.idle: list[Idle] = []
        self.lifetimes: dict[Hashable, float] = {None: inf}
        self.witnesses: dict[Hashable, Idle] = {}
        self.kind: Hashable = None
        self.rtt_s = self.opening_s = self.retest = 0.0
        self.is_opening = self.is_concurrent = False

    @property
    def linger_s(self) -> float:
        """The time for which a used connection may stay idle at a server that it does not block, or else 0."""
        return self.keep_alive_s if self.is_concurrent or self.is_opening else 0

    @property
    def hangs_up(self) -> bool:
        """True if the server closes a connection just after a response like the last."""
        return self.lifetimes.get(self.kind, inf) < PROOF_S

    def take(self, now: float, *, is_repeatable: bool) -> Stream | None:
        """Return a connection for a request, if there is one. It may add to the `witnesses`."""
        self.used = now
        while self.idle:
            it = self.idle.pop()
            if now - it.since < max(IDLE_S, self.linger_s) and self.is_open(it, now):
                if is_repeatable or self.lifetimes.get(it.kind, 0) >= (needed_s := self._needed_s(it, now)):
                    return it.stream
                if it.kind not in (None, *self.witnesses) and needed_s < inf:
                    self.witnesses[it.kind] = it
                    continue
            it.stream.close()
        self.is_concurrent &= any(it.stream.is_idle() for it in self.witnesses.values())  # it may be another server
        return None

    def _needed_s(self, it: Idle, now: float) -> float:
        """Return the lifetime with which a connection is safe now."""
        age_s = now - it.since
        reserve_s = 0 if age_s < IDLE_S else TIMER_S if it.size < LARGE_BYTES else inf
        return max(PROOF_S, age_s + MARGIN * self.rtt_s + reserve_s)

    def witness_until(self, it: Idle, now: float) -> float:
        """Return the time until which a new witness stays. A slightly later request is then safe, too."""
        return it.since + 1.01 * self._needed_s(it, now) + self.rtt_s / 2

    def is_open(self, it: Idle, now: float) -> bool:
        """Return True if the server has not closed a connection, and learn from that. It is called at each sweep."""
        age_s, known_s = now - it.since, self.lifetimes.get(it.kind, 0)
        if not it.stream.is_idle():
            self.lifetimes[it.kind] = min(known_s, age_s - SWEEP_S)
            return False
        if age_s >= PROOF_S and age_s > known_s:
            self.lifetimes[it.kind] = age_s
        if age_s > KEEPALIVE_S and isinstance(it.stream, SocketStream):  # the server's machine may be gone
            return tcp_state(it.stream.socket).quiet_s < KEEPALIVE_S + MARGIN * self.rtt_s + SWEEP_S
        return True

    def on_lost(self) -> None:
        """Note that the server has closed a connection under a request, so that a lifetime was wrong."""
        self.lifetimes = {None: min(self.lifetimes[None], IDLE_S) / 2}

    def sweep(self, now: float) -> None:
        """Close the connections that have been idle for too long."""
        idle, self.idle = self.idle, []
        for it in idle:
            lingers = it is idle[-1] and it.kind is not None
            if self.is_open(it, now) and now - it.since < max(IDLE_S, lingers * self.linger_s):
                self.idle.append(it)
            else:
                it.stream.close()

    def add_ahead(self, stream: Stream, now: float) -> None:
        """Replace the connection that was opened ahead."""
        if self.idle and self.idle[0].kind is None:
            self.idle.pop(0).stream.close()
        self.idle.insert(0, Idle(now, stream, None))

    def needs_another(self, now: float) -> bool:
        """Return True if a far server is to be tested, or its next request would soon wait for a new connection."""
        is_wanted = self.rtt_s >= FAR_S and now < self.used + self.keep_alive_s
        if not is_wanted or self.is_opening or self.kind not in self.lifetimes:
            return False
        if not self.is_concurrent:
            return self.used >= self.retest and (self.hangs_up or bool(self.idle))
        usable_s = min(IDLE_S, self.lifetimes[None] - MARGIN * self.rtt_s)
        renewal_s = max(SWEEP_S, usable_s - self.opening_s - self.rtt_s - SWEEP_S)
        return self.hangs_up and not any(it.kind is None and now - it.since < renewal_s for it in self.idle)
