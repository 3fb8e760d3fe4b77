"""The topology as a node knows it: its own pools in full, and the hubs' summaries of the nodes below them."""

from collections import Counter
from collections.abc import Sequence

import msgspec

from mpreg_core.api.clusters import Cluster
from mpreg_core.api.messages import Json
from mpreg_core.api.node import HubView, MemberView, NodeApi
from mpreg_core.contracts.members import Member
from mpreg_core.units import NS_PER_MS

_PRESENT = ("alive", "suspect")
_STATUSES = (*_PRESENT, "failed", "left")

SERVICES_NAMED = 32
"""Of those below one hub. `/api/registry/status` has them all."""


def topology(
    node: NodeApi, hubs: Sequence[HubView] | None = None, clusters: Sequence[Cluster] | None = None
) -> dict[str, Json]:
    """Nodes, edges, pools, instances and summaries of hubs, as far as a node knows.

    A node that left a pool may live in another one, which this node may not see. It is listed if it is known there.
    `children` is None if no summary tells how many a node has. `clusters` is how many instances are below a hub, and
    `failed` are the nodes that failed below it, as its summary tells. If `is_member` is false, the node is in none of
    this node's pools: its status is the last that came here, and may be old.

    `hubs` is what `fetch_hubs` gave. Without it, a cluster node does not know what is below other hubs.
    `clusters` are listed in place of all that the node knows.
    """
    hubs = node.hubs() if hubs is None else hubs
    status, views = node.status(), node.members()
    members = _best(views)
    # The children of a failed hub have moved. Of some hubs, only the position in the tree is known.
    summaries = {hub.id: hub for hub in hubs if hub.status in _PRESENT and hub.clusters is not None}
    known: dict[str, Member | HubView] = {hub.id: hub for hub in hubs if hub.status != "left"}
    known.update((name, member) for name, member in members.items() if member.status != "left")
    nodes = {name: _node_json(place, summaries.get(name)) for name, place in known.items()}
    if status.node.id in nodes:
        nodes[status.node.id]["children"] = len(status.children)
    edges: list[Json] = [
        {"from": status.node.id, "to": view.member.id, "pool": view.pool, "rtt_ms": view.rtt_ns / NS_PER_MS}
        for view in views
        if view.rtt_ns is not None and members[view.member.id].status != "left"
    ]
    return {
        "nodes": [nodes[name] for name in sorted(nodes)],
        "edges": edges,
        "pools": msgspec.to_builtins(status.pools),
        "clusters": msgspec.to_builtins(node.clusters() if clusters is None else clusters),
    }


def _best(views: Sequence[MemberView]) -> dict[str, Member]:
    """Return one record for each member. If several pools have one, the best status wins, because nodes move."""
    found: dict[str, Member] = {}
    for member in (view.member for view in views):
        held = found.get(member.id)
        if held is None or _STATUSES.index(member.status) < _STATUSES.index(held.status):
            found[member.id] = member
    return found


def _node_json(node: Member | HubView, summary: HubView | None) -> dict[str, Json]:
    """Return a node's entry in the topology."""
    return {
        "id": node.id,
        "tier": node.tier,
        "region": node.region,
        "status": node.status,
        "is_member": isinstance(node, Member),
        "draining": node.draining,
        "coordinates": msgspec.to_builtins(node.coordinates),
        "parent": node.parent,
        "children": summary.children if summary is not None else None,
        "clusters": summary.clusters if summary is not None else None,
        "services": list[Json](summary.services[:SERVICES_NAMED] if summary is not None else ()),
        "failed": list[Json](summary.failed) if summary is not None else [],
    }


def registry_status(
    node: NodeApi, hubs: Sequence[HubView] | None = None, clusters: Sequence[Cluster] | None = None
) -> dict[str, Json]:
    """Count the instances, services and hubs that a node knows, by region. The arguments are as for `topology`."""
    hubs = [hub for hub in (node.hubs() if hubs is None else hubs) if hub.clusters is not None]
    me, instances = node.status(), node.clusters() if clusters is None else clusters
    services = {service for instance in instances for service in instance.services}
    services.update(service for hub in hubs if hub.status in _PRESENT for service in hub.services)
    is_top = me.node.hub_tier == "global" and me.node.stands_by_for is None
    return {
        "hub": me.node.id if is_top else me.parent_hub,
        "clusters": len(instances),
        "services": list[Json](sorted(services)),
        "regions": dict(sorted(Counter(instance.region for instance in instances).items())),
        "hubs": {
            hub.id: {
                "tier": hub.tier,
                "region": hub.region,
                "status": hub.status,
                "draining": hub.draining,
                "children": hub.children,
                "clusters": hub.clusters,
            }
            for hub in sorted(hubs, key=lambda hub: hub.id)
        },
    }
