"""An attempt that its instance has accepted: its load, its latency and its result, for limiters and circuit breakers.

Its latency is the time to the first item. But a stream without items may be waiting for an event, and not for a slot
inside its instance. It is idle, and has no latency, once a much later call has overtaken it, or after `SETTLED_NS`.

The breaker gets the result at the end. A stream may never end, so after `SETTLED_NS` it counts as a success, which ends
a probe and makes it a witness. If it fails later, that counts too.
"""

from dataclasses import dataclass

from mpreg_core.units import NS_PER_MS, NS_PER_S
from mpreg_node.features.requests.breakers import Backend, Caller, CircuitBreakers, Result
from mpreg_node.features.requests.limiter import Load
from mpreg_node.kernel.timers import TimerQueue

SETTLED_NS = 10 * NS_PER_S

OVERTAKEN_NS_MIN = 250 * NS_PER_MS
"""A younger stream is never idle. From this age on, it is checked whenever its age has doubled."""


class OpenAttempts:
    """The timers of a node's open attempts."""

    def __init__(self, breakers: CircuitBreakers) -> None:
        self.breakers = breakers
        self.state = breakers.limiters.state
        self.timers: TimerQueue[OpenAttempt] = TimerQueue(self._on_deadline)

    def open(self, load: Load, sample: Caller | None, sent_ns: int, budget_ms: int, in_flight: int) -> "OpenAttempt":
        """Take over an attempt that is active at `load`. The arguments are as in `Attempt`."""
        opened = OpenAttempt(self, load, sample, sent_ns, budget_ms, in_flight)
        self.timers.set(opened, self.state.now_ns + OVERTAKEN_NS_MIN)
        return opened

    def resume(self, backend: Backend, sample: Caller) -> "OpenAttempt":
        """Count a stream that was running before it came this way. No limit can refuse it."""
        backend.active += 1
        resumed = OpenAttempt(self, backend, sample, self.state.now_ns, 0, 0, is_judged=True)
        resumed.on_idle()
        return resumed

    def _on_deadline(self) -> None:
        for due in self.timers.pop_due(self.state.now_ns):
            due.on_deadline()


@dataclass(slots=True, eq=False)
class OpenAttempt:
    """One attempt. It is active at its `load` until `streaming_ns` is set. `latency_ns` is 0 while it has none."""

    owner: OpenAttempts
    load: Load
    sample: Caller | None
    sent_ns: int
    budget_ms: int
    in_flight: int
    streaming_ns: int | None = None
    latency_ns: int = 0
    is_idle: bool = False
    is_judged: bool = False

    def on_first_item(self) -> None:
        """Take the latency, unless the stream has turned out to be idle."""
        now_ns, limiter = self.owner.state.now_ns, self.load.limiter
        limiter.answered_sent_ns = max(limiter.answered_sent_ns, self.sent_ns)
        if isinstance(self.load, Backend):
            self.load.progress_ns = now_ns
        if self._was_overtaken:
            self.on_idle()
        elif not self.is_idle:
            self.latency_ns = now_ns - self.sent_ns or 1
            self.release(is_answered=True)

    def on_idle(self) -> None:
        """Note that the time to the first item says nothing about the instance, as after an upload."""
        self.is_idle = True
        self.release(is_answered=False)

    def release(self, *, is_answered: bool) -> None:
        """Count the attempt as streaming from now on."""
        if self.streaming_ns is None:
            load, self.streaming_ns = self.load, self.owner.state.now_ns
            load.active, load.streaming = load.active - 1, load.streaming + 1
            load.limiter.on_streaming(self.sent_ns, self.budget_ms, self.in_flight, is_answered=is_answered)

    def on_deadline(self) -> None:
        """Check whether the stream is idle, or has settled."""
        age_ns = self.owner.state.now_ns - self.sent_ns
        if not self.latency_ns and (age_ns >= SETTLED_NS or self._was_overtaken):
            self.on_idle()
        if age_ns >= SETTLED_NS:
            self._judge("ok", "")
        else:
            due_ns = SETTLED_NS if self.latency_ns or self.is_idle else min(SETTLED_NS, 2 * age_ns)
            self.owner.timers.set(self, self.sent_ns + due_ns)

    def end(self, result: Result | None, message: str) -> None:
        """Free the slot, and record the result. A caller that leaves has no complaint about the items that it got."""
        load = self.load
        self.owner.timers.cancel(self)
        if result == "ok" and not self.latency_ns:
            self.on_first_item()
        elif result == "abandoned":
            result = "ok" if self.latency_ns else None
        self._judge(result, message)
        if self.streaming_ns is None and result == "timeout":
            load.active -= 1
            load.limiter.on_end(
                self.sent_ns, self.budget_ms, self.in_flight, is_sample=self.budget_ms > 0, is_late=True
            )
            return
        self.release(is_answered=False)
        assert self.streaming_ns is not None
        load.streaming -= 1
        load.limiter.on_stream_end(self.sent_ns, self.streaming_ns)

    @property
    def _was_overtaken(self) -> bool:
        age_ns = self.owner.state.now_ns - self.sent_ns
        return age_ns >= OVERTAKEN_NS_MIN and self.load.limiter.answered_sent_ns > self.sent_ns + age_ns // 2

    def _judge(self, result: Result | None, message: str) -> None:
        backend, breakers = self.load, self.owner.breakers
        if not isinstance(backend, Backend):
            return
        if self.is_judged:
            if result is not None:
                breakers.record_break(backend, self.sample, self.sent_ns, result, message)
            return
        self.is_judged = True
        if result is not None:
            result = "error" if result == "timeout" and self.latency_ns else result  # the instance is not silent
            if self.is_idle and result == "ok":
                breakers.record_untimed(backend, self.sample, self.sent_ns)
            else:
                breakers.record(backend, self.sample, self.sent_ns, result, message, self.latency_ns)
        if self.sent_ns >= backend.changed_ns:
            backend.is_probed = False
