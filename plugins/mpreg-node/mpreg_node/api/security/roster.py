"""Finds every node of the federation, and gives each the security record.

The node asks the members of its pools, and then those that their responses name.
"""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

import anyio

from mpreg_core.contracts.members import Member
from mpreg_core.errors import MpregError
from mpreg_core.ids import NodeId
from mpreg_node.api.security.messages import Follow, Followed, KnownNode
from mpreg_node.api.security.placement import default_address
from mpreg_node.api.security.replica import Replica
from mpreg_node.api.security.tunnel import Peer, Tunnel
from mpreg_node.kernel.state import NodeState, has_protocol

CALLS_MAX = 16
"""Calls in flight. Further ones wait."""

RECORD_PROTOCOL = 9
"""The version of the core protocol from which nodes have a security record."""


class Visit(NamedTuple):
    """A node, and its response. If it is present and gave none, `error` says why."""

    node: KnownNode
    response: Followed | None = None
    error: str = ""


def known_node(member: Member) -> KnownNode:
    return KnownNode(
        member.id,
        member.tier,
        member.region,
        member.address,
        member.stands_by_for or "",
        is_present=member.status in ("alive", "suspect"),
        started_ms=member.started_ms,
        has_record=has_protocol(member, RECORD_PROTOCOL),
    )


def known_nodes(state: NodeState) -> Iterator[KnownNode]:
    """Yield this node, the members of its pools, and the hubs that these miss."""
    yield known_node(state.own_record(state.upper))
    for stack in state.lowest_first():
        yield from (known_node(it.member) for it in stack.table if it.member.status != "left")
        for hub in stack.roster.hubs.values():
            if (member := stack.table.member(hub.id)) is None:
                yield KnownNode(hub.id, hub.tier, hub.region, default_address(hub.host), started_ms=hub.started_ms)
            elif member.status == "left":
                yield known_node(member)


async def visit_all(state: NodeState, replica: Replica, tunnel: Tunnel, removes: NodeId = "") -> dict[NodeId, Visit]:
    """Send `Follow` to all nodes that are present and not removed. Return all that are known."""
    found: dict[NodeId, Visit] = {}
    slots = anyio.Semaphore(CALLS_MAX)

    def learn(nodes: Iterable[KnownNode]) -> None:
        for node in nodes:
            if node.id not in found or node.is_present > found[node.id].node.is_present:
                found[node.id] = Visit(node)
                if node.is_present and not replica.record.is_removed(node.id, node.started_ms):
                    tasks.start_soon(visit, node)

    async def visit(node: KnownNode) -> None:
        def compose(peer: Peer) -> Follow:
            return Follow(replica.record_for(peer, node.tier), removes)

        if not node.has_record:
            found[node.id] = Visit(node, error="it runs a release before 0.4: update it, or change its files")
            return
        try:
            async with slots:
                response = await tunnel.call(node.id, compose, Followed)
        except MpregError as error:
            found[node.id] = Visit(node, error=error.message)
        else:
            found[node.id] = Visit(node, response)
            learn(response.nodes)

    async with anyio.create_task_group() as tasks:
        learn(known_nodes(state))
    return found
