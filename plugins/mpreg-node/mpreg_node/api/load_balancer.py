"""Pick and report: the node's load balancer and circuit breakers, for a listener that connects to instances itself."""

import time
from collections.abc import Sequence
from typing import Self, get_args

import anyio

from mpreg_core.api.node import NodeApi
from mpreg_core.errors import InvalidInputError, NoRouteError
from mpreg_core.units import ns, seconds
from mpreg_node.api.catalog_cache import MOVING_S
from mpreg_node.api.running_node import RunningNode
from mpreg_node.features.requests.breakers import Result
from mpreg_node.features.requests.hold_policy import GONE_NS, LOST_NS, WAITS_NS
from mpreg_node.features.requests.picker import Pick, RouteState

_RESULTS = (*get_args(Result), None)


class LoadBalancer:
    """The node's load balancer, for the listener `name`. It picks among HTTP endpoints and the hubs that lead to them.

    `begin` and `may_retry` are for the listener's own requests. With the other methods, a plugin at a hub continues
    the picks that its listeners began at other nodes.
    """

    def __init__(self, node: NodeApi, name: str) -> None:
        assert isinstance(node, RunningNode)
        self._step = node.step
        self._name = name

    def begin(self, service: str, avoid: tuple[str, ...] = ()) -> "Attempt":
        """Begin an attempt at the best backend. For a retry, `avoid` has the `key` of each earlier pick.

        Raises `NoRouteError` if there is no backend, or if the node drains and this is no retry.
        """
        with self._step() as core:
            begun = core.picker.begin(self._name, service, avoid)
        if isinstance(begun, str):
            raise NoRouteError(begun)
        return Attempt(self, begun[0], begun[1], not avoid)

    def may_retry(self, service: str) -> bool:
        """Take one retry from the service's budget. Call it before repeating a request that may have been delivered."""
        with self._step() as core:
            return core.picker.may_retry(service)

    def continue_picks(self, route: RouteState, count: int, avoid: tuple[str, ...] = ()) -> list[Pick]:
        """Pick the backends of `count` requests for which another node has picked this hub. Raises `NoRouteError`."""
        with self._step() as core:
            picks = core.picker.pick(route, avoid, count)
        if isinstance(picks, str):
            raise NoRouteError(picks)
        return picks

    def record(self, origin: str, outcomes: Sequence[tuple[str, str, Result, str, int, bool]]) -> None:
        """Report the outcomes that the node `origin` got with continued picks.

        Each has the pick's service and key, the result, a message, the duration in ns, and `Attempt.is_first`.
        """
        with self._step() as core:
            core.picker.record(self._name, origin, outcomes)

    def endpoint_of(self, service: str, key: str) -> str:
        """Return the endpoint of an earlier pick, or an empty string if it is not registered at this node."""
        with self._step() as core:
            return core.picker.endpoint_of(service, key)


class Attempt:
    """One attempt of a request, from `LoadBalancer.begin`. It counts as load of its backend until it ends.

    As a context manager, it ends without a result if the block reports none. `is_first` is false for a retry.
    """

    __slots__ = ("_balancer", "_number", "is_first", "is_open", "pick")

    pick: Pick
    is_first: bool
    is_open: bool

    def __init__(self, balancer: LoadBalancer, number: int, pick: Pick, is_first: bool) -> None:
        self._balancer = balancer
        self._number = number
        self.pick = pick
        self.is_first = is_first
        self.is_open = True

    def end(self, result: Result | None, message: str = "") -> None:
        """Report the result to the backend's circuit breaker. Only the first call counts.

        None says nothing about the backend. Operators see `message` if the breaker opens.
        """
        if result not in _RESULTS:
            raise InvalidInputError(f"expected one of {_RESULTS} as the result of an attempt, got {result!r:.80}")
        if self.is_open:
            self.is_open, balancer = False, self._balancer
            with balancer._step() as core:
                core.picker.end(balancer._name, self._number, result, message, self.is_first)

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
