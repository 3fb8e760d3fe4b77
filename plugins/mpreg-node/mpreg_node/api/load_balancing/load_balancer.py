"""Pick and report: the node's load balancer and circuit breakers, for a listener that connects to instances itself."""

import time
from collections.abc import Mapping, Sequence
from typing import Self

import anyio

from mpreg_client.wire.selectors import selector_of
from mpreg_core.api.node import NodeApi
from mpreg_core.errors import NoRouteError
from mpreg_core.units import ns, seconds
from mpreg_node.api.catalog.cache import MOVING_S
from mpreg_node.api.proxied_request import check_result
from mpreg_node.api.running_node import RunningNode
from mpreg_node.features.requests.health.breakers import Result
from mpreg_node.features.requests.lifecycle.frames import FlowKey
from mpreg_node.features.requests.numbered.attempts import Verdict
from mpreg_node.features.requests.proxies.messages import Report
from mpreg_node.features.requests.proxies.picks import Pick, RouteState
from mpreg_node.features.requests.routing.hold_policy import GONE_NS, LOST_NS, WAITS_NS
from mpreg_node.features.requests.routing.route_waits import BREAKDOWN_POLL_NS
from mpreg_node.features.requests.routing.subsets import Selection


class LoadBalancer:
    """The node's load balancer, for the listener `name`. It picks among HTTP endpoints and the hubs that lead to them.

    With `continue_picks`, `record` and `endpoint_of`, a plugin at a hub continues the picks that its listeners began at
    other nodes. The other methods are for the listener's own requests.
    """

    def __init__(self, node: NodeApi, name: str) -> None:
        assert isinstance(node, RunningNode)
        self._step = node.step
        self._perform = node.perform
        self._name = name

    def begin(self, service: str, avoid: tuple[str, ...] = ()) -> Attempt:
        """Begin an attempt at the best backend. For a retry, `avoid` has the `key` of each earlier pick.

        Raises `NoRouteError` if there is no backend, or if the node drains and this is no retry.
        """
        with self._step() as core:
            begun = core.attempts.claim(self._name, service, avoid, None, False)
        if isinstance(begun, str):
            raise NoRouteError(begun)
        return Attempt(self, begun[0], begun[1], not avoid)

    def claim(
        self,
        service: str,
        avoid: tuple[str, ...] = (),
        *,
        tags: Mapping[str, str] | None = None,
        key: str | None = None,
    ) -> Attempt:
        """As `begin`, but within the instance's concurrency limit: send nothing until the attempt `has_slot`.

        `tags` and `key` are as in `request`. With either, await `prepare` first.
        """
        selector = selector_of(tags, key, None) if tags or key else None
        with self._step() as core:
            found = core.attempts.claim(self._name, service, avoid, selector, True)
        if isinstance(found, str):
            raise NoRouteError(found)
        return Attempt(self, found[0], found[1], not avoid, found[2])

    async def prepare(self, service: str, *, tags: Mapping[str, str] | None = None, key: str | None = None) -> None:
        """Wait until other hubs have reported what a pick by `tags` or `key` needs. Raises `InvalidInputError`."""
        if (selector := selector_of(tags, key, None)) is not None:
            await self._await_breakdowns(FlowKey(service, selection=Selection.of(selector)))

    async def prepare_picks(self, route: RouteState) -> None:
        """As `prepare`, before `continue_picks`."""
        if route.selection is not None:
            await self._await_breakdowns(route.flow())

    async def _await_breakdowns(self, flow: FlowKey) -> None:
        while True:
            with self._step() as core:
                if not core.attempts.lacks_breakdowns(flow):
                    return
            await anyio.sleep(seconds(BREAKDOWN_POLL_NS.delay(1)))

    def count(self, requests: Sequence[tuple[str, str, int, str, str]]) -> None:
        """Add ended requests to the services' metrics. Each has its service, error code or "", and latency in ns.

        The hub and the endpoint of its instance follow. Both are empty if it reached none.
        """
        with self._step() as core:
            core.attempts.count(self._name, requests)

    def saturated(self, service: str) -> tuple[str, ...]:
        """Return the keys of the instances that are known to have no room. The surplus of others may avoid them."""
        with self._step() as core:
            return core.attempts.saturated(service)

    def may_retry(self, service: str) -> bool:
        """Take one retry from the service's budget. Call it before repeating a request that may have been delivered."""
        with self._step() as core:
            return core.attempts.may_retry(service)

    def count_shed(self, service: str, moved_to: Pick | None) -> None:
        """Count, for operators, a request that found its first instance full. It went elsewhere, or was refused."""
        with self._step() as core:
            if moved_to is None:
                core.attempts.count_shed(service, "refused")
            else:
                core.attempts.count_shed(service, "cross_region" if moved_to.is_abroad else "moved")

    def continue_picks(self, route: RouteState, count: int, avoid: tuple[str, ...] = ()) -> list[Pick]:
        """Pick the backends of `count` requests for which another node has picked this hub. Raises `NoRouteError`."""
        with self._step() as core:
            picks = core.attempts.pick(route, avoid, count)
        if isinstance(picks, str):
            raise NoRouteError(picks)
        return picks

    def record(self, origin: str, outcomes: Sequence[tuple[str, str, Result, str, int, bool]]) -> None:
        """Report the outcomes that the node `origin` got with continued picks.

        Each has the pick's service and key, the result, a message, the duration in ns, and `Attempt.is_first`.
        """
        with self._step() as core:
            core.attempts.report(self._name, origin, Report(list(outcomes)))

    def record_streams(self, origin: str, streams: Sequence[tuple[str, str, int, int]]) -> None:
        """Report all responses that the node `origin` has open by continued picks. That counts for five seconds.

        Each entry has a pick's service and key, the number of its responses, and of those that have been quiet.
        """
        with self._step() as core:
            core.attempts.report(self._name, origin, Report(streams=list(streams)))

    def renew(self, holder: str, held: Sequence[str], ended: Sequence[str]) -> None:
        """Extend the leases that the node `holder` has `held` by five seconds, and free the `ended` ones."""
        with self._step() as core:
            core.attempts.report(self._name, holder, Report(held=list(held), ended=list(ended)))

    def endpoint_of(self, service: str, key: str) -> str:
        """Return the endpoint of an earlier pick, or an empty string if it is not registered at this node."""
        with self._step() as core:
            return core.proxies.endpoint_of(service, key)


