"""Picks backends for listeners that carry requests themselves, and feeds their outcomes to the circuit breakers.

It has no rules of its own. A pick is the first candidate that a request for the service would go to, if that is an HTTP
endpoint or a hub. `api/load_balancer.py` is the public interface.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple, TypeAlias

from msgspec import Struct, structs

from mpreg_client.calls.states import TRANSITIONS, CallState
from mpreg_client.wire.frames import RequestEnvelope
from mpreg_client.wire.outcomes import too_old
from mpreg_client.wire.selectors import Selector
from mpreg_core.ids import NodeId
from mpreg_core.limits import HOPS_MAX
from mpreg_core.units import NS_PER_S
from mpreg_node.compat.peers import has_metadata
from mpreg_node.features.registry.directory import Directory
from mpreg_node.features.requests.attempt import Attempt
from mpreg_node.features.requests.breakers import Backend, Result
from mpreg_node.features.requests.frames import FlowKey, RequestFrame
from mpreg_node.features.requests.limiter import Verdict, Waiter
from mpreg_node.features.requests.locator import Locator
from mpreg_node.features.requests.next_hop import next_hop
from mpreg_node.features.requests.open_attempts import OpenAttempt, OpenAttempts
from mpreg_node.features.requests.overload_counts import ShedOutcome
from mpreg_node.features.requests.remote_limits import RemoteInstance, RemoteLimits
from mpreg_node.features.requests.replies import count_call
from mpreg_node.features.requests.reported_streams import ReportedStreams
from mpreg_node.features.requests.subsets import Selection
from mpreg_node.kernel.feature import Feature
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import TimerQueue

PROBE_NS = 2 * NS_PER_S
"""Another node may never use its pick of a half-open backend. After this time, the backend gets another probe."""

NAMES_NS = NS_PER_S

RouteState: TypeAlias = RequestFrame
"""The route of a pick so far, for the next hub. It is opaque: hash it, compare it, or encode it with msgspec."""


class Pick(NamedTuple):
    """The backend `key` of a service: an `endpoint` registered here, or the next hub `to`, which gets `route`.

    `is_tracked`: the backend has a circuit breaker at this node. `concurrency` and `streams` are the limits that the
    endpoint has registered, or 0. A backend that `is_last_resort` is degraded or ejected. One that `is_abroad` is in
    another region.
    """

    service: str
    key: str
    is_tracked: bool
    endpoint: str = ""
    to: str = ""
    route: RouteState | None = None
    concurrency: int = 0
    is_last_resort: bool = False
    is_abroad: bool = False
    streams: int = 0


class Claim(Struct):
    """An attempt of a listener, and its claim to a slot of `instance`. It was sent as one of `in_flight` there."""

    attempt: Attempt
    instance: Backend | RemoteInstance | None = None
    waiter: Waiter | None = None
    in_flight: int = 0
    state: CallState = "routing"
    opened: tuple[OpenAttempt, ...] = ()
    """From the state `open` on: its accounts at the instance, and at the next hub if there is one."""


class Picker(Feature):
    """Picks for this node's listeners (`begin`, `end`), and for those of other nodes (`pick`, `record`).

    `client` is the listener's name. Its requests are balanced as those of one client.
    """

    def __init__(self, state: NodeState, directory: Directory, locator: Locator, attempts: OpenAttempts) -> None:
        self._attempts = attempts
        self._state = state
        self._directory = directory
        self._locator = locator
        self._breakers = self._locator.planner.breakers
        self._claims: dict[int, Claim] = {}
        self._remote = RemoteLimits(self._breakers.limiters)
        self._number = 0
        self._probes: TimerQueue[Backend] = TimerQueue(self._release_probes)
        self._names: dict[str, str] = {}  # the services with capital letters, by their lower case
        self._names_version = self._names_due_ns = -1
        self.reported = ReportedStreams(state, locator.planner)
        self.timed = (self._probes, self._remote.timers, self.reported.timers)

    def begin(self, client: str, service: str, avoid: tuple[str, ...]) -> tuple[int, Pick] | str:
        """Start an attempt at the best backend that is not in `avoid`. Return its number, or why there is none."""
        found = self.claim(client, service, avoid)
        if isinstance(found, str):
            return found
        number, pick, has_slot = found
        if pick.endpoint and not has_slot:
            self._start(self._claims[number])
        return number, pick

    def claim(
        self, client: str, service: str, avoid: tuple[str, ...], selector: Selector | None = None
    ) -> tuple[int, Pick, bool] | str:
        """As `begin`, but within the instance's limit. Also return whether the attempt has a slot."""
        state = self._state
        if state.draining and not avoid:
            return f"{state.id} is draining"
        flow = FlowKey(self._spelled(service), selection=Selection.of(selector) if selector else None)
        found = self._first(flow, client, (state.id,), HOPS_MAX, avoid)
        if isinstance(found, str):
            return found
        pick, backend = found
        self._number += 1
        attempt = Attempt(client, state.now_ns, backend)
        claim = self._claims[self._number] = Claim(attempt, backend if pick.endpoint else None)
        if not pick.endpoint:
            attempt.begin()
        elif backend is None or backend.active < backend.room:
            self._start(claim)
            return self._number, pick, True
        return self._number, pick, False

    def lacks_breakdowns(self, flow: FlowKey) -> bool:
        """As in `Locator`."""
        return self._locator.lacks_breakdowns(structs.replace(flow, service=self._spelled(flow.service)))

    def claim_remote(self, number: int, service: str, key: str, concurrency: int, streams: int = 0) -> bool:
        """Name the instance behind the hub of an attempt. Return whether the attempt has a slot."""
        claim = self._claims[number]
        instance = claim.instance = self._remote.use(service, key, concurrency, streams)
        if instance.active < instance.room:
            self._start(claim)
        return claim.state == "sent"

    def wait(
        self, answer: Callable[[object], None], number: int, caller: str, waited_ns: int, left_ns: int, may_spill: bool
    ) -> None:
        """Queue an attempt for a slot. `answer` gets the verdict and the retry-after in ms."""
        claim, now_ns = self._claims[number], self._state.now_ns
        assert claim.instance is not None
        limiter, resume = claim.instance.limiter, partial(self._resume, claim, answer)
        if isinstance(claim.instance, Backend) and len(claim.instance.service.backends) == 1:
            may_spill = False
        if may_spill and limiter.would_refuse:
            resume("busy")
        elif limiter.has_slot:
            resume("start")
        else:
            who = claim.attempt.id, caller
            claim.waiter = Waiter(limiter, who, now_ns - waited_ns, now_ns + left_ns, may_spill, resume)
            claim.state = TRANSITIONS[claim.state]["queue"]
            if shed := limiter.enqueue(claim.waiter):
                resume(shed)

    def saturated(self, service: str) -> tuple[str, ...]:
        """Return the keys of the instances that have a queue at this node, or are at their known capacity."""
        health, limiters = self._breakers.services.get(service), {}
        if health is not None:
            limiters = {key: it.limiter for key, it in health.backends.items() if it.windows is not None}
        limiters.update((key, it.limiter) for key, it in self._remote.of(service).items())
        return tuple(key for key, it in limiters.items() if it.queue or it.would_refuse)

    def on_head(self, client: str, number: int, is_sample: bool, budget_ms: int) -> None:
        """Note that a response has begun. That frees its slot of a fixed `concurrency`."""
        claim, sample = self._claims[number], (self._state.id, client) if is_sample else None
        attempt, instance = claim.attempt, claim.instance
        if claim.state != "sent":
            return
        claim.state = TRANSITIONS[claim.state]["accept"]
        if instance is not None:
            claim.opened = (self._attempts.open(instance, sample, attempt.sent_ns, budget_ms, claim.in_flight),)
            if not instance.limiter.is_adaptive:
                claim.opened[0].release(is_answered=True)
        if attempt.backend is not None and attempt.backend is not instance:
            claim.opened += (self._attempts.open(attempt.backend, sample, attempt.sent_ns, 0, attempt.in_flight),)

    def on_body(self, number: int) -> None:
        """Note that bytes of a response's body have come."""
        claim = self._claims[number]
        if claim.state == "open":
            claim.state = TRANSITIONS[claim.state]["commit"]
        for opened in claim.opened:
            opened.on_item()

    def is_idle(self, number: int) -> bool:
        """Return True if a response has no latency."""
        opened = self._claims[number].opened
        return bool(opened) and opened[0].timing == "idle"

    def count(self, calls: Sequence[tuple[str, str, int]]) -> None:
        """Count requests that have ended: service, error code or empty, latency in ns."""
        for service, code, latency_ns in calls:
            count_call(self._state, self._spelled(service), code, 0, latency_ns)

    def end(
        self,
        client: str,
        number: int,
        result: Result | None,
        message: str,
        is_sample: bool,
        budget_ms: int = 0,
        is_late: bool = False,
    ) -> None:
        """End an attempt. Without a `result`, it says nothing about the backend. A retry is no unbiased sample.

        The limiter learns from the latency of an attempt that has a `budget_ms`.
        """
        claim, state = self._claims.pop(number), self._state
        if claim.opened:
            for opened in claim.opened:
                opened.end(result, message)
            return
        attempt, instance = claim.attempt, claim.instance
        is_due = instance is not None and state.now_ns >= instance.limiter.sample_ns
        if claim.waiter is not None:
            claim.waiter.limiter.cancel(claim.waiter)
        if attempt.in_flight:
            attempt.end(self._breakers, (state.id, client) if is_sample else None, result, message)
        if instance is None or not claim.in_flight:
            return
        if instance is not attempt.backend:
            instance.active -= 1
        if is_due or instance.active > 2 * claim.in_flight:  # while a backlog grows, each sample counts
            limiter = instance.limiter
            limiter.on_end(attempt.sent_ns, budget_ms, claim.in_flight, is_sample=budget_ms > 0, is_late=is_late)
            if not instance.room:
                limiter.drain()

    def end_overloaded(self, client: str, number: int) -> None:
        """End an attempt that its instance has refused as overloaded."""
        instance = self._claims[number].instance
        self.end(client, number, None, "", False)
        if instance is not None:
            instance.limiter.on_refusal()

    def _start(self, claim: Claim) -> None:
        attempt, instance = claim.attempt, claim.instance
        claim.state, attempt.sent_ns = TRANSITIONS[claim.state]["send"], self._state.now_ns
        if instance is None or instance is attempt.backend:
            attempt.begin()
            claim.in_flight = attempt.in_flight
        else:
            claim.in_flight = instance.active = instance.active + 1

    def _resume(self, claim: Claim, answer: Callable[[object], None], verdict: Verdict) -> None:
        assert claim.instance is not None
        if claim.state == "queued":
            claim.state, claim.waiter = TRANSITIONS[claim.state]["search"], None
        if verdict == "start":
            self._start(claim)
        answer((verdict, claim.instance.limiter.retry_after_ms))

    def count_shed(self, service: str, outcome: ShedOutcome) -> None:
        """Count a request that found its first instance full."""
        self._breakers.overload.add(self._state.now_ns, self._spelled(service), outcome)

    def may_retry(self, service: str) -> bool:
        """Take one retry from the service's budget. A node that only has a default route has no budget to keep."""
        return self._breakers.may_retry(self._breakers.services.get(service))

    def pick(self, frame: RequestFrame, avoid: tuple[str, ...], count: int) -> list[Pick] | str:
        """Pick the backends for `count` requests that arrive here as `frame`, or return why there is none."""
        here = self._state.id
        if here in frame.path or frame.hops_left <= 0:
            return f"routing loop at {here}"
        flow, picks = structs.replace(frame.flow(), service=self._spelled(frame.service)), []
        for _ in range(count):
            found = self._first(flow, frame.client, (*frame.path, here), frame.hops_left - 1, avoid)
            if isinstance(found, str):
                return found
            pick, backend = found
            if backend is not None and backend.state == "half_open":
                backend.is_probed = True
                self._probes.set(backend, self._state.now_ns + PROBE_NS)
            picks.append(pick)
        return picks

    def record(self, client: str, origin: str, outcomes: Sequence[tuple[str, str, Result, str, int, bool]]) -> None:
        """Record the outcomes at `origin`: service, backend, result, message, duration in ns, is a sample."""
        for service, key, result, message, took_ns, is_sample in outcomes:
            backend = self._breakers.find(service, key)
            if backend is not None:
                caller = (origin, client) if is_sample else None
                self._breakers.record(backend, caller, self._state.now_ns - took_ns, result, message)

    def endpoint_of(self, service: str, key: str) -> str:
        """Return the endpoint of an instance that is registered here, or an empty string."""
        return next((local.endpoint for local in self._directory.instances.of(service) if local.key == key), "")

    def _first(
        self, flow: FlowKey, client: str, path: tuple[NodeId, ...], hops_left: int, tried: tuple[str, ...]
    ) -> tuple[Pick, Backend | None] | str:
        if flow.service in self._locator.splits.services:
            flow = self._locator.splits.assign(flow, is_largest=bool(tried))  # else retries would add to a canary
        service, avoid, reason, has_others = flow.service, path + tried, "", False
        for candidate in self._locator.candidates(flow, (path[0], client)):
            if candidate.key in avoid:
                continue
            backend, local = candidate.backend, candidate.local
            is_tracked = backend is not None
            is_last = (
                candidate.is_last_resort and backend is not None and (backend.state != "half_open" or backend.is_probed)
            )
            if local is not None and local.endpoint.startswith(("http://", "https://")):
                return Pick(
                    service,
                    local.key,
                    is_tracked,
                    local.endpoint,
                    "",
                    None,
                    local.concurrency,
                    is_last,
                    False,
                    local.streams,
                ), backend
            is_remote = local is None and candidate.target is not None
            hop = next_hop(self._state, flow, candidate, frozenset(avoid)) if is_remote else None
            if isinstance(hop, str):
                reason = hop
            elif hop is None or hop.member.tier == "cluster":
                has_others = True
            elif flow.selection is not None and flow.selection.feature and not has_metadata(hop.member):
                reason = too_old(f"the node {hop.member.id}", flow.selection.feature)
            else:
                to = hop.member.id
                route = RequestFrame.of(client, hop.flow, RequestEnvelope(b"", 0, client), path, hops_left=hops_left)
                is_abroad = candidate.region not in ("", self._state.settings.region)
                return Pick(service, candidate.key or to, is_tracked, "", to, route, 0, is_last, is_abroad), backend
        if has_others:
            return f"no healthy instance of {service!r} has an HTTP endpoint"
        return self._locator.why_not(flow, reason)

    def _spelled(self, service: str) -> str:
        """Return the registered spelling of a name. A host name has no case."""
        directory, now_ns = self._directory, self._state.now_ns
        if directory.version != self._names_version and now_ns >= self._names_due_ns:
            names = directory.services()
            self._names = {name.lower(): name for name in sorted(names) if name.lower() not in names}
            self._names_version, self._names_due_ns = directory.version, now_ns + NAMES_NS
        return self._names.get(service, service)

    def _release_probes(self) -> None:
        for backend in self._probes.pop_due(self._state.now_ns):
            backend.is_probed = False
