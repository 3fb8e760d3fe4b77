"""Resolves the route of a flow: which hubs its requests would reach along the tree, and in which shares.

A `RouteQuery` travels as a request would, but each hub splits it among all of its picks. A hub with instances is an
exit, and reports itself back along the path. The first hub has the whole route when the shares add up. No other hub
keeps state.
"""

from collections.abc import Callable, Iterator
from typing import NamedTuple

from msgspec import structs

from mpreg_core.ids import ZONE, NodeId
from mpreg_core.limits import HOPS_MAX, RELAYS_MAX, SHORTCUTS_MAX
from mpreg_node.features.requests.lifecycle.frames import (
    NO_ENVELOPE,
    Exit,
    FlowKey,
    RequestFrame,
    RouteFound,
    RouteQuery,
    TreePath,
    Waypoint,
)
from mpreg_node.features.requests.routing.locator import Locator
from mpreg_node.features.requests.routing.next_hop import NextHop, next_hop
from mpreg_node.kernel.state import NodeState
from mpreg_node.wire.channels import REQUEST_CHANNEL


class Split(NamedTuple):
    """A hub's part of a route: the share that it serves itself, and the shares of its next hops."""

    here: float
    onward: list[tuple[NextHop, float]]
    has_others: bool


class RouteQueries:
    """Sends, splits and answers queries. `on_found` gets the responses to this node's own."""

    def __init__(self, state: NodeState, locator: Locator, on_found: Callable[[RouteFound], None]) -> None:
        self._state = state
        self._locator = locator
        self._on_found = on_found

    def split(self, flow: FlowKey, path: tuple[NodeId, ...]) -> Split | str:
        """Return how this node splits a flow that came along `path`, or why its route cannot be fixed now."""
        state, shares = self._state, self._locator.shares(flow, path)
        if isinstance(shares, str):
            return shares
        if state.draining:
            return f"{state.id} is draining"
        here, onward = 0.0, []
        for candidate, share in shares.picks:
            is_local = candidate.target is None or candidate.local is not None
            hop = None if is_local else next_hop(state, flow, candidate, frozenset(path))
            if isinstance(hop, str):
                return hop
            if hop is None or hop.member.tier == "cluster":
                here += share
            else:
                onward.append((hop, share))
        if len(onward) > SHORTCUTS_MAX:
            return f"more than {SHORTCUTS_MAX} hubs share its requests"
        return Split(here, onward, shares.has_others)

    def objection(self, hop: NextHop) -> str:
        """Return why no shortcut may replace a hop, or an empty string."""
        if not self._state.settings.keeps_connections:  # replies come back on the request's connection
            return f"{self._state.id} has network.connection_pooling off"
        if hop.stack.tier in self._state.settings.relays:
            return f"the pool {hop.stack.pool} has a transport of its own"
        return ""

    def send(self, number: int, hop: NextHop, path: tuple[NodeId, ...], share: float, before: TreePath) -> None:
        """Send a query to the next hop."""
        state, entry = self._state, hop.stack.table.get(hop.member.id)
        rtt_ns = entry.rtt_ns if entry is not None and entry.rtt_ns is not None else hop.route.cost_ns
        tree = self._extended(before, rtt_us=before.rtt_us + rtt_ns // 1000)
        request = RequestFrame.of("", hop.flow, NO_ENVELOPE, path)
        state.send((hop.member.address,), REQUEST_CHANNEL, "routing", RouteQuery(number, request, share, tree))

    def exit(self, flow: FlowKey, path: tuple[NodeId, ...], share: float, before: TreePath) -> Exit:
        """Return this hub as an exit. Its request is narrowed to the instances that `split` counts as `here`."""
        settings = self._state.settings
        if flow.node is None and flow.instance is None:
            zone = flow.zone if flow.hub is not None else flow.zone or settings.tags.get(ZONE, "")
            node = None if settings.tier == "local" else settings.id
            flow = structs.replace(flow, node=node, hub=settings.id, zone=zone)
        return Exit(
            self._me(), settings.region, share, RequestFrame.of("", flow, NO_ENVELOPE, path), self._extended(before)
        )

    def on_query(self, source: NodeId, query: RouteQuery) -> None:
        """Report this hub's own share, and pass the others on."""
        state, back = self._state, query.request.path
        if not back or back[-1] != source or state.id in back or len(back) > HOPS_MAX:
            return
        flow, path = query.request.flow(), (*back, state.id)
        split = self.split(flow, path)
        why = split if isinstance(split, str) else next(self._objections(source, split), "")
        if why or isinstance(split, str):
            self.on_found(RouteFound(query.number, path, None, why))
            return
        tree = query.tree
        if split.onward:
            tree = structs.replace(tree, has_others=tree.has_others or split.has_others)
        if split.here:
            self.on_found(RouteFound(query.number, path, self.exit(flow, path, query.share * split.here, tree)))
        tree = structs.replace(tree, relays=(*tree.relays, self._relays()))
        for hop, share in split.onward:
            self.send(query.number, hop, path, query.share * share, tree)

    def on_found(self, found: RouteFound) -> None:
        """Pass a response one hop back. The last node of its `path` is this one."""
        back = found.path[:-1]
        if not back:
            self._on_found(found)
        elif found.path[-1] == self._state.id and (address := self._state.address_of(back[-1])) is not None:
            self._state.send((address,), REQUEST_CHANNEL, "routing", structs.replace(found, path=back))

    def _objections(self, source: NodeId, split: Split) -> Iterator[str]:
        for hop, _ in split.onward:
            if hop.stack.table.get(source) is not None:
                yield f"the router of {hop.stack.pool} takes a detour over {self._state.id}"
            if objection := self.objection(hop):
                yield objection

    def _extended(self, tree: TreePath, **changes: int) -> TreePath:
        """Add this hub's settings to a path."""
        settings = self._state.settings
        forbidden_by = tree.forbidden_by or ("" if settings.shortcuts else settings.id)
        return structs.replace(
            tree, forbidden_by=forbidden_by, is_encrypted=tree.is_encrypted or settings.secured, **changes
        )

    def _me(self) -> Waypoint:
        address = self._state.settings.address
        return Waypoint(self._state.id, address.host, address.routing)

    def _relays(self) -> tuple[Waypoint, ...]:
        """Return this hub and the standby hubs that share its traffic."""
        stack = self._state.stack_of("regional") if self._state.lower == "regional" else None
        standbys = (
            Waypoint(it.id, it.address.host, it.address.routing)
            for it in (stack.table.present() if stack is not None else ())
            if it.stands_by_for is not None and it.status == "alive" and not it.draining
        )
        return (self._me(), *sorted(standbys, key=lambda it: it.id))[:RELAYS_MAX]
