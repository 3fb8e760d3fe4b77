"""Read-only snapshots of a node, as the API's Structs. Nothing here waits or changes anything."""

from collections import deque
from collections.abc import Collection, Iterator, Sequence
from typing import Any

import msgspec
from msgspec import structs

from mpreg_core.api.clusters import Cluster
from mpreg_core.api.members import MemberSeen
from mpreg_core.api.messages import Json
from mpreg_core.api.node import HubView, MemberView, NodeStatus, PoolStatus, RouteView, ShortcutView, Status
from mpreg_core.api.state import Decision
from mpreg_core.contracts.consensus import ProposalView
from mpreg_core.contracts.members import Member
from mpreg_core.contracts.router import Policy, Target
from mpreg_core.errors import NoRouteError
from mpreg_core.frames.codec import DECODE_ERRORS
from mpreg_core.ids import Family, NodeId, PoolId
from mpreg_core.names import Endpoint
from mpreg_core.units import NS_PER_MS, seconds
from mpreg_node.api.catalog.discovery import named
from mpreg_node.crdt.value import decode_value
from mpreg_node.features.node_core import NodeCore
from mpreg_node.features.requests.lifecycle.frames import FlowKey
from mpreg_node.features.requests.routing.next_hop import NextHop
from mpreg_node.features.state.decisions import Decree
from mpreg_node.kernel.hierarchy.admission import children
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.runtime import clock
from mpreg_node.wire.hub_summary import HubSummary

DECIDED_ABOVE_MAX = 100
"""Proposals of this node that a pool above decided, and that are listed here, too."""

_decrees = msgspec.msgpack.Decoder(Decree)


