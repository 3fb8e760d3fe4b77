"""Estimates the timeouts of clients that state none, from the times after which they disconnect.

Without it, a queue grows until each request starts just before its client leaves. An estimate only bounds the wait for
a slot. It never ends a request that has started.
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

FORGET_NS = 5 * NS_PER_S
"""An estimate ends after this time without a disconnect or a refusal."""

KEPT_TIMES = 10
"""An estimate causes refusals itself. So they keep it only for this multiple of it after the last disconnect."""


class Estimate:
    """The latest disconnects from one service, each with its caller and its wait."""

    def __init__(self) -> None:
        self.samples: deque[tuple[str, int]] = deque(maxlen=SAMPLES_MAX)
        self.callers: set[str] = set()
        self.timeout_ns = NEVER_NS
        self.used_ns = self.disconnected_ns = 0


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
        if waited_ns >= TIMEOUT_NS_MIN:
            it = self._estimates.setdefault(service, Estimate())
            it.samples.append((caller, waited_ns))
            it.callers = {each for each, _ in it.samples}
            it.used_ns = it.disconnected_ns = now_ns
            if len(it.samples) >= SAMPLES_MIN:
                it.timeout_ns = median_high(each_ns for _, each_ns in it.samples)

    def on_refusal(self, service: str, now_ns: int) -> None:
        """Keep the estimate of a service that is still overloaded."""
        if (it := self._estimates.get(service)) and now_ns - it.disconnected_ns < KEPT_TIMES * it.timeout_ns:
            it.used_ns = now_ns

    def sweep(self, now_ns: int) -> None:
        """Forget the unused estimates."""
        self._estimates = {service: it for service, it in self._estimates.items() if now_ns - it.used_ns < FORGET_NS}
