"""Circuit breakers and outlier ejection for the backends of each service, and the retry budget.

A backend is a destination of requests: an instance at the node, or a member with instances behind it.

    closed --outlier--> open --after 1, 2, 4 .. 30 s--> half_open --probe passes--> recovering --after 10 s--> closed
                          ^------------------------------ probe fails

A bad outcome is an error, a time-out, a rejection, or a reply that takes three times as long as those of the peers.
`outliers.py` says when bad outcomes make a backend an outlier. Only a refused connection needs no comparison.

An ejected backend still gets requests if nothing else is left (Envoy's panic mode).
"""

import dataclasses
from collections import defaultdict, deque
from collections.abc import Callable, Hashable
from dataclasses import dataclass
from math import floor, inf, log2
from typing import Literal, NamedTuple, Protocol, get_args

from msgspec import Struct, field, structs

from mpreg_core.api.catalog import BUCKETS_PER_DOUBLING, NO_TRAFFIC, BreakerState, Traffic, traffic_of
from mpreg_core.backoff import Backoff
from mpreg_core.contracts.events import BreakerChanged
from mpreg_core.units import NS_PER_MS, NS_PER_S
from mpreg_node.features.requests.capacity.adaptive_limit import UNLIMITED
from mpreg_node.features.requests.capacity.limiter import Limiter
from mpreg_node.features.requests.capacity.overload_counts import WINDOW_NS, OverloadCounts
from mpreg_node.features.requests.capacity.service_queue import ServiceQueues
from mpreg_node.features.requests.capacity.shared_limits import SharedLimits
from mpreg_node.features.requests.capacity.subset_loads import SubsetLoad
from mpreg_node.features.requests.health.outliers import (
    EVERYBODY,
    SCORE_PER_OUTCOME_MAX,
    SCORE_TO_EJECT,
    OutlierDetector,
)
from mpreg_node.features.requests.routing.slow_start import SLOW_START_NS, ramp
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import TimerQueue

Result = Literal["ok", "declared", "rejected", "error", "timeout", "refused", "abandoned"]
"""Outcome of an attempt. `rejected`: the response blames the request, so its latency is ignored. `refused`: the
endpoint accepted no connection. `abandoned`: the caller stopped waiting, so only the latency counts. `declared`: an
error of the service's own, which is a success without a latency.
"""

_TIMED, _FAILED = frozenset(("ok", "abandoned")), frozenset(("error", "timeout", "refused"))

type SharedLimit = Literal["", "claimed", "lent"]
"""For a hub whose instances have a limit of `streams`: a proxy claims each slot there, or may also keep it."""

type Caller = tuple[str, str]
"""Origin of a request: the first node, and the client at that node."""

SCORED_NS = 250 * NS_PER_MS
"""A slow outcome adds 1 to the score for each such interval that it took."""

SCORE_OF_SUSPECT, SUSPECT_NS = 2.0, 10 * NS_PER_S
"""A backend with this score is a suspect, until this time has passed without a bad outcome."""

CANARY_SHARE, CANARIES, CANARY_SHARE_MIN = 0.5, 16, 0.01
"""Fraction of a failing caller's requests sent as canaries. It drops to the minimum if `CANARIES` do no better."""

REFUSALS_TO_EJECT = 3

SKIPPED_TURNS, SKIPPED_NS = 16, 30 * NS_PER_S
"""A backend that sent no reply at all during a time-out is skipped for so many turns, within this time.

With little traffic, the evidence for an ejection and the probes after it would be a large part of all requests.
"""

FAILURES_MIN, FAILING_FOR_NS = 3, 3 * NS_PER_S
"""A backend is failing after so many failures in a row. One that has worked before gets this time to succeed."""

Fault = Literal["errors", "rejections", "slow", "timeouts", "unreachable"]
FAULTS: tuple[Fault, ...] = get_args(Fault)
"""Why a circuit breaker opens: the label `reason` of its metrics."""

SLOW_TIMES, SLOW_MARGIN_NS = 3, 5 * NS_PER_MS
SLOW_FOR_NS = 500 * NS_PER_MS
"""A reply is slow if it takes `SLOW_TIMES` the peers' latency plus the margin. Ejection needs `SLOW_FOR_NS` of that."""

