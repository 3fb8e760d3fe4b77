"""The attempts of `LoadBalancer` and `InstanceSearch`, by number. `api/load_balancing` documents the methods."""

from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from typing import Literal

from msgspec import Struct, structs

from mpreg_client.wire.frames import RequestEnvelope
from mpreg_client.wire.selectors import Selector
from mpreg_core.api.credentials import redacted_address
from mpreg_core.ids import NodeId
from mpreg_core.units import NEVER_NS
from mpreg_node.features.requests.capacity.overload_counts import ShedOutcome
from mpreg_node.features.requests.capacity.scheduler import BOUND_NS
from mpreg_node.features.requests.capacity.search import Search
from mpreg_node.features.requests.capacity.waiters import Wait, Waiter
from mpreg_node.features.requests.health.breakers import Backend, Result
from mpreg_node.features.requests.lifecycle.attempt import HERE, Attempt
from mpreg_node.features.requests.lifecycle.frames import FlowKey
from mpreg_node.features.requests.lifecycle.replies import count_call, counted_code
from mpreg_node.features.requests.lifecycle.request_state import PendingRequest
from mpreg_node.features.requests.proxies.attempts import ProxyAttempt, has_slot
from mpreg_node.features.requests.proxies.messages import Report, Ticket
from mpreg_node.features.requests.proxies.picks import Pick, RouteState
from mpreg_node.features.requests.proxies.proxies import Proxies
from mpreg_node.features.requests.proxies.reports import FarBreakers
from mpreg_node.features.requests.routing.locator import Candidate
from mpreg_node.features.requests.routing.subsets import Selection

type Verdict = Literal["start", "busy", "full", "expired", "gone"]
"""The end of a wait. `expired`: too little time is left for any backend. `gone`: the request must search anew."""


class Numbered(Struct):
    """An attempt, which needs a slot of `instance`. It counts as `demand` of that service if it has no search."""

    attempt: ProxyAttempt
    candidate: Candidate
    instance: Backend | None
    demand: str
    has_slot: bool = False
    waiter: Waiter | None = None


