"""Detects implausible regions in the configuration: distant coordinates, or two regional hubs for one region."""

from mpreg_core import NS_PER_S, NodeId, NodeStateChanged, RegionContested, RegionDoubted, great_circle_km
from mpreg_node.kernel.feature import Feature
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import Round

REGION_KM_MAX = 5_000.0
"""A node further from its region's hub than this is in another part of the world: Lisbon to Moscow are 3,900 km."""

LOOK_NS = 10 * NS_PER_S


class Regions(Feature):
    """`_seen` are the other regional hubs that lead this region. Each is reported once, after two sightings."""

    def __init__(self, state: NodeState) -> None:
        self._state = state
        self._seen: set[NodeId] = set()
        self._reported: set[NodeId] = set()
        if state.settings.tier == "regional" and state.settings.stands_by_for is None:
            looks = Round(state, lambda: LOOK_NS, self._look_for_rivals)
            self.timed = (looks,)
            self.events = {NodeStateChanged: lambda *_: looks.hurry()}

    def on_hub(self, stack: PoolStack) -> None:
        """Warn if this node is far from its region's hub. Requests would silently cross the globe."""
        settings, hub = self._state.settings, stack.table.member(self._state.parent or "")
        if hub is None or hub.region != settings.region or settings.coordinates is None or hub.coordinates is None:
            return
        away_km = great_circle_km(settings.coordinates, hub.coordinates)
        if away_km > REGION_KM_MAX:
            self._state.emit(None, RegionDoubted(hub.id, hub.region, round(away_km, 1)))

    def _look_for_rivals(self) -> None:
        state, region, upper = self._state, self._state.settings.region, self._state.upper_stack()
        if upper is None:
            return
        hubs = (member for member in upper.table.present() if member.leads("regional") and member.region == region)
        seen = {hub.id for hub in hubs} - {state.id}
        for rival in sorted(seen & self._seen - self._reported):
            state.emit(upper, RegionContested(rival, region))
        self._reported = (self._reported | self._seen) & seen
        self._seen = seen
