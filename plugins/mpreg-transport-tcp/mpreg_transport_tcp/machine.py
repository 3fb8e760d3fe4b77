"""The transport's pure decisions: reconnect backoff, rate limits on evidence, flood detection and timeouts.

Time is in seconds of any monotonic clock; randomness comes from a generator.
"""

from collections.abc import Callable
from math import inf
from random import Random
from typing import Literal, NamedTuple

from mpreg_core import Backoff, Endpoint, Trouble, is_address

RECONNECT_S = Backoff(0.05, 5.0)
ENDPOINTS_MAX = 4096  # endpoints that a table below remembers; the oldest entry goes first
EVIDENCE_PERIOD_S = 1.0
FLOOD_PER_S = 3_000
FLOOD_SAMPLE = 128  # datagrams between two looks at the clock


class _Failures(NamedTuple):
    attempts: int
    retry_at: float
    is_name: bool


class ReconnectDelays:
    """Exponential reconnect backoff per endpoint, from 50 ms to 5 s.

    Jitter cuts each wait by up to half, so that the peers of a restarted node do not all reconnect at once.
    """

    def __init__(self, rng: Random) -> None:
        self._rng = rng
        self._failures: dict[Endpoint, _Failures] = {}

    def wait_s(self, to: Endpoint, now: float) -> float:
        """Return the seconds until `to` may be tried again; 0 or less if it may be tried now."""
        failures = self._failures.get(to)
        return failures.retry_at - now if failures else 0.0

    def failed(self, to: Endpoint, now: float) -> None:
        """An attempt failed."""
        failures = self._failures.pop(to, None)
        attempts = failures.attempts if failures else 0
        if len(self._failures) >= ENDPOINTS_MAX:
            del self._failures[next(iter(self._failures))]
        wait = RECONNECT_S.delay(attempts) * self._rng.uniform(0.5, 1.0)
        self._failures[to] = _Failures(attempts + 1, now + wait, not is_address(to.host))

    def succeeded(self, to: Endpoint) -> None:
        """An attempt succeeded: the next failure begins anew."""
        self._failures.pop(to, None)

    def heard_from(self, host: str) -> None:
        """A node at this address has connected. End the waits for it, and for each name, which may stand for it."""
        for to, failures in self._failures.items():
            if to.host == host or failures.is_name:
                self._failures[to] = failures._replace(retry_at=-inf)


class EvidenceLimiter:
    """Rate limit on evidence: once a second for each endpoint and kind.

    Kinds count separately, so that a `reset` does not hide the more conclusive `refused` that follows it.
    """

    def __init__(self) -> None:
        self._passed_at: dict[tuple[Endpoint, Trouble], float] = {}  # oldest first

    def passes(self, peer: Endpoint, evidence: Trouble, now: float) -> bool:
        """True if the evidence is to be reported. False also if the table is full of unexpired entries."""
        key = (peer, evidence)
        passed_at = self._passed_at.get(key)
        if passed_at is not None and now - passed_at < EVIDENCE_PERIOD_S:
            return False
        self._passed_at.pop(key, None)
        if len(self._passed_at) >= ENDPOINTS_MAX:
            oldest = next(iter(self._passed_at))
            if now - self._passed_at[oldest] < EVIDENCE_PERIOD_S:
                return False
            del self._passed_at[oldest]
        self._passed_at[key] = now
        return True


class FloodDetector:
    """Sets `is_there` while more than `FLOOD_PER_S` datagrams arrive. It reads the clock only now and then."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self.is_there = False
        self._count = 0
        self._since = 0.0

    def add(self, count: int) -> None:
        """Count received datagrams."""
        self._count += count
        if self._count >= FLOOD_SAMPLE:
            now = self._clock()
            self.is_there = self._count > FLOOD_PER_S * (now - self._since)
            self._count, self._since = 0, now


class ConnectionTimeouts:
    """The read and idle timeouts of one connection. They are polled, so reads and writes need no clock.

    `late`: a frame was begun and is not complete `timeout_s` after a look noticed it, or the first one of an inbound
    connection did not come in that time. `idle`: nothing came or went for `idle_s`.
    """

    __slots__ = ("_frames_in", "_idle_s", "_inbound", "_partial_since", "_timeout_s", "_writes", "active_at")

    def __init__(self, now: float, *, timeout_s: float, idle_s: float, inbound: bool) -> None:
        self.active_at = now
        self._timeout_s = timeout_s
        self._idle_s = idle_s
        self._inbound = inbound
        self._frames_in = 0
        self._writes = 0
        self._partial_since: float | None = None

    def look(self, now: float, frames_in: int, writes: int, *, partial: bool) -> Literal["", "late", "idle"]:
        """Return the timeout that has expired, given the counts so far and whether a frame is partial."""
        if not partial:
            self._partial_since = None
        elif self._partial_since is None or frames_in != self._frames_in:
            self._partial_since = now
        if frames_in != self._frames_in or writes != self._writes:
            self.active_at, self._frames_in, self._writes = now, frames_in, writes
        if self._partial_since is not None and now - self._partial_since >= self._timeout_s:
            return "late"
        if self._inbound and not frames_in and now - self.active_at >= self._timeout_s:
            return "late"
        return "idle" if now - self.active_at >= self._idle_s else ""
