"""Picks backends for listeners that carry requests themselves, and feeds their outcomes to the circuit breakers.

It has no rules of its own. A pick is the first candidate that a request for the service would go to, if that is an HTTP
endpoint or a hub. `api/load_balancer.py` is the public interface.
"""

from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from typing import Literal, TypeAlias

from msgspec import Struct, structs

from mpreg_client.calls.states import TRANSITIONS, CallState
from mpreg_client.wire.frames import RequestEnvelope
from mpreg_client.wire.selectors import Selector
from mpreg_core.ids import NodeId
from mpreg_core.units import NEVER_NS, NS_PER_MS, NS_PER_S
from mpreg_node.features.registry.directory import Directory
from mpreg_node.features.requests.capacity.chooser import Chooser
from mpreg_node.features.requests.capacity.overload_counts import ShedOutcome
from mpreg_node.features.requests.capacity.placement import BOUND_NS
from mpreg_node.features.requests.capacity.search import Search
from mpreg_node.features.requests.capacity.waiters import Wait, Waiter
from mpreg_node.features.requests.health.breakers import Backend, Result
from mpreg_node.features.requests.lifecycle.attempt import Attempt
from mpreg_node.features.requests.lifecycle.frames import FlowKey, RequestFrame
from mpreg_node.features.requests.lifecycle.replies import count_call, counted_code
from mpreg_node.features.requests.lifecycle.request_state import PendingRequest
from mpreg_node.features.requests.proxies.picks import Pick, Picks
from mpreg_node.features.requests.proxies.remote_limits import RemoteInstance, RemoteLimits
from mpreg_node.features.requests.proxies.reported_streams import LEASE_NS, ReportedStreams
from mpreg_node.features.requests.routing.locator import Candidate, Locator
from mpreg_node.features.requests.routing.subsets import Selection
from mpreg_node.features.requests.streams.open_attempts import OpenAttempt, OpenAttempts
from mpreg_node.kernel.feature import Feature
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import TimerQueue

PROBE_NS = 2 * NS_PER_S
"""Another node may never use its pick of a half-open backend. After this time, the backend gets another probe."""

NAMES_NS = NS_PER_S

Verdict: TypeAlias = Literal["start", "busy", "full", "expired", "gone"]
"""The end of a wait. `expired`: too little time is left for any backend. `gone`: the request must search anew."""


class Claim(Struct):
    """An attempt of a listener, and its claim to a slot of `instance`. It was sent as one of `in_flight` there."""

    attempt: Attempt
    candidate: Candidate
    instance: Backend | RemoteInstance | None = None
    demand: str = ""
    """The service for whose demand it counts, if it belongs to no search."""
    waiter: Waiter | None = None
    in_flight: int = 0
    state: CallState = "routing"
    opened: tuple[OpenAttempt, ...] = ()
    """From the state `open` on: its accounts at the instance, and at the next hub if there is one."""


