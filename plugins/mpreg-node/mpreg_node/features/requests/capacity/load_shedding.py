"""Bounds the queue of a service by the expected wait.

- A request may wait as long as it can still meet its deadline, so a burst is absorbed.
- If requests keep being refused, the queue is a standing one, and only adds latency (CoDel, as in Maurer 2015, "Fail at
  Scale"). The callers that are refused often then get a short wait only, until the queue has emptied.
"""

from collections.abc import Hashable, Sequence
from math import inf, sqrt

from msgspec import Struct

from mpreg_core.units import NS_PER_MS, NS_PER_S
from mpreg_node.features.requests.capacity.limiter import SAMPLES_MAX, SAMPLES_MIN, Limiter
from mpreg_node.features.requests.capacity.waiters import Waiter
from mpreg_node.kernel.state import NodeState

SHORT_NS = 100 * NS_PER_MS
"""A wait is short up to this time, or one request for each slot."""

PAUSE_NS = NS_PER_S
"""A run of waits or refusals ends after this time and that of one call."""

STANDING_NS, STANDING_CALLS = 250 * NS_PER_MS, 10
"""Refusals show a standing queue after this time, once they outnumber it or have lasted as long as so many calls."""

STANDING_LENGTH_MIN = 6
"""The length that keeps a backend busy at random arrivals."""

USABLE_SHARE = 0.9
"""The part of a budget that estimates may plan with."""

SPREAD_TIMES = 4
"""If calls differ in cost, a request needs so many mean deviations more than the mean, up to half of its time.

That spares a burst: it holds once requests are refused, or have kept a queue for longer than their own timeout.
"""

SHEDS_MIN, SHED_CALLERS_MAX = 8, 1_024
"""Refusals after which a caller counts as a cause of the overload, and the callers that are tracked."""


class Throughput(Struct, frozen=True):
    """Some limiters as one. The times are as in `Limiter`, and 0 without `samples`."""

    slots: int
    taken: int
    samples: int = 0
    gap_ns: float = 0.0
    streamed_ns: float = 0.0
    spread_ns: float = 0.0

    @staticmethod
    def of(limiters: Sequence[Limiter]) -> Throughput:
        """A limiter without samples counts as being as fast as the others."""
        slots = taken = samples = timed = 0
        rate = streamed = spread = 0.0
        for it in limiters:
            if own := it.slots:
                slots, taken = slots + own, taken + it.taken
                if it.samples and (gap_ns := it.gap_ns):
                    samples, timed, rate = samples + it.samples, timed + own, rate + 1 / gap_ns
                    streamed, spread = streamed + it.streamed_ns / gap_ns, spread + it.spread_ns / gap_ns
        if not samples:
            return Throughput(slots, taken)
        return Throughput(slots, taken, min(samples, SAMPLES_MAX), timed / slots / rate, streamed / rate, spread / rate)

    @property
    def service_ns(self) -> float:
        """The mean time for which a call holds its slot."""
        return self.gap_ns * self.slots

    def wait_ns(self, position: int) -> float:
        """Return the expected wait. Requests from before a limit hardly count: many of them will time out."""
        return (position + min(self.slots, max(0, self.taken - self.slots))) * self.gap_ns


class LoadShedding:
    """The recent refusals of one queue. `callers` has their number and the time of the last, the oldest first."""

    def __init__(self, state: NodeState) -> None:
        self._state = state
        self.callers: dict[Hashable, tuple[int, int]] = {}
        self._standing: set[Limiter] = set()  # those with a standing queue
        self._from_ns = self._last_ns = self._count = self._formed_ns = self._arrived_ns = 0

    def review(self, rate: Throughput, length: int) -> None:
        """Note an arrival, and forget the refusals after a calm time."""
        self._arrived_ns = self._state.now_ns
        if not length:
            self._formed_ns = self._arrived_ns
        if self._state.now_ns - self._last_ns > max(STANDING_NS, rate.service_ns) + (PAUSE_NS if length else 0):
            self.callers.clear()
            self._standing.clear()

    def on_shed(self, waiter: Waiter, rate: Throughput, length: int) -> None:
        """Note a refusal by a queue of this length."""
        callers, self._last_ns = self.callers, self._state.now_ns
        if not callers:
            self._from_ns, self._count = self._last_ns, 0
        sheds, self._count = self._sheds_of(waiter, rate) + 1, self._count + 1
        callers.pop(waiter.lane, None)
        callers[waiter.lane] = sheds, self._last_ns
        if len(callers) > SHED_CALLERS_MAX:
            del callers[next(iter(callers))]
        lasted_ns = self._last_ns - self._from_ns
        if lasted_ns >= STANDING_NS and (self._count > length or lasted_ns > STANDING_CALLS * rate.service_ns):
            self._standing.update(waiter.wait.limiters)

    def length_max(self, waiter: Waiter, rate: Throughput) -> float:
        """Return the last position at which a caller that causes a standing queue may add a request."""
        if not (rate.samples and self._is_standing(waiter) and self._sheds_of(waiter, rate) >= SHEDS_MIN):
            return inf
        short = max(rate.slots, SHORT_NS / rate.gap_ns, STANDING_LENGTH_MIN)
        return max(1.0, min(short, self.slack_ns(waiter, rate) / 2 / rate.gap_ns))

    def would_be_late(self, waiter: Waiter, rate: Throughput, position: int) -> bool:
        """Return True if a request cannot start in time, with a margin for the error of the estimate."""
        slack_ns = self.slack_ns(waiter, rate)
        if rate.samples and self._is_standing(waiter):
            return position > max(2, slack_ns / 2 / rate.gap_ns)
        return rate.samples >= SAMPLES_MIN and rate.wait_ns(position) > slack_ns * (1 + 2 / sqrt(rate.samples))

    def slack_ns(self, waiter: Waiter, rate: Throughput) -> float:
        """Return how much longer a request may wait. It may be cheaper than the others."""
        budget_ns, answer_ns = waiter.deadline_ns - waiter.since_ns, max(0.0, rate.service_ns - rate.streamed_ns)
        is_lasting = self.callers or self._arrived_ns - self._formed_ns > budget_ns
        needed_ns = min(answer_ns + (SPREAD_TIMES * rate.spread_ns if is_lasting else 0), budget_ns / 2)
        if self._is_standing(waiter):
            needed_ns = max(needed_ns, min(answer_ns, budget_ns * USABLE_SHARE))
        return waiter.deadline_ns - self._state.now_ns - needed_ns

    def _is_standing(self, waiter: Waiter) -> bool:
        return waiter.wait.limiters[0] in self._standing

    def _sheds_of(self, waiter: Waiter, rate: Throughput) -> int:
        """Return the length of a caller's current run of refusals."""
        sheds, last_ns = self.callers.get(waiter.lane, (0, 0))
        return sheds if self._state.now_ns - last_ns < PAUSE_NS + rate.service_ns else 0
