"""Recent deliveries of this hub, kept in case a worker was cancelled while its jobs were in transit."""

from collections import OrderedDict

from mpreg_client.wire.jobs import End, GivenJob, Settle, Take
from mpreg_core import NS_PER_S

RETENTION_NS = 10 * NS_PER_S
"""A later `Withdraw` has no effect: its jobs are redelivered after their visibility timeout."""

JOBS_KEPT_MAX = 10_000
"""Above this number of jobs, the oldest deliveries are dropped early."""


class RecentDeliveries:
    """The nacks that undo each recent delivery, by the id of its `Take`. Holds no payloads."""

    def __init__(self) -> None:
        self._by_take: OrderedDict[int, tuple[int, Take, tuple[End, ...]]] = OrderedDict()
        self._jobs = 0

    def add(self, take: Take, given: tuple[GivenJob, ...], now_ns: int) -> None:
        """Record a delivery. It replaces an earlier one for the same take, whose response was lost."""
        if take.id:
            self.pop(take.id)
            self._by_take[take.id] = now_ns + RETENTION_NS, take, tuple([job.unseen for job in given])
            self._jobs += len(given)
            self.expire(now_ns)

    def pop(self, take: int) -> Settle | None:
        """Remove a delivery, and return the call that undoes it. None if it is not known."""
        if take not in self._by_take:
            return None
        _, request, ends = self._by_take.pop(take)
        self._jobs -= len(ends)
        return Settle(request.queue, request.scope, ends, request.within_ms)

    def expire(self, now_ns: int) -> None:
        """Drop the deliveries that are too old, or too many."""
        while self._by_take:
            take, (until_ns, _, _) = next(iter(self._by_take.items()))
            if until_ns > now_ns and self._jobs <= JOBS_KEPT_MAX:
                return
            self.pop(take)
