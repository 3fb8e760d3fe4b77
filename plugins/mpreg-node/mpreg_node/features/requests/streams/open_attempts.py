"""An attempt that its instance has accepted: its load, its latency and its result, for limiters and circuit breakers.

Its latency is the time to the first item. But a stream without items may be waiting for an event, and not for a slot
inside its instance. It is idle, and has no latency, once a much later call has overtaken it, or after `SETTLED_NS`.
One event may reach the oldest streams first, so a long latency counts only after a moment without such a call.

The breaker gets the result at the end. A stream may never end, so after `SETTLED_NS` it counts as a success, which ends
a probe and makes it a witness. If it fails later, that counts too. Once it has had no item for that long, it is quiet.

If a caller leaves before the first item, that says nothing, unless the item was owed, as the body of most HTTP
responses is. The attempt is then abandoned as any other, provided that its instance has answered no later call.
"""

from dataclasses import dataclass
from typing import Literal

from mpreg_core.units import NS_PER_MS, NS_PER_S
from mpreg_node.features.requests.health.breakers import Backend, Caller, CircuitBreakers, Judge, Result
from mpreg_node.kernel.timers import TimerQueue

type Timing = Literal["waiting", "provisional", "timed", "idle"]
"""The state of the latency. From `waiting`, it moves only to the right."""

SETTLED_NS = 10 * NS_PER_S

OVERTAKEN_NS_MIN = 250 * NS_PER_MS
"""A younger stream is never idle. From this age on, it is checked whenever its age has doubled."""


class OpenAttempts:
    """The timers of a node's open attempts."""

    def __init__(self, breakers: CircuitBreakers) -> None:
        self.breakers = breakers
        self.state = breakers.queues.state
        self.timers: TimerQueue[OpenAttempt] = TimerQueue(self._on_deadline)

    def open(
        self, judge: Judge, backend: Backend, sample: Caller | None, sent_ns: int, budget_ms: int, in_flight: int
    ) -> OpenAttempt:
        """Take over an attempt that is active at a backend. The arguments are as in `Attempt`."""
        opened = OpenAttempt(self, judge, backend, sample, sent_ns, self.state.now_ns, budget_ms, in_flight)
        self.timers.set(opened, self.state.now_ns + OVERTAKEN_NS_MIN)
        return opened

    def resume(self, backend: Backend, sample: Caller) -> OpenAttempt:
        """Count a stream that was running before it came this way. No limit can refuse it."""
        backend.active += 1
        now_ns = self.state.now_ns
        resumed = OpenAttempt(self, self.breakers, backend, sample, now_ns, now_ns, 0, 0, is_judged=True)
        self.timers.set(resumed, now_ns + SETTLED_NS)
        resumed.on_idle()
        return resumed

    def _on_deadline(self) -> None:
        for due in self.timers.pop_due(self.state.now_ns):
            due.on_deadline()


