"""Nodes that one pool calls dead, and that another pool has seen later: they have moved.

A pool remembers a dead node for a day. Meanwhile the node may have started again in another pool, and may have left it
in good order. Who has seen that says so, but only of nodes that are called dead. So the first pool learns that the node
has left it.
"""

from collections.abc import Iterable, Mapping
from typing import TypeAlias

from msgspec import Struct, structs

from mpreg_core import Member, NodeId
from mpreg_core.frames.numbers import Natural
from mpreg_core.ids import UPPER_POOL
from mpreg_core.names import Name
from mpreg_node.kernel.pool_stack import PoolStack

Life: TypeAlias = tuple[Natural, Natural]
"""When a process started, by its own clock, and its incarnation. Of two records of a node, the higher one is later."""

NO_LIFE: Life = (0, 0)


class Seen(Struct, frozen=True, array_like=True):
    """A node was in another pool in this life."""

    node: Name
    life: Life


def life_of(member: Member) -> Life:
    return member.started_ms, member.incarnation


def seen_later(dead: Mapping[NodeId, Life], pools: Iterable[PoolStack], told: Iterable[Seen]) -> tuple[Seen, ...]:
    """Which nodes were seen after these lives: in other pools here, or as others say."""
    found: dict[NodeId, Life] = {}
    here = (Seen(node, _seen_in(pool, node)) for pool in pools for node in dead)
    for seen in (*here, *told):
        if seen.life > max(dead.get(seen.node, seen.life), found.get(seen.node, NO_LIFE)):
            found[seen.node] = seen.life
    return tuple(Seen(node, life) for node, life in sorted(found.items()))


def _seen_in(pool: PoolStack, node: NodeId) -> Life:
    """The life in which a node was in a pool. That a hub leads those below it proves nothing."""
    member = pool.table.member(node)
    is_seen = member is not None and member.status != "failed" and pool.tier == UPPER_POOL[member.tier]
    return life_of(member) if member is not None and is_seen else NO_LIFE


def failed_in(pool: PoolStack) -> dict[NodeId, Life]:
    return {entry.member.id: life_of(entry.member) for entry in pool.table if entry.member.status == "failed"}


def let_go(pool: PoolStack, moved: Iterable[Seen]) -> None:
    """These nodes do not come back to this pool as those that failed there."""
    for seen in moved:
        held = pool.table.member(seen.node)
        if held is not None and held.status == "failed":
            pool.take(structs.replace(held, status="left"), "moved")