class NodeViews:
    """Builds the API's snapshots from a `NodeCore`: of a running node, a simulated one or a replayed one.

    `NodeApi` documents the methods. `transport` is the name of the transport over sockets.
    """

    def __init__(self, core: NodeCore, transport: str) -> None:
        self._core = core.itself
        self._state = core.itself.state
        self._transport = transport
        self._started_ns = clock.now_ns()
        self.decided_above: deque[Decision] = deque(maxlen=DECIDED_ABOVE_MAX)

    def status(self) -> Status:
        state, settings = self._state, self._state.settings
        node = NodeStatus(
            id=settings.id,
            region=settings.region,
            hub_tier=settings.tier,
            incarnation=state.incarnation,
            uptime_seconds=round(seconds(clock.now_ns() - self._started_ns), 3),
            version=settings.version,
            state=state.phase,
            federation=settings.federation,
            coordinates=settings.coordinates,
            routing=str(Endpoint(settings.address.host, settings.address.routing)),
            stands_by_for=settings.stands_by_for if state.stands_by else None,
            default_scope=state.default_scope,
        )
        pools = [self._pool(stack) for stack in state.lowest_first()]
        below = [member.id for member in children(state)]
        return Status(node, pools, self._core.uplink.hub, below, self._core.joining.trouble())

    def _pool(self, stack: PoolStack) -> PoolStatus:
        by_status = stack.table.counts()
        strategies: dict[Family, str] = {hosted.part.family: hosted.part.strategy for hosted in stack.hosted[:4]}
        strategies["transport"] = self._state.settings.relays.get(stack.tier, self._transport)
        return PoolStatus(
            id=stack.pool,
            tier=stack.tier,
            members=by_status.total(),
            alive=by_status["alive"],
            suspect=by_status["suspect"],
            failed=by_status["failed"],
            left=by_status["left"],
            hub=self._core.hierarchy.hub_of(stack),
            strategies=strategies,
            catch_up=stack.catch_up(),
        )

    def ready(self) -> bool:
        return self._state.phase == "ready" and not self._core.uplink.is_stranded()

    def members(self) -> Sequence[MemberView]:
        state = self._state
        return [
            MemberView(
                stack.pool,
                entry.member,
                entry.rtt_ns,
                seconds(state.wall_offset_ns + entry.since_ns),
                self._estimate_ns(entry.member),
            )
            for stack in self._state.lowest_first()
            for entry in sorted(stack.table, key=lambda entry: entry.member.id)
        ]

    def _estimate_ns(self, member: Member) -> int | None:
        if member.network is None or member.id == self._state.id:
            return None
        return self._core.round_trips.vivaldi.current().round_trip_ns(member.network)

    def hubs(self) -> Sequence[HubView]:
        present, _ = self._state.known_nodes()
        return [_view(hub, present, *self._core.directory.below(hub.hub)) for hub in self._state.summaries().values()]

    def gossip_stats(self) -> dict[str, Any]:
        return {"pools": [self._gossip(stack) for stack in self._state.lowest_first()]}

    def _gossip(self, stack: PoolStack) -> Json:
        snapshot = stack.gossip.machine.snapshot() if not stack.gossip.stopped else None
        return {
            "pool": stack.pool,
            "strategy": stack.gossip.part.strategy,
            "items": len(stack.items),
            "digest": f"{stack.items.root():016x}",
            "stats": msgspec.to_builtins(snapshot),
        }

    def consensus_status(self) -> dict[str, Any]:
        return {"pools": [self._consensus(stack) for stack in self._state.deciding.values()]}

    def _consensus(self, stack: PoolStack) -> Json:
        views = self._core.decisions.views(stack)
        snapshot = stack.consensus.machine.snapshot() if not stack.consensus.stopped else None
        return {
            "pool": stack.pool,
            "strategy": stack.consensus.part.strategy,
            "stopped": stack.consensus.stopped,
            "voters": list[Json](stack.counted()),
            "wanted": list[Json](stack.voters.ids),
            "open": sum(1 for view in views if view.status == "pending"),
            "stats": msgspec.to_builtins(snapshot),
        }

    def proposals(self) -> list[Decision]:
        """Open and recent proposals of all pools, and those of this node that a pool above decided.

        The lease renewals of ephemeral keys, which come every few seconds, are left out.
        """
        here = [
            self.decision(view, stack.pool, value)
            for stack in self._state.deciding.values()
            for view in self._core.decisions.views(stack)
            for value, is_renewal in (read_decree(view.proposal.value),)
            if not is_renewal and "/" in view.proposal.key  # else it is a feature's own
        ]
        return [*self.decided_above, *here]

    def proposal(self, proposal: str) -> Decision:
        """A proposal in one of this node's pools. Raises `NotFoundError`."""
        stack, view = self._core.decisions.find(proposal)
        return self.decision(view, stack.pool, read_decree(view.proposal.value)[0])

    def decision(self, view: ProposalView, pool: PoolId, value: Json) -> Decision:
        """A proposal as users see it."""
        proposal = view.proposal
        return Decision(
            id=proposal.id,
            key=proposal.key.partition("/")[2],  # without its domain
            value=value,
            proposer=proposal.proposer,
            status=view.status,
            votes=view.votes,
            needed=view.needed,
            voters=view.voters,
            created=proposal.created_ms / 1000,
            decided=None if view.ended_ns is None else seconds(self._state.wall_offset_ns + view.ended_ns),
            threshold=view.threshold,
            pool=pool,
        )

    def clusters(self) -> Sequence[Cluster]:
        return [
            structs.replace(each.redacted(), services=named(each.services)) for each in self._core.registry.instances()
        ]

    def route(self, to: str, policy: Policy = "optimal") -> RouteView:
        """Return the route that a request would take now, including its failover policy."""
        state, requests = self._state, self._core.requests
        self._core.hierarchy.refresh_views()
        flow, reason = self._flow_to(to, policy), ""
        for place, choice in requests.dispatcher.routes(flow):
            if choice is None:
                why = "this node is the target" if to == state.id else "it is served here"
                return RouteView(to, None, state.lowest_first()[0].pool, 0.0, [], why)
            if isinstance(choice, str):
                reason = choice
                continue
            stack, route = choice.stack, choice.route
            policied = place.flow.served_in if requests.locator.failover(flow) is not None else None
            why = f"region {policied} by the failover policy; " if policied else self._gone(to)
            is_known = place.target != Target(node=to) or state.member(to) is not None
            alternatives, cost_ms = list(route.alternatives), route.cost_ns / NS_PER_MS
            return RouteView(
                to, route.next_hop, stack.pool, cost_ms, alternatives, why + route.reason, is_known,
                *self._shortcuts(choice), self._core.clients.offers.reports(to),
            )  # fmt: skip
        if flow.node is None:
            raise NoRouteError(requests.locator.why_not(flow, reason), where=state.id)
        raise NoRouteError(f"no route to {to!r} ({self._gone(to)}{reason})", where=state.id)

    def _shortcuts(self, hop: NextHop) -> tuple[list[ShortcutView], str]:
        """Return the shortcuts of the flow to a next hop, and why it does not go directly."""
        hop = structs.replace(hop, flow=structs.replace(hop.flow, policy="optimal"))  # as real requests have it
        state, flow = self._state, self._core.requests.shortcuts.find(hop)
        if flow is None or (flow.upstreams and state.now_ns >= flow.until_ns):
            return [], ""
        views = [
            ShortcutView([state.id, *(each.id for each in it.path.waypoints)], round(it.share, 4), [*it.scope.path])
            for it in flow.upstreams
        ]
        return views, flow.reason

    def _flow_to(self, to: str, policy: Policy) -> FlowKey:
        """Return the key for the service, region, instance or node of that name. An unknown name means a node."""
        flow = FlowKey(to, policy=policy, is_own=True)
        if self._state.member(to) is None:
            if self._core.requests.locator.regions(to):
                return flow
            regions = {view.member.region for view in self.members()}
            if to in regions.union(hub.region for hub in self._state.summaries().values()):
                return msgspec.structs.replace(flow, region=to)
        node, instance = self._core.registry.split_target(to)
        return msgspec.structs.replace(flow, node=node, instance=instance)

    def _gone(self, to: str) -> str:
        """Return a note if a node has failed or left in this node's pools. It may still be found elsewhere."""
        member = self._state.member(to)
        return f"{to} {member.status}; " if member is not None and member.status in ("failed", "left") else ""