class Picker(Feature):
    """Picks for this node's listeners (`begin`, `end`), and for those of other nodes (`pick`, `record`).

    `client` is the listener's name. Its requests are balanced as those of one client.
    """

    def __init__(
        self, state: NodeState, directory: Directory, locator: Locator, attempts: OpenAttempts, chooser: Chooser
    ) -> None:
        self.picks = Picks(state, locator, chooser)
        self._leases: dict[tuple[NodeId, str], int] = {}  # the numbers of their claims, by holder and id
        self._expiries: TimerQueue[tuple[NodeId, str]] = TimerQueue(self._expire_leases)
        self._attempts = attempts
        self._state = state
        self._directory = directory
        self._locator = locator
        self._breakers = self._locator.planner.breakers
        self._claims: dict[int, Claim] = {}
        self._remote = RemoteLimits(self._breakers.queues)
        self._number = 0
        self._probes: TimerQueue[Backend] = TimerQueue(self._release_probes)
        self._names: dict[str, str] = {}  # the services with capital letters, by their lower case
        self._names_version = self._names_due_ns = -1
        self.reported = ReportedStreams(state, locator.planner)
        self.timed = (self._probes, self._remote.timers, self.reported.timers, self._expiries)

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
        if self._state.draining and not avoid:
            return f"{self._state.id} is draining"
        request = self._own_request(client, service, selector)
        request.search.tried = avoid
        found = self.picks.best(request, client)
        if isinstance(found, str):
            return found
        pick, backend = found[0], found[1].backend
        has_slot = bool(pick.endpoint) and (backend is None or backend.active < backend.room)
        return self.add(client, *found, pick.service, has_slot), pick, has_slot

    def try_claim(self, client: str, service: str, selector: Selector | None) -> tuple[int, Pick] | FlowKey:
        """As `claim`, if that takes no wait and nothing else of the request. Else return its flow, with its share."""
        request = self._own_request(client, service, selector)
        if self._state.draining or (found := self.picks.direct(request, client)) is None:
            return request.flow
        pick, candidate = found
        return self.add(client, pick, candidate, pick.service, True), pick

    def add(self, client: str, pick: Pick, candidate: Candidate, demand: str, has_slot: bool) -> int:
        """Begin an attempt, and return its number. One at a hub gets its slot from `claim_remote`."""
        self._number += 1
        attempt = Attempt(client, self._state.now_ns, candidate.backend, subset=candidate.subset)
        claim = self._claims[self._number] = Claim(
            attempt, candidate, candidate.backend if pick.endpoint else None, demand
        )
        if not pick.endpoint:
            attempt.begin()
        elif has_slot:
            self._start(claim)
        return self._number

    def _own_request(self, client: str, service: str, selector: Selector | None) -> PendingRequest:
        flow = FlowKey(self._spelled(service), selection=Selection.of(selector) if selector else None)
        return PendingRequest(
            "", flow, RequestEnvelope(b"", 0, client), (self._state.id,), self._state.now_ns, NEVER_NS
        )

    def request_of(self, frame: RequestFrame, avoid: tuple[str, ...]) -> PendingRequest | str:
        """Return the request that a route stands for at this node, or why it cannot go on."""
        here, now_ns = self._state.id, self._state.now_ns
        if here in frame.path or frame.hops_left <= 0:
            return f"routing loop at {here}"
        return PendingRequest(
            "",
            structs.replace(frame.flow(), service=self._spelled(frame.service)),
            frame.envelope(),
            path=(*frame.path, here),
            started_ns=now_ns,
            deadline_ns=now_ns + frame.budget_ms * NS_PER_MS if frame.budget_ms else NEVER_NS,
            previous=frame.path[-1] if frame.path else None,
            hops_left=frame.hops_left - bool(frame.path),
            may_spill=frame.may_spill,
            queued_ms=frame.queued_ms,
            search=Search(avoid),
        )

    def is_open(self, number: int) -> bool:
        return number in self._claims

    def claim_of(self, number: int) -> Claim:
        return self._claims[number]

    def start_at(self, number: int, instance: Backend | RemoteInstance) -> None:
        """Give an attempt at a hub the slot of an instance behind it."""
        self._claims[number].instance = instance
        self._start(self._claims[number])

    def demand(self) -> Counter[str]:
        """Count the attempts of this node's listeners that belong to no search, by service."""
        return Counter(it.demand for it in self._claims.values() if it.demand)

    def lease(self, client: str, number: int, holder: NodeId) -> str:
        """Keep an attempt as a running stream, while another node renews it. That node reports the outcome."""
        claim, lease = self._claims[number], self._state.new_id()
        claim.state = "sent"  # also at a hub, where only the holder names the instance
        self.on_head(client, number, False, 0)
        for opened in claim.opened:
            opened.on_idle()
        self._leases[holder, lease] = number
        self.renew(client, holder, (lease,), ())
        return lease

    def renew(self, client: str, holder: NodeId, held: Sequence[str], ended: Sequence[str]) -> None:
        """Extend some leases of a node, and end others. Unknown ones have expired."""
        for lease in held:
            if (holder, lease) in self._leases:
                self._expiries.set((holder, lease), self._state.now_ns + LEASE_NS)
        for lease in ended:
            if (number := self._leases.pop((holder, lease), None)) is not None:
                self._expiries.cancel((holder, lease))
                self.end(client, number, None, "", False)

    def _expire_leases(self) -> None:
        for key in self._expiries.pop_due(self._state.now_ns):
            self.end("", self._leases.pop(key), None, "", False)

    def lacks_breakdowns(self, flow: FlowKey) -> bool:
        """As in `Locator`."""
        return self._locator.lacks_breakdowns(structs.replace(flow, service=self._spelled(flow.service)))

    def claim_remote(self, number: int, service: str, key: str, concurrency: int, streams: int = 0) -> bool:
        """Name the instance behind the hub of an attempt. Return whether the attempt has a slot."""
        claim = self._claims[number]
        instance = claim.instance = self._remote.use(service, key, concurrency, streams)
        if instance.active < instance.room or (instance.limiter.has_room and not instance.limiter.is_wanted):
            self._start(claim)
        return claim.state == "sent"

    def wait(
        self, answer: Callable[[object], None], number: int, caller: str, waited_ns: int, left_ns: int, may_spill: bool
    ) -> None:
        """Queue an attempt for a slot of its instance. `answer` gets the verdict and the retry-after in ms."""
        claim, now_ns = self._claims[number], self._state.now_ns
        assert claim.instance is not None
        limiter, resume = claim.instance.limiter, partial(self._resume, claim, answer)
        if isinstance(claim.instance, Backend) and len(claim.instance.service.backends) == 1:
            may_spill = False
        if may_spill and limiter.would_refuse:
            resume("busy")
        elif limiter.has_slot and not limiter.is_wanted:
            resume("start")
        else:
            wait, who = Wait([limiter], is_bound=True, is_common=True), (claim.attempt.id, caller)
            search, stay_ns = partial(_slot_of, claim.instance, wait), BOUND_NS if may_spill else 0
            claim.waiter = Waiter(wait, who, limiter, now_ns - waited_ns, now_ns + left_ns, search, resume, 0, stay_ns)
            claim.state = TRANSITIONS[claim.state]["queue"]
            if refusal := self._breakers.queues.of(wait.limiters).enqueue(claim.waiter):
                resume(refusal)

    def saturated(self, service: str) -> tuple[str, ...]:
        """Return the keys of the instances that have no room, as far as this node knows."""
        health, limiters = self._breakers.services.get(service), {}
        if health is not None:
            limiters = {key: it.limiter for key, it in health.backends.items() if it.windows is not None}
        limiters.update((key, it.limiter) for key, it in self._remote.of(service).items())
        return tuple(key for key, it in limiters.items() if it.is_wanted or not it.has_room)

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

    def count(self, listener: str, calls: Sequence[tuple[str, str, int, str, str]]) -> None:
        """Count requests that have ended, as `LoadBalancer.count` describes them."""
        for service, code, latency_ns, hub, endpoint in calls:
            key = self._spelled(service), ("", listener), hub or self._state.id, endpoint, counted_code(code)
            count_call(self._state, key, 0, latency_ns)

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
            if claim.attempt.subset is not None:
                claim.attempt.subset.end(claim.attempt.sent_ns, is_ok=result == "ok")
            return
        attempt, instance = claim.attempt, claim.instance
        is_due = instance is not None and state.now_ns >= instance.limiter.sample_ns
        if claim.waiter is not None:
            self._breakers.queues.cancel(claim.waiter)
        if attempt.in_flight:
            attempt.end(self._breakers, (state.id, client) if is_sample else None, result, message)
        if instance is None or not claim.in_flight:
            return
        if instance is not attempt.backend:
            instance.active -= 1
        if is_due or instance.active > 2 * claim.in_flight:  # while a backlog grows, each sample counts
            limiter = instance.limiter
            limiter.on_end(
                attempt.sent_ns,
                budget_ms,
                claim.in_flight,
                is_sample=budget_ms > 0,
                is_late=is_late,
                is_ok=result == "ok",
            )
            if not instance.room:
                limiter.queue.drain()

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
        answer((verdict, self._breakers.queues.of(limiters := [claim.instance.limiter]).retry_after_ms(limiters)))

    def count_shed(self, service: str, outcome: ShedOutcome) -> None:
        """Count a request that found its first instance full."""
        self._breakers.overload.add(self._state.now_ns, self._spelled(service), outcome)

    def may_retry(self, service: str) -> bool:
        """Take one retry from the service's budget. A node that only has a default route has no budget to keep."""
        return self._breakers.may_retry(self._breakers.services.get(service))

    def pick(self, frame: RequestFrame, avoid: tuple[str, ...], count: int) -> list[Pick] | str:
        """Pick the backends for `count` requests that arrive here as `frame`, or return why there is none."""
        picks = []
        for _ in range(count):
            request = self.request_of(frame, avoid)
            found = request if isinstance(request, str) else self.picks.best(request, frame.client)
            if isinstance(found, str):
                return found
            pick, backend = found[0], found[1].backend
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


def _slot_of(instance: Backend | RemoteInstance, wait: Wait) -> Verdict | Wait:
    return "gone" if instance.is_gone else "start" if instance.limiter.has_slot else wait
