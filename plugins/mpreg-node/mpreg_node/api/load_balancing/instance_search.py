"""Late binding for a listener: its request waits for any instance of a service, in the queue of all other requests."""

from collections.abc import Mapping
from typing import Self

from mpreg_client.wire.frames import RequestEnvelope
from mpreg_client.wire.selectors import selector_of
from mpreg_core.api.headers import encode_headers
from mpreg_core.errors import NoRouteError
from mpreg_core.units import MS_PER_S
from mpreg_node.api.load_balancing.load_balancer import Attempt, LoadBalancer
from mpreg_node.features.requests.lifecycle.frames import FlowKey, RequestFrame
from mpreg_node.features.requests.proxies.messages import NoRoom
from mpreg_node.features.requests.proxies.picks import RouteState
from mpreg_node.features.requests.routing.subsets import Selection


class InstanceSearch:
    """The search of one request for a slot, over all its attempts. `tags` and `key` are as in `LoadBalancer.claim`.

    Most requests need only `try_claim`. The others call `open` once, `next` for each attempt, and `close`. After
    `next`, `route` describes the request for the next hub, and `instance` names a deferred one whose slot it has got.
    `has_deferred` turns false when the deferred instances are too old, and the hubs are to be asked again.
    """

    route: RouteState | None = None
    instance = ""
    has_deferred = False
    _number = 0
    _flow: FlowKey | None = None

    def __init__(
        self, balancer: LoadBalancer, service: str, tags: Mapping[str, str] | None = None, key: str | None = None
    ) -> None:
        self._balancer, self._service = balancer, service
        self._selector = selector_of(tags, key, None) if tags or key else None

    @classmethod
    def continued(cls, balancer: LoadBalancer, route: RouteState) -> Self:
        """Return an open search for the `route` of another node's search. Raises `NoRouteError`."""
        search = cls(balancer, route.service)
        search._open(route)
        return search

    @property
    def is_open(self) -> bool:
        """True between `open` and `close`."""
        return self._number > 0

    def try_claim(self) -> Attempt | None:
        """Begin the first attempt, unless the request may have to wait, or its balancer needs to see it."""
        balancer = self._balancer
        with balancer._step() as core:
            found = core.attempts.try_claim(balancer._name, self._service, self._selector)
        if isinstance(found, FlowKey):
            self._flow = found
            return None
        return Attempt(balancer, found[0], found[1], True, found[1].endpoint != "")

    def open(self, caller: str, left_s: float, *, priority: int = 0, headers: Mapping[str, str] | None = None) -> None:
        """Describe the request. Callers take turns, and it waits for at most `left_s`. Raises `InvalidInputError`."""
        flow = self._flow or FlowKey(self._service, selection=Selection.of(self._selector) if self._selector else None)
        envelope = RequestEnvelope(b"", 0, caller, headers=encode_headers(headers), priority=priority)
        self._open(RequestFrame.of("", flow, envelope, (), budget_ms=max(1, round(left_s * MS_PER_S))))

    def _open(self, route: RouteState) -> None:
        with self._balancer._step() as core:
            number = core.searches.begin(self._balancer._name, route)
        if isinstance(number, str):
            raise NoRouteError(number)
        self._number = number

    async def next(self, avoid: tuple[str, ...] = ()) -> Attempt | NoRoom:
        """Wait for a slot of an endpoint, or for a hub that may have one. The attempt before must have ended.

        `avoid` has the keys of the backends that have failed the request. Raises `NoRouteError`.
        """
        try:
            found = await self._balancer._perform(lambda core, answer: core.searches.next(answer, self._number, avoid))
        except BaseException:
            with self._balancer._step() as core:
                core.searches.abandon(self._number)
            raise
        if isinstance(found, str):
            raise NoRouteError(found)
        if isinstance(found, NoRoom):
            return found
        self.route, self.instance, self.has_deferred = found.route, found.instance, found.has_deferred
        return Attempt(self._balancer, found.number, found.pick, not avoid, bool(found.pick.endpoint or found.instance))

    def defer(self, attempt: Attempt, key: str) -> None:
        """End an attempt that got no slot from `claim_remote`. `next` now also waits for that instance."""
        attempt.is_open = False
        with self._balancer._step() as core:
            core.searches.defer(self._number, attempt._number, key)

    def on_refusal(self, attempt: Attempt, refusal: NoRoom | None) -> None:
        """End an attempt whose hub has no room. Without a `refusal`, it has only the deferred instances."""
        attempt.is_open = False
        with self._balancer._step() as core:
            core.searches.on_refusal(self._number, attempt._number, attempt.pick, refusal)

    def close(self) -> None:
        """End the search, after its request. Until then, that counts as demand."""
        if self._number:
            number, self._number = self._number, 0
            with self._balancer._step() as core:
                core.searches.close(number)
