"""Hubs that a pool expects, but that its member table does not show as failed: they were shut down, or forgotten."""

from collections.abc import Iterable, Iterator

from msgspec.structs import replace

from mpreg_core import NS_PER_MS
from mpreg_core.units import MS_PER_S
from mpreg_node.features.operations.finding import Finding, Subject
from mpreg_node.features.operations.kinds import finding_of
from mpreg_node.features.operations.moved_nodes import Sighting
from mpreg_node.kernel.pool_stack import ABSENT_NS, LEAVING_NS, PoolStack

AWAY = ("dead_hub", "missing_hub")
"""The kinds of findings about a hub that does not run."""


def missing_hubs(stack: PoolStack) -> Iterator[Finding]:
    """After this node's restart, the hubs that ran before get some time to show up."""
    state = stack.state
    for hub in stack.roster.hubs.values():
        if (entry := stack.table.get(hub.id)) is not None:
            is_missing = entry.member.status == "left" and state.now_ns - entry.since_ns > LEAVING_NS
        else:
            is_missing = state.now_ns - stack.entered_ns > (LEAVING_NS if hub.gone_s else ABSENT_NS)
        if is_missing:
            since_ms = hub.gone_s * MS_PER_S or max(0, (stack.entered_ns + state.wall_offset_ns) // NS_PER_MS)
            also = Subject("host", hub.host), Subject("pool", stack.pool)
            found = finding_of("missing_hub", hub.id, since_ms, also, tier=hub.tier, region=hub.region, host=hub.host)
            yield replace(found, life=(hub.started_ms, hub.incarnation))


def stop_expecting(stack: PoolStack, seen: Iterable[Sighting]) -> None:
    """Take hubs off the roster that have moved or were removed. Their records must not put them on that of a joiner."""
    for each in seen:
        stack.roster.hubs.pop(each.node, None)
        if (member := stack.table.member(each.node)) is not None and not stack.keeps_vote(member):
            stack.force_leave(each.node)
