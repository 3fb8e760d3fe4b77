"""Detects nodes that one pool declared dead, and that another pool has seen since.

A pool remembers a dead node for a day. Meanwhile the node may have restarted in another pool, and even left it
gracefully. Members report such sightings, but only of nodes that are reported dead. The first pool then marks the node
as left.
"""

from collections.abc import Iterable, Mapping

from msgspec import Struct, structs

from mpreg_core import Member, NodeId
from mpreg_core.frames.numbers import Natural
from mpreg_core.names import Name
from mpreg_node.kernel.hierarchy.roster import has_joined
from mpreg_node.kernel.pool_stack import PoolStack

type RunVersion = tuple[Natural, Natural]
"""Start time of a process run by its own clock, and its incarnation. The higher one is later."""

NO_RUN: RunVersion = (0, 0)


class Sighting(Struct, frozen=True, array_like=True):
    """A node was seen in another pool, with the run version `life`."""

    node: Name
    life: RunVersion


def run_version_of(member: Member) -> RunVersion:
    return member.started_ms, member.incarnation


def seen_later(
    dead: Mapping[NodeId, RunVersion], pools: Iterable[PoolStack], reported: Iterable[Sighting]
) -> tuple[Sighting, ...]:
    """Return the dead nodes that were seen with a later run version, in local pools or by other members."""
    found: dict[NodeId, RunVersion] = {}
    here = (Sighting(node, _seen_in(pool, node)) for pool in pools for node in dead)
    for seen in (*here, *reported):
        if seen.life > max(dead.get(seen.node, seen.life), found.get(seen.node, NO_RUN)):
            found[seen.node] = seen.life
    return tuple(Sighting(node, life) for node, life in sorted(found.items()))


def _seen_in(pool: PoolStack, node: NodeId) -> RunVersion:
    """Return the run version of a node in a pool. A hub's presence in the pool that it leads does not count."""
    member = pool.table.member(node)
    is_seen = member is not None and member.status != "failed" and has_joined(member, pool.tier)
    return run_version_of(member) if member is not None and is_seen else NO_RUN


def failed_in(pool: PoolStack) -> dict[NodeId, RunVersion]:
    return {entry.member.id: run_version_of(entry.member) for entry in pool.table if entry.member.status == "failed"}


def mark_as_left(pool: PoolStack, moved: Iterable[Sighting]) -> None:
    """Change the status of failed members that have moved to `left`."""
    for seen in moved:
        held = pool.table.member(seen.node)
        if held is not None and held.status == "failed":
            pool.take(structs.replace(held, status="left"), "moved")