EJECT_NS = Backoff(NS_PER_S, 30 * NS_PER_S)
HALF_OPEN_NS = 30 * NS_PER_S
"""A half-open backend that gets no probe request within this time recovers without one."""

FORGET_NS = 60 * NS_PER_S
"""After this time, a node forgets a caller's failures, a backend's earlier ejections, and a backend without traffic."""

RETRY_SHARE, RETRIES_PER_S, RETRIES_MAX = 0.2, 10.0, 100.0
"""The retry budget: a fifth of the requests, and ten a second in any case (Finagle's defaults)."""

QUIET_MAX = 8
"""So many quiet streams weigh in balancing. Thousands of subscribers would else send all calls to a new instance."""

LATENCY_SMOOTHING = 0.125
LATENCIES_MAX = 64
REASON_CHARACTERS_MAX = 200


class Failure(NamedTuple):
    """A bad outcome. `text` begins with the fault, by which a recording finds the error messages to pseudonymize."""

    fault: Fault
    text: str


class TrafficWindow(Struct):
    """Errors, declines, total queue time and latency histogram of one backend since `began_ns`."""

    began_ns: int
    errors: int = 0
    declines: int = 0
    waited_ns: int = 0
    latencies: defaultdict[int, int] = field(default_factory=lambda: defaultdict(int))


class FailureRun(Struct):
    """Consecutive failures of one backend, for all callers. `reason` describes the last one."""

    began_ns: int
    last_ns: int = 0
    count: int = 0
    reason: str = ""


