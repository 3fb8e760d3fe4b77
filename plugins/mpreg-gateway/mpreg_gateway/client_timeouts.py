"""Estimates the timeouts of clients that state none, from the times after which they disconnect.

Without it, a queue grows until each request starts just before its client leaves. An estimate only bounds the wait for
a slot. It never ends a request that has started.

A program that exits also disconnects, from all its requests at once. Their waits differ, while those of timeouts that
end together are equal. So a short wave of disconnects with unequal waits does not count.
"""

from collections import deque
from statistics import median_high

from mpreg_core.units import NEVER_NS, NS_PER_MS, NS_PER_S

LATE_SHARE = 0.8
"""A client that leaves after this part of its timeout has timed out."""

SAMPLES_MIN, SAMPLES_MAX = 3, 16

CALLERS_MIN = 3
"""The disconnects of so many callers count for all callers of the service."""

TIMEOUT_NS_MIN = 50 * NS_PER_MS
"""An earlier disconnect is a cancellation."""

WAVE_NS = 500 * NS_PER_MS
"""A wave of disconnects ends after this pause. One that lasts longer than this is no exit."""

FORGET_NS = 5 * NS_PER_S
"""An estimate ends after this time without a disconnect or a refusal."""

KEPT_TIMES = 10
"""An estimate causes refusals itself. So they keep it only for this multiple of it after the last disconnect."""


class Estimate:
    """The latest disconnects from one service, each with its caller and its wait.

    The `samples` are those that count. `earlier` has them as they were before the current `wave`.
    """

    def __init__(self) -> None:
        self.samples: list[tuple[str, int]] = []
        self.earlier: list[tuple[str, int]] = []
        self.wave: deque[tuple[str, int]] = deque(maxlen=SAMPLES_MAX)
        self.has_unequal_waits = False
        self.callers: set[str] = set()
        self.timeout_ns = NEVER_NS
        self.used_ns = self.disconnected_ns = self.wave_ns = self.last_ns = 0
        self._earlier_ns = 0, 0  # `used_ns` and `disconnected_ns` before the wave

    def add(self, caller: str, waited_ns: int, now_ns: int) -> None:
        """Take a disconnect. An exit does not keep an earlier estimate either."""
        if not self.wave or now_ns - self.last_ns > WAVE_NS:
            self.earlier, self.wave_ns, self.has_unequal_waits = self.samples, now_ns, False
            self._earlier_ns = self.used_ns, self.disconnected_ns
            self.wave.clear()
        self.wave.append((caller, waited_ns))
        self.last_ns = now_ns
        waits_ns = [each_ns for each, each_ns in self.wave if each == caller]
        self.has_unequal_waits |= min(waits_ns) < LATE_SHARE * max(waits_ns)
        if self.has_unequal_waits and now_ns - self.wave_ns < WAVE_NS:
            self.samples, (self.used_ns, self.disconnected_ns) = self.earlier, self._earlier_ns
        elif waited_ns >= TIMEOUT_NS_MIN:
            self.samples = [*self.earlier, *(it for it in self.wave if it[1] >= TIMEOUT_NS_MIN)][-SAMPLES_MAX:]
            self.used_ns = self.disconnected_ns = now_ns
        self.callers = {each for each, _ in self.samples}
        is_known = len(self.samples) >= SAMPLES_MIN
        self.timeout_ns = median_high(each_ns for _, each_ns in self.samples) if is_known else NEVER_NS


class ClientTimeouts:
    """The estimates of one port, by service."""

    def __init__(self) -> None:
        self._estimates: dict[str, Estimate] = {}

    def timeout_ns(self, service: str, caller: str) -> int:
        """Return how long a caller is expected to wait for a response, or `NEVER_NS`."""
        it = self._estimates.get(service)
        return it.timeout_ns if it and (caller in it.callers or len(it.callers) >= CALLERS_MIN) else NEVER_NS

    def on_disconnect(self, service: str, caller: str, waited_ns: int, now_ns: int) -> None:
        """Note that a client has given up."""
        self._estimates.setdefault(service, Estimate()).add(caller, waited_ns, now_ns)

    def on_refusal(self, service: str, now_ns: int) -> None:
        """Keep the estimate of a service that is still overloaded."""
        if (it := self._estimates.get(service)) and now_ns - it.disconnected_ns < KEPT_TIMES * it.timeout_ns:
            it.used_ns = now_ns

    def sweep(self, now_ns: int) -> None:
        """Forget the unused estimates."""
        self._estimates = {
            service: it
            for service, it in self._estimates.items()
            if now_ns - it.used_ns < FORGET_NS or now_ns - it.last_ns <= WAVE_NS
        }