class Attempt:
    """One attempt of a request, from `LoadBalancer.begin` or `claim`. It is load of its backend until it ends.

    As a context manager, it ends without a result if the block reports none. `is_first` is false for a retry.
    """

    __slots__ = ("_balancer", "_number", "has_slot", "is_first", "is_open", "pick")

    pick: Pick
    is_first: bool
    is_open: bool
    has_slot: bool

    def __init__(self, balancer: LoadBalancer, number: int, pick: Pick, is_first: bool, has_slot: bool = True) -> None:
        self._balancer = balancer
        self._number = number
        self.pick = pick
        self.is_first = is_first
        self.is_open = True
        self.has_slot = has_slot

    def claim_remote(self, service: str, key: str, concurrency: int, streams: int = 0) -> None:
        """Name the instance behind the hub of a claim, as in the last hub's pick. This node keeps a limit for it."""
        if self.is_open and not self.has_slot and not self.pick.endpoint:
            with self._balancer._step() as core:
                self.has_slot = core.attempts.claim_remote(self._number, service, key, concurrency, streams)

    async def wait(self, caller: str, waited_s: float, left_s: float, *, may_spill: bool) -> tuple[Verdict, float]:
        """Wait for a slot, in turn with other callers. Return the verdict, and the retry-after of a refusal in seconds.

        `start`: it has a slot. `busy`: the wait is too long for a request that `may_spill` to another instance. `full`:
        it is too long for the deadline. `expired`: too little time is left for any instance. `gone`: pick again.
        """
        if self.has_slot:
            return "start", 0.0
        verdict, retry_after_ms = await self._balancer._perform(
            lambda core, answer: core.attempts.wait(answer, self._number, caller, ns(waited_s), ns(left_s), may_spill)
        )
        self.has_slot = verdict == "start"
        return verdict, retry_after_ms / 1000

    def on_head(self, *, budget_ms: int = 0) -> None:
        """Report that a response has begun, and that its body follows. `budget_ms` is as in `end`.

        The attempt stays in flight until `end`, and counts against the instance's `streams`.
        """
        if self.is_open:
            with self._balancer._step() as core:
                core.attempts.on_head(self._number, budget_ms)

    def on_body(self) -> None:
        """Report, after `on_head`, that bytes of the body have come: the first at once, others every few seconds."""
        if self.is_open:
            with self._balancer._step() as core:
                core.attempts.on_body(self._number)

    def is_idle(self) -> bool:
        """Return True if the body has probably waited for an event, so that the response has no latency."""
        with self._balancer._step() as core:
            return self.is_open and core.attempts.is_idle(self._number)

    def end(self, result: Result | None, message: str = "", *, budget_ms: int = 0, is_late: bool = False) -> None:
        """Report the result to the backend's circuit breaker. Only the first call counts.

        None says nothing about the backend. Operators see `message` if the breaker opens. With `budget_ms`, the whole
        timeout of the request, the limiter learns from the latency. The request `is_late` if it missed its deadline.
        """
        check_result(result)
        if self.is_open:
            self.is_open = False
            with self._balancer._step() as core:
                core.attempts.end(self._number, result, message, budget_ms, is_late, False)

    def lease(self, holder: str) -> str:
        """Hand the attempt of a continued search to the node `holder`. Return the id for `LoadBalancer.renew`."""
        self.is_open = False
        with self._balancer._step() as core:
            return core.attempts.lease(self._number, holder)

    def end_overloaded(self) -> None:
        """Report that the instance has refused the request as overloaded. That is no failure."""
        if self.is_open:
            self.is_open = False
            with self._balancer._step() as core:
                core.attempts.end(self._number, None, "", 0, False, True)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self.end(None)


class RouteWaiter:
    """Holds requests that have no route, because routes disappear briefly while instances move between hubs.

    Only a request for a service that has just responded waits: for a moment, and longer during a restart of a hub.
    `began_ns` is the `time.monotonic_ns()` at which a request arrived.
    """

    def __init__(self, node: NodeApi) -> None:
        assert isinstance(node, RunningNode)
        self._are_nodes_moving = node.catalog_cache.are_nodes_moving
        self._served_ns: dict[str, int] = {}

    def on_response(self, service: str, began_ns: int) -> None:
        """Note that a service has responded."""
        self._served_ns[service] = began_ns

    async def wait(self, service: str, began_ns: int) -> bool:
        """Return True after a pause if the request should pick again, or False at once if it should fail."""
        waited_ns = time.monotonic_ns() - began_ns
        may_wait = service in self._served_ns and (
            waited_ns < GONE_NS or (waited_ns < ns(MOVING_S) and self._are_nodes_moving())
        )
        if may_wait:
            await anyio.sleep(seconds(WAITS_NS.delay(1)))
        return may_wait

    def sweep(self) -> None:
        """Note changes of the hubs, and forget the services without recent responses. Call it at least each second."""
        self._are_nodes_moving()
        now_ns = time.monotonic_ns()
        self._served_ns = {service: at_ns for service, at_ns in self._served_ns.items() if at_ns + LOST_NS > now_ns}