@dataclass(slots=True, eq=False)  # each request sets attributes, which is slower on a Struct
class Backend:
    """Circuit breaker and statistics of one backend of one service. `name` is the id of the instance or member."""

    service: ServiceHealth
    key: str
    name: str
    used_ns: int
    windows: tuple[TrafficWindow, TrafficWindow] | None
    """The previous and the current traffic window. None unless the instance is local."""
    locality: str = ""
    """Backends with the same locality are peers, whose latencies are compared."""
    active: int = 0
    """Attempts that wait for their reply, or for their first item."""
    streaming: int = 0
    """All other attempts in flight."""
    reported: int = 0
    """The streams that proxies of other nodes have open here."""
    quiet: int = 0
    """Those of both kinds that have gone without an item for a while."""
    broke_ns: int | None = None
    """When the break of a long stream last counted."""
    room: int = UNLIMITED
    """From so many attempts on, the next one must ask the `limiter`."""
    limiter: Limiter = dataclasses.field(init=False)
    subsets: dict[Hashable, SubsetLoad] = dataclasses.field(default_factory=dict)
    progress_ns: int = 0
    """Time of the last reply, or of the first attempt after an idle period."""
    latency_ns: float = 0.0
    """Exponentially weighted moving average. 0 before the first reply."""
    latencies_ns: deque[int] = dataclasses.field(default_factory=lambda: deque(maxlen=LATENCIES_MAX))
    """Those of the last successes, the oldest first."""
    refusals: int = 0
    """Refused connections since the last reply or ejection."""
    failures: FailureRun | None = None
    silences: int = 0
    """Time-outs since the last reply."""
    skips: int = 0
    """Turns that it still loses for the last of these, until `skipped_until_ns`."""
    skipped_until_ns: int = 0
    state: BreakerState = "closed"
    changed_ns: int = 0
    """When `state` was entered."""
    ejections: int = 0
    """Recent ejections. Each doubles the next ejection time, up to `EJECT_NS.limit`."""
    failure: Failure | None = None
    """Why it is ejected."""
    is_probed: bool = False
    """True while the probe request of the half-open state is in flight."""
    shared_limit: SharedLimit = ""
    is_gone: bool = False
    """True once the backend is forgotten. Late outcomes are then ignored."""

    @property
    def in_flight(self) -> int:
        return self.active + self.streaming + self.reported

    @property
    def load(self) -> int:
        """The calls in flight, as balancing weighs them."""
        calls = self.active + self.streaming + self.reported
        return calls - self.quiet + QUIET_MAX if self.quiet > QUIET_MAX else calls

    @property
    def is_ejected(self) -> bool:
        return self.state == "open" or self.state == "half_open"

    def share(self, now_ns: int) -> float:
        """Return the fraction of its weight that the backend has now: 0 if ejected, rising during slow start."""
        if self.state == "recovering":
            return ramp(now_ns - self.changed_ns)
        return 0.0 if self.is_ejected else 1.0

    @property
    def reason(self) -> str:
        """The `failure`, for people. Empty if there is none."""
        return self.failure.text if self.failure is not None else ""

    def on_failure(self, now_ns: int, reason: str) -> None:
        run = self.failures
        if run is None or now_ns - run.last_ns >= WINDOW_NS:
            run = self.failures = FailureRun(now_ns)
        run.last_ns, run.count, run.reason = now_ns, run.count + 1, reason[:REASON_CHARACTERS_MAX]

    def why_failing(self, now_ns: int) -> str:
        """Describe the failures of a backend that fails all its requests. Empty for any other."""
        run = self.failures
        if run is None or run.count < FAILURES_MIN or now_ns - run.last_ns >= WINDOW_NS:
            return ""
        is_early = self.latency_ns and now_ns - run.began_ns < FAILING_FOR_NS
        return "" if is_early else f"its last {run.count} requests failed ({run.reason})"

    def is_skipped(self, now_ns: int) -> bool:
        return self.skips > 0 and now_ns < self.skipped_until_ns

    def on_skipped(self) -> None:
        self.skips = max(0, self.skips - 1)

    def window(self, now_ns: int) -> TrafficWindow:
        """Return the current traffic window of a local instance."""
        assert self.windows is not None
        if now_ns - self.windows[1].began_ns >= WINDOW_NS:
            self.windows = self.windows[1], TrafficWindow(now_ns)
        return self.windows[1]

    def on_wait(self, now_ns: int, waited_ns: int) -> None:
        self.window(now_ns).waited_ns += waited_ns

    def on_decline(self, now_ns: int) -> None:
        self.window(now_ns).declines += 1

    def traffic(self, now_ns: int) -> Traffic:
        """Return the request rate, error rate, latencies and concurrency of a local instance."""
        windows = [window for window in self.windows or () if now_ns - window.began_ns < 2 * WINDOW_NS]
        latencies = [bucket for window in windows for bucket in window.latencies.items()]
        if self.windows is None:
            return NO_TRAFFIC
        span_s = max(1.0, (now_ns - windows[0].began_ns) / NS_PER_S) if windows else 1.0
        requests, errors = sum(count for _, count in latencies), sum(window.errors for window in windows)
        concurrency = structs.replace(
            self.limiter.concurrency(),
            in_flight=self.in_flight,
            queue_ms=round(sum(window.waited_ns for window in windows) / (requests + self.active or 1) / NS_PER_MS, 3),
            declined_rate=round(sum(window.declines for window in windows) / span_s, 3),
        )
        return structs.replace(traffic_of(requests / span_s, errors / span_s, latencies), concurrency=concurrency)


