"""One node's part of the federation's layout: where its pools' members, voters and instances are now."""

from collections.abc import Collection, Iterator

from msgspec import Struct

from mpreg_core import Member, NodeId, PoolTier, Tier
from mpreg_core.api.clusters import NODE_SERVICE
from mpreg_core.ids import ZONE
from mpreg_core.names import Name
from mpreg_node.features.registry.instances import LocalInstance
from mpreg_node.features.spec import FeatureContext
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.wire.directory_rows import SERVICE, decode_groups

HOLDERS_MAX = 2
"""Nodes of one zone that are listed for a service. A third one changes the cost of no single loss."""


class NodePlace(Struct, frozen=True, array_like=True):
    """A running node. `zone` is `REGION/ZONE`, or empty."""

    id: Name
    tier: Tier
    region: Name
    zone: str = ""
    is_standby: bool = False


class PoolLayout(Struct, frozen=True, array_like=True):
    """`voters` are those that can vote now. `quorum` is 0 if the pool needs none."""

    id: Name
    tier: PoolTier
    members: list[NodePlace]
    voters: list[Name]
    quorum: int


class InstancePlace(Struct, frozen=True, array_like=True):
    """Instances that serve while their region, their zone and one of `nodes` are up."""

    region: Name
    zone: str
    nodes: tuple[Name, ...]


class Layout(Struct, frozen=True):
    """Pools, and the places of each service's instances."""

    pools: list[PoolLayout]
    services: dict[str, list[InstancePlace]]


def layout_of(context: FeatureContext) -> Layout:
    """Return the node's lowest, retained and global pools, with its own instances and those of its leaves."""
    state = context.state
    services: dict[str, dict[tuple[str, str], list[InstancePlace]]] = {}
    for service, place in _instances(context):
        places = services.setdefault(service, {}).setdefault((place.region, place.zone), [])
        if place not in places and len(places) < HOLDERS_MAX:
            places.append(place)
    reported, gone = (state.own_pool(), state.retained), gone_since_retained(state)
    return Layout(
        [pool_layout(stack, gone) for stack in state.deciding.values() if stack in reported or stack.tier == "global"],
        {name: [it for places in zones.values() for it in places] for name, zones in services.items()},
    )


def gone_since_retained(state: NodeState) -> set[NodeId]:
    """Return the members of the retained pool that have failed or left since. Its own table no longer changes."""
    known = (state.member(it.id) for it in state.retained.table.present()) if state.retained is not None else ()
    return {it.id for it in known if it is not None and it.status in ("failed", "left")}


def pool_layout(stack: PoolStack, gone: Collection[NodeId] = ()) -> PoolLayout:
    """Return the present members of a pool that are not `gone`, and its voters according to the engine."""
    members = [_place(member) for member in stack.table.present() if member.id not in gone]
    voters = stack.counted() or stack.voters.ids
    able = {it.id for it in members}.intersection(voters).difference(stack.forgetful())
    quorum = quorum_of(stack, len(voters)) if stack.needs_voters() else 0
    return PoolLayout(stack.pool, stack.tier, members, sorted(able), quorum)


def quorum_of(stack: PoolStack, voters: int) -> int:
    """Return the votes that a pool needs: a majority, unless its engine has a `quorum_of`."""
    engine = stack.consensus
    if engine.stopped or not hasattr(engine.machine, "quorum_of"):
        return voters // 2 + 1
    return int(engine.machine.quorum_of(voters))


def _place(member: Member) -> NodePlace:
    zone = _zone(member.region, member.tags.get(ZONE, ""))
    return NodePlace(member.id, member.tier, member.region, zone, member.stands_by_for is not None)


def _zone(region: str, zone: str) -> str:
    return f"{region}/{zone}" if zone else ""


def _instances(context: FeatureContext) -> Iterator[tuple[str, InstancePlace]]:
    state, directory = context.state, context.directory
    region, pool = state.settings.region, state.own_pool()
    if pool is None:
        return
    me = state.own_record(pool.tier)
    members = (it for stack in state.lowest_first() for it in stack.table.present())
    hubs = sorted({it.id for it in members if it.tier != "cluster" and it.region == region} - {me.id})
    clusters = {it.id: it for it in context.clusters.known()}

    def with_spares(others: list[NodeId]) -> tuple[NodeId, ...]:
        by_zone = {(it.region, it.tags.get(ZONE)): it.id for it in filter(None, map(state.member, others))}
        return (me.id, *sorted(by_zone.values()))

    def nodes_of(local: LocalInstance) -> tuple[NodeId, ...]:
        """A client reconnects to another hub of its region, and an application without an owner is taken over."""
        if local.kind == "application" and local.id in clusters and clusters[local.id].owner:
            return (clusters[local.id].owner,)
        if local.kind == "application" and not local.node and local.id in clusters:
            return with_spares(context.takeover.successors(clusters[local.id], me))
        return of_clients if local.kind == "client" else (local.node or me.id,)

    of_clients = with_spares(hubs if me.tier != "cluster" else [])
    for service in sorted(directory.instances.services()):
        for local in directory.instances.of(service):
            if local.status != "unhealthy" and service != NODE_SERVICE:
                yield service, InstancePlace(region, _zone(region, local.zone), nodes_of(local))
    for member, rows in directory.tables(pool):
        if member.tier == "cluster" and member.status != "failed":
            for key in (key for key in rows if key.startswith(SERVICE)):
                for group in (it for it in decode_groups(rows[key]) if it.live):
                    yield (
                        key[len(SERVICE) :],
                        InstancePlace(group.region, _zone(group.region, group.zone), (member.id,)),
                    )
