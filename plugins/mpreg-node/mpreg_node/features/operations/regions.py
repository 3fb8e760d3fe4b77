"""Detects an implausible region in the configuration: the node is far from the region's hub."""

from mpreg_core import RegionDoubted, great_circle_km
from mpreg_node.kernel.feature import Feature
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState

REGION_KM_MAX = 5_000.0
"""A node further from its region's hub than this is in another part of the world: Lisbon to Moscow are 3,900 km."""


class Regions(Feature):
    """Compares this node's coordinates with those of its hub."""

    def __init__(self, state: NodeState) -> None:
        self._state = state

    def on_hub(self, stack: PoolStack) -> None:
        """Warn if this node is far from its region's hub. Requests would silently cross the globe."""
        settings, hub = self._state.settings, stack.table.member(self._state.parent or "")
        if hub is None or hub.region != settings.region or settings.coordinates is None or hub.coordinates is None:
            return
        away_km = great_circle_km(settings.coordinates, hub.coordinates)
        if away_km > REGION_KM_MAX:
            self._state.emit(None, RegionDoubted(hub.id, hub.region, round(away_km, 1)))
