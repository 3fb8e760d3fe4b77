"""Where a request goes from this node: to a handler here, or to the best next node that is left."""

from collections.abc import Iterator

from msgspec import structs

from mpreg_core.contracts.router import Forward, Target
from mpreg_core.ids import NodeId, PoolId
from mpreg_core.units import NS_PER_MS
from mpreg_node.features.registry.instances import HANDLER
from mpreg_node.features.requests.frames import RequestFrame
from mpreg_node.features.requests.locator import Locating, Place
from mpreg_node.features.requests.pending import HERE, Pending, Way
from mpreg_node.kernel.actions import Invoke
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.wire.channels import REQUEST_CHANNEL

DRAINS = "the node is draining"

HEDGE_HUBS = 4
"""A node that hands on to a hub leaves the second way to the hub, and goes it itself after so many times as long."""


class Programs:
    """Who runs calls beside this node's own handlers: nobody. The node's clients do, if it has any."""

    def call(self, invoke: Invoke, key: str) -> None:
        """Hand a request to the program with this key."""

    def over(self, call: str) -> None:
        """A call has ended."""

    def call_off(self, call: str) -> None:
        """Nobody waits for a call any more."""


class Sending:
    def __init__(self, state: NodeState, locating: Locating, programs: Programs) -> None:
        self._state = state
        self._locating = locating
        self._programs = programs

    def open_way(self, pending: Pending) -> str:
        """Run the request here, or hand it on to the best next node that is left; else why neither can be."""
        frame = pending.frame
        avoid = pending.tried.union(frame.path)
        reason = ""
        for place in self._locating.places(frame, avoid):
            if pending.error is not None and place.backend is None:  # a retry is for another known instance only
                continue
            if place.target is None:
                if pending.answer is None and self._state.refuses(frame.service):
                    return DRAINS
                self._run(pending, place)
                return ""
            way = self._way(place.target, avoid, frame)
            if not isinstance(way, str):
                self._forward(pending, place, *way)
                return ""
            reason = way
            pending.is_known = pending.is_known or place.is_known
        return self._locating.why_not(frame, reason)

    def ways(
        self, frame: RequestFrame, avoid: frozenset[NodeId]
    ) -> Iterator[tuple[Place, tuple[PoolStack, Forward] | str | None]]:
        """The places for a request, best first. Each comes with the way there, or why there is none; None for here."""
        for place in self._locating.places(frame, avoid):
            yield place, None if place.target is None else self._way(place.target, avoid, frame)

    def _run(self, pending: Pending, place: Place) -> None:
        frame, local = pending.frame, place.local
        endpoint = local.endpoint if local is not None else ""
        invoke = Invoke(
            frame.id, frame.service, frame.payload, frame.path, pending.deadline_ns, endpoint, frame.client,
            frame.trace, frame.idempotent,
        )  # fmt: skip
        client = local.id if local is not None and local.kind == "client" else ""
        if client:
            self._programs.call(invoke, place.key)
        else:
            self._state.actions.append(invoke)
        pending.tried = pending.tried | {place.key or HANDLER}
        self._open(pending, HERE, "", place, local.id if local is not None and endpoint else "", client)

    def _open(self, pending: Pending, to: NodeId, pool: PoolId, place: Place, cluster: str, client: str) -> None:
        """The probe of an ejected backend gets half of an idempotent request's time, if another one needs far less."""
        backend, now_ns, expires_ns = place.backend, self._state.now_ns, 0
        if backend is not None:
            if not backend.active:
                backend.progress_ns = now_ns
            backend.active += 1
            if backend.state == "half_open":
                backend.is_probed, left_ns = True, pending.deadline_ns - now_ns
                others = (it for it in backend.service.backends.values() if not it.is_ejected)
                if pending.frame.idempotent and any(0 < it.latency_ns < left_ns / 4 for it in others):
                    expires_ns = now_ns + left_ns // 2
        pending.ways = (*pending.ways, Way(to, pool, now_ns, cluster, client, backend, expires_ns))

    def _way(self, target: Target, avoid: frozenset[NodeId], frame: RequestFrame) -> tuple[PoolStack, Forward] | str:
        """The first pool, from the lowest up, whose router has a way; else the last refusal's reason."""
        reason = "this node is in no pool"
        for stack in self._state.lowest_first():
            if stack.router.stopped:
                continue
            try:
                route = stack.router.machine.route(target, avoid, frame.policy)
            except Exception as error:  # a router's bug must not cost the request
                stack.router.raised("route", error)
                continue
            if isinstance(route, Forward):
                if route.next_hop not in avoid and stack.table.member(route.next_hop) is not None:
                    return stack, route
                self._state.count("mpreg_router_repeats_total", pool=stack.pool)
                reason = f"the router of {stack.pool} named {route.next_hop}, which was visited or is unknown"
            else:
                reason = getattr(route, "reason", "the router says it is here, but it is not served here")
        return reason

    def _forward(self, pending: Pending, place: Place, stack: PoolStack, route: Forward) -> None:
        member = stack.table.member(route.next_hop)
        assert member is not None
        assert place.target is not None
        now_ns, frame = self._state.now_ns, place.frame
        if route.next_hop == stack.hub and route.next_hop != place.target.node:  # that hub knows more, so it chooses
            frame = structs.replace(pending.frame, served_in=frame.served_in)
        is_to_hub = frame.node is None  # which knows more ways, if it lives
        if is_to_hub or pending.hedge_ns <= now_ns:  # the first time, or it was held so long
            pending.hedge_ns = now_ns + pending.hedge_ms * NS_PER_MS * (HEDGE_HUBS if is_to_hub else 1)
        sent = structs.replace(
            frame,
            budget_ms=(pending.deadline_ns - now_ns) // NS_PER_MS,
            hedge_ms=pending.hedge_ms if is_to_hub else 0,
            other_way=frame.other_way or bool(pending.ways),
            is_retry=frame.is_retry or pending.error is not None,
        )
        self._open(pending, route.next_hop, stack.pool, place, "", "")
        pending.tried = pending.tried | {route.next_hop, place.key or route.next_hop}
        self._state.send((member.address,), REQUEST_CHANNEL, "routing", sent)