class NumberedAttempts:
    """`listener` is always the name of the proxy."""

    def __init__(self, proxies: Proxies) -> None:
        self._parts, self._leases = proxies.parts, proxies.leases
        self._state, self._picks, self._locator = self._parts.state, self._parts.picks, self._parts.requests.locator
        self._breakers = self._locator.planner.breakers
        self.open: dict[int, Numbered] = {}
        self._number = 0

    def claim(
        self, listener: str, service: str, avoid: tuple[str, ...], selector: Selector | None, keeps_limit: bool
    ) -> tuple[int, Pick, bool] | str:
        """Return the number of a new attempt, its pick, and whether it has a slot. Else say why there is none."""
        if self._state.draining and not avoid:
            return f"{self._state.id} is draining"
        if isinstance(found := self._picks.best(self._request(listener, service, selector, avoid), listener), str):
            return found
        pick, backend = found[0], found[1].backend
        is_started = bool(pick.endpoint) and (not keeps_limit or backend is None or backend.active < backend.room)
        return self.add(listener, *found, pick.service, is_first=not avoid, is_started=is_started), pick, is_started

    def try_claim(self, listener: str, service: str, selector: Selector | None) -> tuple[int, Pick] | FlowKey:
        """As `claim`, if that takes no wait and nothing else of the request. Else return its flow, with its share."""
        request = self._request(listener, service, selector, ())
        request.flow = self._locator.splits.assign(request.flow)
        first = None if self._state.draining else self._locator.first(request.flow, request)
        if first is None or not first.has_room or not self._parts.requests.scheduler.gate.admits(request, first):
            return request.flow
        if isinstance(pick := self._picks.of(first, request, listener), str):
            return request.flow
        return self.add(listener, pick, first, pick.service, is_first=True, is_started=True), pick

    def _request(self, listener: str, service: str, it: Selector | None, avoid: tuple[str, ...]) -> PendingRequest:
        flow = FlowKey(self._picks.spelled(service), selection=Selection.of(it) if it else None, is_proxied=True)
        envelope, state = RequestEnvelope(b"", 0, listener), self._state
        request_id = self._parts.requests.new_id()
        return PendingRequest(request_id, flow, envelope, (state.id,), state.now_ns, NEVER_NS, search=Search(avoid))

    def add(self, listener: str, pick: Pick, at: Candidate, demand: str, *, is_first: bool, is_started: bool) -> int:
        """Add an attempt, and return its number. One at a hub gets its slot from `claim_remote`."""
        near = Attempt("", self._state.now_ns, at.backend, to=HERE if pick.endpoint else pick.key, subset=at.subset)
        sample = (self._state.id, listener) if is_first else None
        attempt = ProxyAttempt(self._parts.requests.parts.attempts, near, sample)
        self._number += 1
        it = self.open[self._number] = Numbered(attempt, at, at.backend if pick.endpoint else None, demand)
        if not pick.endpoint:
            near.begin()
        elif is_started:
            self.start(it)
        return self._number

    def start(self, it: Numbered) -> None:
        """Take the slot of an attempt's instance."""
        it.has_slot, near = True, it.attempt.near
        if near.to == HERE:
            near.sent_ns = self._state.now_ns
            near.begin()
        elif it.instance is not None:  # the proxy reports to the other hubs itself
            it.attempt.reach(it.instance, FarBreakers(self._parts.reports, Ticket("", "", "", "")), 0)

    def claim_remote(self, number: int, service: str, key: str, concurrency: int, streams: int) -> bool:
        it = self.open[number]
        it.instance = self._parts.instances.use(service, key, concurrency, streams)
        if has_slot(it.instance):
            self.start(it)
        return it.has_slot

    def wait(
        self, answer: Callable[[object], None], number: int, caller: str, waited_ns: int, left_ns: int, may_spill: bool
    ) -> None:
        """Queue an attempt for a slot of its instance. `answer` gets the verdict and the retry-after in ms."""
        it, now_ns = self.open[number], self._state.now_ns
        assert it.instance is not None
        limiter, resume = it.instance.limiter, partial(self._resume, it, answer)
        if it.attempt.near.to == HERE and len(it.instance.service.backends) == 1:
            may_spill = False
        if may_spill and limiter.would_refuse:
            resume("busy")
        elif limiter.has_slot and not limiter.is_wanted:
            resume("start")
        else:
            wait, who = Wait([limiter], is_bound=True, is_common=True), (self._state.id, caller)
            search, stay_ns = partial(_slot_of, it.instance, wait), BOUND_NS if may_spill else 0
            it.waiter = Waiter(wait, who, limiter, now_ns - waited_ns, now_ns + left_ns, search, resume, 0, stay_ns)
            if refusal := self._breakers.queues.of(wait.limiters).enqueue(it.waiter):
                resume(refusal)

    def _resume(self, it: Numbered, answer: Callable[[object], None], verdict: Verdict) -> None:
        assert it.instance is not None
        it.waiter, limiters = None, [it.instance.limiter]
        if verdict == "start":
            self.start(it)
        answer((verdict, self._breakers.queues.of(limiters).retry_after_ms(limiters)))

    def on_head(self, number: int, budget_ms: int) -> None:
        it = self.open[number]
        if it.has_slot and not it.attempt.is_open:
            (it.attempt.far or it.attempt.near).budget_ms = budget_ms
            it.attempt.on_head()

    def on_body(self, number: int) -> None:
        self.open[number].attempt.on_body()

    def is_idle(self, number: int) -> bool:
        return self.open[number].attempt.is_idle

    def end(
        self, number: int, result: Result | None, message: str, budget_ms: int, is_late: bool, is_declined: bool
    ) -> None:
        it = self.open.pop(number)
        if it.waiter is not None:
            self._breakers.queues.cancel(it.waiter)
        if it.has_slot and (timed := it.attempt.at_instance) is not None:
            timed.budget_ms, timed.is_late = budget_ms, is_late
        if it.has_slot or it.attempt.near.to != HERE:
            it.attempt.end(result, message, is_declined=is_declined)

    def lease(self, number: int, holder: NodeId) -> str:
        it = self.open.pop(number)
        if not it.has_slot and it.attempt.near.to == HERE:
            self.start(it)
        return self._leases.grant(holder, "", it.attempt, may_keep=False).id

    def report(self, listener: str, origin: NodeId, report: Report) -> None:
        self._leases.on_report(origin, listener, report)

    def pick(self, route: RouteState, avoid: tuple[str, ...], count: int) -> list[Pick] | str:
        return self._picks.ahead(route, avoid, count)

    def lacks_breakdowns(self, flow: FlowKey) -> bool:
        return self._locator.lacks_breakdowns(structs.replace(flow, service=self._picks.spelled(flow.service)))

    def saturated(self, service: str) -> tuple[str, ...]:
        return self._parts.instances.saturated(service)

    def may_retry(self, service: str) -> bool:
        return self._breakers.may_retry(self._breakers.services.get(service))

    def count(self, listener: str, calls: Sequence[tuple[str, str, int, str, str]]) -> None:
        for service, code, latency_ns, hub, endpoint in calls:
            shown = redacted_address(endpoint)
            key = self._picks.spelled(service), ("", listener), hub or self._state.id, shown, counted_code(code)
            count_call(self._state, key, 0, latency_ns)

    def count_shed(self, service: str, outcome: ShedOutcome) -> None:
        self._breakers.overload.add(self._state.now_ns, self._picks.spelled(service), outcome)

    def demand(self) -> Counter[str]:
        """Count the attempts that belong to no search, by service."""
        return Counter(it.demand for it in self.open.values() if it.demand)


def _slot_of(instance: Backend, wait: Wait) -> Verdict | Wait:
    return "gone" if instance.is_gone else "start" if instance.limiter.has_slot else wait
