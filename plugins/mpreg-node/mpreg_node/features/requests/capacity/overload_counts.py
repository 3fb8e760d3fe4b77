"""Counts the requests that found an instance full, by service and outcome.

Only a request's first node counts it, when it ends. So it counts once, however many instances had no room.
"""

from collections import Counter
from typing import Literal, get_args

from mpreg_core.names import INTERNAL, PARTS
from mpreg_core.units import NS_PER_S

ShedOutcome = Literal["refused", "moved", "cross_region"]
"""The caller got `overloaded`, another instance in the region took the request, or one in another region did."""
SHED_OUTCOMES: tuple[ShedOutcome, ...] = get_args(ShedOutcome)

type Spilled = Literal["", "moved", "cross_region"]

WINDOW_NS = 30 * NS_PER_S
"""Rates are those of the previous and the current window."""

CALM_NS, OVERLOADED_NS, OVERLOADED_MIN = 5 * NS_PER_S, 2 * NS_PER_S, 10
"""A service is overloaded once so many requests were refused or left the region over this time, until it is calm."""

SERVICES_MAX, IDLE_NS = 32, 600 * NS_PER_S
"""Services that are counted by name, and the time for which an idle one keeps its counts if there is room."""


class ServiceCounts:
    """The counts of one service. `totals` only grow."""

    def __init__(self, now_ns: int) -> None:
        self.totals: Counter[ShedOutcome] = Counter()
        self.used_ns = now_ns
        self._windows: list[tuple[int, Counter[ShedOutcome]]] = [(now_ns, Counter())]
        self._run = self._run_from_ns = self._run_until_ns = 0

    def add(self, now_ns: int, outcome: ShedOutcome) -> None:
        if now_ns - self._windows[-1][0] >= WINDOW_NS:
            self._windows = [self._windows[-1], (now_ns, Counter())]
        self._windows[-1][1][outcome] += 1
        self.totals[outcome] += 1
        self.used_ns = now_ns
        if outcome != "moved":
            if not self._run or now_ns - self._run_until_ns >= CALM_NS:
                self._run, self._run_from_ns = 0, now_ns
            self._run, self._run_until_ns = self._run + 1, now_ns

    def rate(self, now_ns: int, outcome: ShedOutcome) -> float:
        """Return the requests per second with this outcome."""
        recent = [window for window in self._windows if now_ns - window[0] < 2 * WINDOW_NS]
        span_s = max(1.0, (now_ns - recent[0][0]) / NS_PER_S) if recent else 1.0
        return round(sum(counts[outcome] for _, counts in recent) / span_s, 3)

    def is_overloaded(self, now_ns: int) -> bool:
        is_lasting = self._run >= OVERLOADED_MIN and self._run_until_ns - self._run_from_ns >= OVERLOADED_NS
        return is_lasting and now_ns - self._run_until_ns < CALM_NS


class OverloadCounts:
    """The counts of up to `SERVICES_MAX` services. `others` has the totals of the rest."""

    def __init__(self) -> None:
        self.services: dict[str, ServiceCounts] = {}
        self.others: Counter[ShedOutcome] = Counter()

    def add(self, now_ns: int, service: str, outcome: ShedOutcome) -> None:
        """Count a request that has ended."""
        if service.startswith((INTERNAL, PARTS)):
            return
        if service not in self.services:
            if len(self.services) >= SERVICES_MAX:
                self.expire(now_ns, CALM_NS)
            if len(self.services) >= SERVICES_MAX:
                self.others[outcome] += 1
                return
            self.services[service] = ServiceCounts(now_ns)
        self.services[service].add(now_ns, outcome)

    def expire(self, now_ns: int, idle_ns: int = IDLE_NS) -> None:
        """Forget the idle services."""
        self.services = {name: it for name, it in self.services.items() if now_ns - it.used_ns < idle_ns}
