"""Finds every node of the federation, and gives each the security record.

The node asks the members of its pools, and then those that their responses name.
"""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

import anyio

from mpreg_core.contracts.members import Address, Member
from mpreg_core.errors import MpregError
from mpreg_core.ids import NodeId
from mpreg_node.api.security.messages import Follow, Followed, KnownNode
from mpreg_node.api.security.placement import default_address
from mpreg_node.api.security.replica import Replica
from mpreg_node.api.security.tunnel import Peer, Tunnel
from mpreg_node.kernel.state import NodeState
from mpreg_node.security.record import SecurityRecord

CALLS_MAX = 16
"""Calls in flight. Further ones wait."""


class Visit(NamedTuple):
    """A node, and its response. If it gave none, `error` may say why."""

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


def nodes_cut_off(state: NodeState, record: SecurityRecord) -> Iterator[KnownNode]:
    """Yield the nodes that were last seen below a hub that has failed or is revoked. They may still run."""
    for name, hub in state.summaries().items():
        member = state.member(name)
        if member is not None and (
            member.status == "failed" or (hub.is_present and record.is_removed(name, member.started_ms))
        ):
            yield from (KnownNode(node, "cluster", "", Address("")) for node in hub.ids)


async def visit_all(state: NodeState, replica: Replica, tunnel: Tunnel, removes: NodeId = "") -> dict[NodeId, Visit]:
    """Send `Follow` to all nodes that are present and not removed. Return all that are known."""
    found: dict[NodeId, Visit] = {}
    slots = anyio.Semaphore(CALLS_MAX)

    def learn(nodes: Iterable[KnownNode]) -> None:
        for node in nodes:
            if node.id not in found or _rank(node) > _rank(found[node.id].node):
                found[node.id] = Visit(node)
                if node.is_present and not replica.record.is_removed(node.id, node.started_ms):
                    tasks.start_soon(visit, node)

    async def visit(node: KnownNode) -> None:
        def compose(peer: Peer) -> Follow:
            return Follow(replica.record_for(peer, node.tier), removes)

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
    for name, it in replica.record.joined.items():
        if name not in found or _rank(found[name].node) < (False, it.at_ms):
            node = KnownNode(name, it.tier, it.region, default_address(it.host), it.stands_by_for)
            found[name] = Visit(node, error=f"it joined as {it.host}, but is in no pool: start, replace or revoke it")
    return found


def _rank(node: KnownNode) -> tuple[bool, int]:
    """Of several reports, one of a present node counts, else that of its last process."""
    return node.is_present, 0 if node.is_present else node.started_ms