@dataclass(slots=True, eq=False)
class OpenAttempt:
    """One attempt. It is active at its `load` until `streaming_ns` is set. Its last item came at `item_ns`."""

    owner: OpenAttempts
    judge: Judge
    load: Backend
    sample: Caller | None
    sent_ns: int
    accepted_ns: int
    budget_ms: int
    in_flight: int
    timing: Timing = "waiting"
    latency_ns: int = 0
    streaming_ns: int | None = None
    item_ns: int | None = None
    is_judged: bool = False
    is_quiet: bool = False
    owes_item: bool = False

    def __post_init__(self) -> None:
        self.load.limiter.parallelism.on_open(self.sent_ns)

    def on_item(self) -> None:
        """Note an item of the instance. The first one sets the latency, unless the stream is idle."""
        is_first, now_ns, limiter = self.item_ns is None, self.owner.state.now_ns, self.load.limiter
        self.item_ns = now_ns
        if is_first:
            self.load.progress_ns = now_ns
            if self.is_quiet:  # it has only begun now
                self.is_quiet, self.load.quiet = False, self.load.quiet - 1
                self.owner.timers.set(self, now_ns)
        if self.timing == "waiting":
            limiter.answered_sent_ns = max(limiter.answered_sent_ns, self.sent_ns)
            self.timing, self.latency_ns = "provisional", now_ns - self.sent_ns or 1
            self.release(is_answered=True)
            if self.latency_ns < OVERTAKEN_NS_MIN:
                self._confirm()
            self.owner.timers.set(self, now_ns + OVERTAKEN_NS_MIN)

    def on_idle(self) -> None:
        """Note that the time to the first item says nothing about the instance, as after an upload."""
        self.timing, self.latency_ns = "idle", 0
        self.release(is_answered=False)

    def release(self, *, is_answered: bool) -> None:
        """Count the attempt as streaming from now on."""
        if self.streaming_ns is None:
            load, self.streaming_ns = self.load, self.owner.state.now_ns
            load.active, load.streaming = load.active - 1, load.streaming + 1
            load.limiter.on_streaming(self.sent_ns, self.in_flight, is_sample=is_answered and self.budget_ms > 0)

    def on_deadline(self) -> None:
        """Check whether the stream is idle, has settled, or is quiet."""
        now_ns, timers = self.owner.state.now_ns, self.owner.timers
        age_ns = now_ns - self.sent_ns
        self._confirm()
        if self.timing == "waiting" and (age_ns >= SETTLED_NS or self._was_overtaken(age_ns)):
            self.on_idle()
        if age_ns < SETTLED_NS:
            timers.set(self, self.sent_ns + (min(SETTLED_NS, 2 * age_ns) if self.timing == "waiting" else SETTLED_NS))
            return
        if self.item_ns is not None:  # else the instance may hang
            self._judge("ok", "")
        if self.item_ns is not None and now_ns < self.item_ns + SETTLED_NS:
            timers.set(self, self.item_ns + SETTLED_NS)
        else:
            self.is_quiet, self.load.quiet = True, self.load.quiet + 1
            if not self.is_judged:
                self._end_probe(self.load)

    def end(self, result: Result | None, message: str) -> None:
        """Free the slot, and record the result. A caller that leaves has no complaint about the items that it got."""
        load = self.load
        load.limiter.parallelism.on_closed(self.sent_ns)
        if result == "ok":
            self.on_item()
        elif result == "abandoned" and self.item_ns is not None:
            result = "ok"
        elif result == "abandoned" and (not self.owes_item or load.limiter.answered_sent_ns > self.sent_ns):
            result = None
        self.owner.timers.cancel(self)
        self._confirm()
        self._judge(result, message)
        if self.is_quiet:
            load.quiet -= 1
        if self.streaming_ns is None and result == "timeout":
            load.active -= 1
            load.limiter.on_end(
                self.sent_ns, self.budget_ms, self.in_flight, is_sample=self.budget_ms > 0, is_late=True
            )
            return
        self.release(is_answered=False)
        assert self.streaming_ns is not None
        load.streaming -= 1
        load.limiter.on_stream_end(self.sent_ns, self.streaming_ns, is_ok=result == "ok" and self.timing == "timed")

    def _confirm(self) -> None:
        if self.timing == "provisional" and self._was_overtaken(self.latency_ns):
            self.on_idle()
        elif self.timing == "provisional":
            self.timing = "timed"
            if self.budget_ms:
                self.load.limiter.on_first_item(self.latency_ns, self.budget_ms, self.in_flight)

    def _was_overtaken(self, waited_ns: int) -> bool:
        """True if a call has its answer that began in the second half of this one's wait."""
        return waited_ns >= OVERTAKEN_NS_MIN and self.load.limiter.answered_sent_ns > self.sent_ns + waited_ns // 2

    def _judge(self, result: Result | None, message: str) -> None:
        backend, judge = self.load, self.judge
        if self.is_judged or (self.is_quiet and result == "error"):
            if result is not None:
                judge.record_break(backend, self.sample, self.sent_ns, result, message)
            return
        self.is_judged = True
        if result is not None:
            result = "error" if result == "timeout" and self.latency_ns else result  # the instance is not silent
            if self.timing == "idle" and result == "ok":
                judge.record_untimed(backend, self.sample, self.sent_ns, self.accepted_ns)
            else:
                judge.record(backend, self.sample, self.sent_ns, result, message, self.latency_ns)
        self._end_probe(backend)

    def _end_probe(self, backend: Backend) -> None:
        if self.sent_ns >= backend.changed_ns:
            backend.is_probed = False