def all_members(state: NodeState) -> Iterator[MemberSeen]:
    """Yield the members of all pools of the node, by pool and id."""
    for pool, stack in sorted(state.stacks.items()):
        yield from (structs.replace(member, pool=pool) for member in members_seen(state, stack))


def members_seen(state: NodeState, stack: PoolStack) -> list[MemberSeen]:
    """Return the members of a pool, by id, in the form for clients and other pools."""
    return [
        MemberSeen(
            id=entry.member.id,
            tier=entry.member.tier,
            region=entry.member.region,
            status=entry.member.status,
            parent=entry.member.parent,
            version=entry.member.version,
            since=round(seconds(state.wall_offset_ns + entry.since_ns), 3),
            draining=entry.member.draining,
            coordinates=entry.member.coordinates,
            host=entry.member.address.host,
        )
        for entry in sorted(stack.table, key=lambda entry: entry.member.id)
    ]


def _view(hub: HubSummary, present: Collection[NodeId], clusters: int | None, services: list[str]) -> HubView:
    """A hub as people see it. What failed below it, and is `present` elsewhere, has moved."""
    return HubView(
        id=hub.hub,
        tier=hub.tier,
        region=hub.region,
        status=hub.status,
        draining=hub.draining,
        coordinates=hub.coordinates,
        parent=hub.parent,
        children=hub.children if hub.has_counts else None,
        clusters=clusters if hub.has_counts else None,
        services=named(dict.fromkeys(services)) if hub.has_counts else (),
        failed=tuple(node for node in hub.failed if node not in present),
    )


def read_decree(encoded: bytes) -> tuple[Json, bool]:
    """The value that a proposal carries, None if it does not decode; and if the proposal only renews a lease."""
    try:
        decree = _decrees.decode(encoded)
        return decode_value(decree.value), decree.renews is not None
    except DECODE_ERRORS:
        return None, False