class ServiceHealth:
    """Backends and retry budget of one service at this node. `turn` is in [0, 1), and spreads canaries.

    `failing` tracks errors and time-outs, `waiting` slow replies, `rejecting` errors that blame the request. They are
    separate because a backend that was slow once is still a good witness against one that fails.
    `retries` is the balance of the retry budget. If it `has_bodies`, its name is the second one of a service.
    """

    def __init__(self, name: str, turn: float) -> None:
        self.name = name
        self.turn = turn
        self.has_bodies = False
        self.backends: dict[str, Backend] = {}
        self.failing = OutlierDetector()
        self.waiting, self.rejecting = OutlierDetector(is_routine=True), OutlierDetector(is_routine=True)
        self.retries = RETRIES_PER_S
        self._retried_ns = 0
        self._baselines: dict[Backend, float] = {}
        self._baselines_ns = 0

    def may_retry(self, now_ns: int) -> bool:
        """Take one retry from the budget, if it has one."""
        earned = RETRIES_PER_S * (now_ns - self._retried_ns) / NS_PER_S
        self.retries = min(RETRIES_MAX, max(self.retries, min(RETRIES_PER_S, self.retries + earned)))
        self._retried_ns = now_ns
        if self.retries < 1:
            return False
        self.retries -= 1
        return True

    def baseline_ns(self, backend: Backend, now_ns: int) -> float:
        """The median latency of a backend's peer group without its slowest member. 0 if no peer has answered.

        It includes the backend itself: rates of slow replies are only comparable if all have the same threshold.
        """
        if now_ns >= self._baselines_ns:
            self._baselines, self._baselines_ns = {}, now_ns + SCORED_NS
        if not self._baselines.get(backend):
            peers = [peer.latency_ns for peer in self.peers(backend) if peer.latency_ns and not peer.is_ejected]
            group = sorted((*peers, backend.latency_ns or inf))
            self._baselines[backend] = group[(len(peers) - 1) // 2] if peers else 0.0
        return self._baselines[backend]

    def peers(self, backend: Backend) -> list[Backend]:
        return [it for it in self.backends.values() if it.locality == backend.locality and it is not backend]

    def can_spare(self, backend: Backend) -> bool:
        """Return True if half of the peer group remains after an ejection, and none of the peers is at its limit."""
        peers = self.peers(backend)
        if any(peer.limiter.is_saturated for peer in peers):
            return False
        return 2 * (1 + sum(peer.is_ejected for peer in peers)) <= 1 + len(peers)

    def has_suspect(self, now_ns: int) -> bool:
        """Return True if a backend behind a next hop may be about to be ejected: it fails, is slow, or has stalled."""
        recent = (it.get(EVERYBODY) for it in (self.failing, self.waiting))
        scored = (each for it in recent if it and now_ns - it.failed_ns < SUSPECT_NS for each in it.evidence.items())
        high = {backend for backend, evidence in scored if evidence.score >= SCORE_OF_SUSPECT}
        if (rejected := self.rejecting.get(EVERYBODY)) and now_ns - rejected.failed_ns < SUSPECT_NS:
            high.update(filter(rejected.may_be_outlier, rejected.evidence))
        suspects = [it for it in self.backends.values() if it in high]
        patience_ns = SLOW_FOR_NS + SLOW_TIMES * max((it.latency_ns for it in self.backends.values()), default=0)
        suspects += (it for it in self.backends.values() if it.active and now_ns - it.progress_ns > patience_ns)
        return len(self.backends) > 1 and any(it.windows is None and not it.is_ejected for it in suspects)

    def forget(self, backend: Backend) -> None:
        """Drop the evidence for and against a backend."""
        self.failing.forget(backend)
        self.waiting.forget(backend)
        self.rejecting.forget(backend)

    def has_erred(self, backend: Backend) -> bool:
        """Return True if the last outcome of a backend was a failure or a rejection."""
        return self.failing.was_bad(backend) or self.rejecting.was_bad(backend)

    def canary_share(self, backend: Backend, caller: Caller) -> float:
        """The part of a caller's requests that other backends should get, because this one keeps failing it."""
        for failing in (self.failing.get(caller), self.failing.get(EVERYBODY)):
            if failing is not None and backend in failing.evidence:
                if failing.evidence[backend].score < SCORE_TO_EJECT:
                    continue
                own, others, _ = failing.compared(backend)
                is_open = others.total < CANARIES or own.is_worse(others)
                return CANARY_SHARE if is_open and not self.fails_elsewhere(caller, but=backend) else CANARY_SHARE_MIN
        return 0.0

    def fails_elsewhere(self, caller: Caller, but: Backend | None = None) -> bool:
        """Return True if the caller often fails at a backend that is not ejected. Its requests are poor probes."""
        return self.failing.is_bad_elsewhere(caller, but)


class Judge(Protocol):
    """Takes the outcomes of attempts. `CircuitBreakers` documents the methods."""

    def record(
        self, backend: Backend, caller: Caller | None, sent_ns: int, result: Result, message: str = "", took_ns: int = 0
    ) -> None: ...

    def record_untimed(self, backend: Backend, caller: Caller | None, sent_ns: int, accepted_ns: int) -> None: ...

    def record_break(
        self, backend: Backend, caller: Caller | None, sent_ns: int, result: Result, message: str
    ) -> None: ...


class CircuitBreakers:
    """Circuit breakers of the services that this node has balanced recently.

    `on_change` gets each transition, and `on_unused` a service that has lost its last backend.
    """

    def __init__(
        self, state: NodeState, on_change: Callable[[Backend], None], on_unused: Callable[[str], None]
    ) -> None:
        self._on_unused = on_unused
        self._state = state
        self._on_change = on_change
        self._rng = state.stream("canaries")
        self.services: dict[str, ServiceHealth] = {}
        self._tripped: dict[Backend, None] = {}
        self._failed: dict[ServiceHealth, None] = {}  # all with evidence of failures, and some that had it
        self.queues = ServiceQueues(state)
        self.shared_limits = SharedLimits()
        self.overload = OverloadCounts()
        self.due: TimerQueue[Backend] = TimerQueue(self._on_deadline)

    def backend(self, service: str, key: str, name: str, *, is_local: bool) -> Backend:
        """Return a backend, creating it at first use."""
        health, now_ns = self.services.get(service), self._state.now_ns
        if health is None:
            health = self.services[service] = ServiceHealth(service, self._rng.random())
        backend = health.backends.get(key)
        if backend is None:
            windows = (TrafficWindow(now_ns), TrafficWindow(now_ns)) if is_local else None
            backend = health.backends[key] = Backend(health, key, name, now_ns, windows)
            backend.limiter = Limiter(self.queues.acquire(service), backend, backend if is_local else None)
        backend.used_ns = now_ns
        return backend

    def find(self, service: str, key: str) -> Backend | None:
        health = self.services.get(service)
        return health.backends.get(key) if health is not None else None

    def may_retry(self, health: ServiceHealth | None) -> bool:
        """Take one retry from a service's budget, and count it. A service without backends has no budget to keep."""
        is_allowed = health is None or health.may_retry(self._state.now_ns)
        self._state.count("mpreg_request_retries_total", outcome="sent" if is_allowed else "over_budget")
        return is_allowed

    def tripped(self) -> list[Backend]:
        """The backends whose breaker is not closed."""
        return [*self._tripped]

    def failing(self) -> list[str]:
        """The services that have evidence of recent errors or time-outs."""
        return [health.name for health in self._failed if health.failing]

    def record(
        self, backend: Backend, caller: Caller | None, sent_ns: int, result: Result, message: str = "", took_ns: int = 0
    ) -> None:
        """Record the outcome of an attempt.

        `caller` is None for a biased sample: the request named the backend, or has already failed at another one.
        `took_ns` is the latency of a stream. That of any other attempt ends now.
        """
        if backend.is_gone:
            return
        health, now_ns = backend.service, self._state.now_ns
        took_ns = took_ns or now_ns - sent_ns
        if caller is not None:
            health.retries += RETRY_SHARE
        if backend.windows is not None:
            window = backend.windows[1]
            if now_ns - window.began_ns >= WINDOW_NS:
                window = backend.window(now_ns)
            window.latencies[floor(log2(took_ns // 1000 or 1) * BUCKETS_PER_DOUBLING)] += 1
            if result in _FAILED:
                window.errors += 1
        peers_ns = 0.0
        if took_ns > SLOW_MARGIN_NS and len(health.backends) > 1 and result in _TIMED:
            baseline_ns = health.baseline_ns(backend, now_ns)
            peers_ns = baseline_ns if took_ns > SLOW_TIMES * baseline_ns + SLOW_MARGIN_NS else 0.0
        if result == "ok":
            mean_ns = backend.latency_ns or took_ns
            backend.latency_ns = mean_ns - (mean_ns - took_ns) * LATENCY_SMOOTHING
            backend.latencies_ns.append(took_ns)
            backend.refusals, backend.progress_ns = 0, now_ns
            if not (peers_ns or health.failing or health.waiting or health.rejecting) and backend.state == "closed":
                backend.failures = None
                return
        elif result in ("declared", "rejected"):
            backend.refusals, backend.progress_ns = 0, now_ns
        self._judge(backend, caller, sent_ns, result, message, took_ns, peers_ns)

    def record_untimed(self, backend: Backend, caller: Caller | None, sent_ns: int, accepted_ns: int) -> None:
        """Record a success that has no latency. It leaves the backend's latencies as they are."""
        mean_ns, latencies_ns = backend.latency_ns, backend.latencies_ns.copy()
        self.record(backend, caller, sent_ns, "ok", "", round(min(mean_ns or inf, accepted_ns - sent_ns)) or 1)
        backend.latency_ns, backend.latencies_ns = mean_ns, latencies_ns

    def record_break(self, backend: Backend, caller: Caller | None, sent_ns: int, result: Result, message: str) -> None:
        """Record the failure of a stream that has counted as a success. Those that break together are one fault."""
        now_ns = self._state.now_ns
        if result not in _FAILED or backend.is_gone:
            return
        if backend.windows is not None:
            backend.window(now_ns).errors += 1
        if backend.broke_ns is None or now_ns - backend.broke_ns >= SCORED_NS:
            backend.broke_ns = now_ns
            self._judge(backend, caller, sent_ns, "error", message, 0, 0.0)

    def _judge(
        self,
        backend: Backend,
        caller: Caller | None,
        sent_ns: int,
        result: Result,
        message: str,
        took_ns: int,
        peers_ns: float,
    ) -> None:
        """Count an outcome for or against a backend. If it was slow, `peers_ns` is the latency of its peers, else 0."""
        health, now_ns = backend.service, self._state.now_ns
        is_timed, is_failed = result in _TIMED, result in _FAILED
        is_slow = peers_ns > 0
        if result == "abandoned" and not is_slow:
            return
        is_late = result == "timeout" or (result == "abandoned" and took_ns >= SLOW_FOR_NS)  # its caller's time was up
        if result in ("ok", "declared", "rejected"):
            backend.failures = None
        if not is_late:
            backend.silences = backend.skips = 0
        elif caller is not None and backend.progress_ns <= sent_ns and took_ns > SLOW_TIMES * backend.latency_ns:
            backend.silences += 1
            backend.skips, backend.skipped_until_ns = SKIPPED_TURNS, now_ns + SKIPPED_NS
        failure = _failure(result, message, took_ns, peers_ns) if is_failed or is_slow else None
        score = 1.0 if result == "error" else min(SCORE_PER_OUTCOME_MAX, 1 + took_ns / SCORED_NS)
        if backend.is_ejected:
            is_unchanged = result == "rejected" and backend.failure and backend.failure.fault == "rejections"
            if is_unchanged and not health.rejecting.is_bad_elsewhere(caller):
                failure = backend.failure
            self._on_probe(backend, sent_ns, failure, took_ns if is_timed else 0)
        elif result == "refused":
            backend.refusals += 1
            if backend.refusals >= REFUSALS_TO_EJECT:
                self._eject(backend, failure)
        elif caller is None or (is_late and backend.progress_ns > sent_ns and backend.limiter.is_saturated):
            return  # an overloaded backend needs fewer requests, and its peers need its capacity
        elif is_failed or is_late:
            backend.on_failure(now_ns, failure.text if failure else "")
            self._failed[health] = None
            if health.failing.bad(backend, caller, now_ns, sent_ns, score) is not None:
                self._eject(backend, failure)
        elif result == "rejected":
            health.failing.good(backend, caller)
            since_ns = health.rejecting.bad(backend, caller, now_ns, sent_ns, 1.0) if len(health.backends) > 1 else None
            self._eject_if_spare(
                backend, since_ns, _described("rejections", message or "its peers accept such requests")
            )
        else:
            health.failing.good(backend, caller)
            health.rejecting.good(backend, caller)
            if is_slow:
                censored = sum(it.active for it in health.peers(backend) if not it.is_ejected)
                since_ns = health.waiting.bad(backend, caller, now_ns, sent_ns, score, censored)
                self._eject_if_spare(backend, since_ns, failure)
            elif is_timed:
                health.waiting.good(backend, caller)

    def _eject_if_spare(self, backend: Backend, since_ns: int | None, failure: Failure | None) -> None:
        """Eject a backend that still replies, if it has been an outlier for a while and enough peers remain."""
        if since_ns is not None and self._state.now_ns - since_ns >= SLOW_FOR_NS and backend.service.can_spare(backend):
            self._eject(backend, failure)

    def _on_probe(self, backend: Backend, sent_ns: int, failure: Failure | None, latency_ns: int) -> None:
        """Handle an outcome of an ejected backend. Attempts from before its last transition are ignored."""
        if sent_ns < backend.changed_ns:
            return
        if failure is None:
            backend.latency_ns = float(latency_ns)
            self._enter(backend, "recovering", SLOW_START_NS)
        elif backend.state == "half_open":
            self._eject(backend, failure)

    def _eject(self, backend: Backend, failure: Failure | None) -> None:
        assert failure is not None, "only a bad outcome ejects"
        if backend.state == "closed" and self._state.now_ns - backend.changed_ns > FORGET_NS:
            backend.ejections = 0
        backend.service.forget(backend)
        backend.failure, backend.refusals = failure, 0
        self._state.count("mpreg_breaker_ejections_total", reason=failure.fault)
        self._enter(backend, "open", EJECT_NS.delay(backend.ejections))
        backend.ejections += 1

    def _enter(self, backend: Backend, state: BreakerState, for_ns: int = 0) -> None:
        backend.state, backend.changed_ns, backend.is_probed = state, self._state.now_ns, False
        if state != "closed":
            self.due.set(backend, backend.changed_ns + for_ns)
            self._tripped[backend] = None
        else:
            self._tripped.pop(backend, None)
            backend.failure = None
        self._state.emit(None, BreakerChanged(backend.service.name, backend.name, state, backend.reason))
        self._on_change(backend)

    def _on_deadline(self) -> None:
        for backend in self.due.pop_due(self._state.now_ns):
            if backend.state == "open":
                self._enter(backend, "half_open", HALF_OPEN_NS)
            elif backend.state == "half_open":
                self._enter(backend, "recovering", SLOW_START_NS)
            else:
                self._enter(backend, "closed")

    def forget(self, backend: Backend) -> None:
        """Drop a backend that is gone. If it returns, it starts with a closed breaker."""
        if backend.is_gone:
            return
        backend.is_gone, health = True, backend.service
        del health.backends[backend.key]
        if not health.backends:
            del self.services[health.name]
            self._failed.pop(health, None)
            self._on_unused(health.name)
        health.forget(backend)
        self.due.cancel(backend)
        backend.limiter.queue.release()
        if backend.state != "closed":
            self._enter(backend, "closed")

    def expire(self) -> None:
        """Forget the callers that have had no bad outcome for a while, and the backends without traffic."""
        since_ns = self._state.now_ns - FORGET_NS
        for health in list(self.services.values()):
            health.failing.expire(since_ns)
            health.waiting.expire(since_ns)
            health.rejecting.expire(since_ns)
            for backend in list(health.backends.values()):
                backend.subsets = {
                    key: it for key, it in backend.subsets.items() if it.active or it.limiter.is_saturated
                }
                if backend.used_ns <= since_ns and not backend.in_flight and backend.state == "closed":
                    self.forget(backend)
        self.shared_limits.expire()
        self._failed = {health: None for health in self._failed if health.failing}


def _failure(result: Result, message: str, took_ns: int, baseline_ns: float) -> Failure:
    if result == "error":
        return _described("errors", message or "its handler fails")
    if result == "refused":
        return _described("unreachable", message or "it accepts no connection")
    if result == "timeout" or (result == "abandoned" and took_ns >= SLOW_FOR_NS):
        return _described("timeouts", f"no reply within {took_ns / NS_PER_MS:.0f} ms")
    return _described("slow", f"{took_ns / NS_PER_MS:.0f} ms, where its peers take {baseline_ns / NS_PER_MS:.1f} ms")


def _described(fault: Fault, detail: str) -> Failure:
    return Failure(fault, f"{fault}: {detail}"[:REASON_CHARACTERS_MAX])
