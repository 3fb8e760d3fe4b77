"""Compatibility with releases without tables, which exchange services in hub summaries."""

from collections.abc import Sequence

from msgspec import structs

from mpreg_core.ids import NodeId
from mpreg_node.features.registry.directory import Directory
from mpreg_node.features.registry.summary import rows_of, summary_of
from mpreg_node.features.tables import has_tables
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.wire.hub_summary import HubSummary, ServiceSummary


class LegacySummaries:
    """Implements `hierarchy.Services`. A pool without an older node gets summaries without services.

    `_made` has the summaries of the directory's `_version`, because a hub asks for them each second.
    """

    def __init__(self, state: NodeState, directory: Directory) -> None:
        self._state = state
        self._directory = directory
        self._version = -1
        self._made: dict[NodeId, ServiceSummary] = {}

    def on_summary(self, stack: PoolStack, hub: HubSummary) -> None:
        if stack.table.get(hub.hub) is not None and hub.tier != "global":
            self._directory.derive(stack, hub.hub, rows_of(hub))

    def own(self, hubs: Sequence[HubSummary]) -> ServiceSummary:
        """The filters of older hubs below go up in any case: rows cannot stand for the services in them."""
        state, upper = self._state, self._state.upper_stack()
        names = [hub.services.names for hub in hubs if hub.services is not None and hub.services.names]
        if upper is None or not has_older(upper):
            return summary_of({}, hub=state.id, region=state.settings.region, names=names)
        if names or state.id not in self._current():
            rows = {key: row for key, row in self._directory.upward(self._directory.keys()) if row is not None}
            self._made[state.id] = summary_of(rows, hub=state.id, region=state.settings.region, names=names)
        return self._made[state.id]

    def relayed(self, lower: PoolStack, upper: PoolStack, hub: HubSummary) -> HubSummary:
        """An older local hub must know the other regions' services, because it applies failover policies."""
        member = upper.table.member(hub.hub)
        if hub.services is None:
            return hub
        if lower.tier != "regional" or member is None or not has_older(lower):
            return structs.replace(hub, services=summary_of({}, hub=hub.hub, region=hub.region))
        if not has_tables(member):
            return hub
        if hub.hub not in self._current():
            self._made[hub.hub] = summary_of(self._directory.rows_of(upper, member), hub=hub.hub, region=hub.region)
        return structs.replace(hub, services=self._made[hub.hub])

    def _current(self) -> dict[NodeId, ServiceSummary]:
        if self._version != self._directory.version:
            self._version, self._made = self._directory.version, {}
        return self._made


def has_older(stack: PoolStack) -> bool:
    """True if a node of a release without tables is present in a pool."""
    return any(entry.member.status in ("alive", "suspect") and not has_tables(entry.member) for entry in stack.table)
