"""The jobs that this hub gave away lately. A worker may have been cancelled while they were on their way."""

from collections import OrderedDict

from mpreg_client.wire.jobs import End, GivenJob, Settle, Take
from mpreg_core import NS_PER_S

KEPT_NS = 10 * NS_PER_S
"""A `Withdraw` that comes later has no effect: its jobs are free again when their time is over."""

JOBS_KEPT_MAX = 10_000
"""Over that, the oldest answers are forgotten sooner."""


class Answered:
    """What gives the jobs of an answer back, by the id of its `Take`. It holds no payloads."""

    def __init__(self) -> None:
        self._answers: OrderedDict[int, tuple[int, Take, tuple[End, ...]]] = OrderedDict()
        self._jobs = 0

    def add(self, take: Take, given: tuple[GivenJob, ...], now_ns: int) -> None:
        """A worker is sent jobs. If it asked the same before, it never got that answer."""
        if take.id:
            self.pop(take.id)
            self._answers[take.id] = now_ns + KEPT_NS, take, tuple([job.unseen for job in given])
            self._jobs += len(given)
            self.expire(now_ns)

    def pop(self, take: int) -> Settle | None:
        """Forget an answer. None if it is not known."""
        if take not in self._answers:
            return None
        _, asked, ends = self._answers.pop(take)
        self._jobs -= len(ends)
        return Settle(asked.queue, asked.scope, ends)

    def expire(self, now_ns: int) -> None:
        """Forget the answers that are too old, or too many."""
        while self._answers:
            take, (until_ns, _, _) = next(iter(self._answers.items()))
            if until_ns > now_ns and self._jobs <= JOBS_KEPT_MAX:
                return
            self.pop(take)
