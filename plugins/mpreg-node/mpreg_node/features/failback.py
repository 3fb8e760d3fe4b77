"""The way home: a node that another hub has taken in goes back to its home hub when that one is there again.

It asks the home hub now and then. If a pool tells that the home hub runs again, it asks as soon as that one takes in
guests of others; the more children the home hub had, the longer they spread their questions. If the node loses its home
hub again soon without a drain, it stays away for longer each time: a hub that fails often pulls nobody along.
"""

from mpreg_core.units import NEVER_NS, NS_PER_MS, NS_PER_S
from mpreg_node.kernel.events import HomeLost, HubRecovered
from mpreg_node.kernel.feature import Feature
from mpreg_node.kernel.join import Joiner
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.uplink import MOVED_NS, Uplink

PROBE_NS = 5 * NS_PER_S

SETTLED_NS = MOVED_NS + 250 * NS_PER_MS
"""A hub that is back takes in no node that has a hub until it is settled. Its pool may hear of it a bit earlier."""

CHILD_NS = 10 * NS_PER_MS
"""The children of a hub spread their questions over so long for each of them, over `PROBE_NS` at most."""

AWAY_NS = 10 * NS_PER_S
AWAY_MAX_NS = 120 * NS_PER_S
"""How long a node stays away when it loses its home hub for the second time, and at most."""

CALM_NS = 300 * NS_PER_S
"""A home hub that has served the node for so long counts as steady again."""


class Failback(Feature):
    """When to ask the home hub for a place. Nothing at all at a node that is at home."""

    def __init__(self, state: NodeState, uplink: Uplink, joining: Joiner) -> None:
        self._state = state
        self._uplink = uplink
        self._joining = joining
        self._due_ns = 0
        self._away_ns = 0  # how long to stay away when the home hub is lost next
        self._until_ns = 0
        self.timed = (self,)
        self.events = {HomeLost: self._on_lost, HubRecovered: self._on_back}

    @property
    def due_ns(self) -> int:
        state = self._state
        is_guest = state.parent is not None and not self._uplink.at_home()
        return self._due_ns if is_guest and state.settings.goes_home and state.phase != "stopped" else NEVER_NS

    def on_deadline(self) -> None:
        """Ask the home hub, unless this node has no hub at all: then it asks everybody."""
        self._due_ns = self._state.now_ns + round(PROBE_NS * self._state.rng.uniform(0.8, 1.2))
        if self._uplink.attached():
            self._joining.ask_home()

    def _on_lost(self, _: None, event: HomeLost) -> None:
        """Stay away for longer than the last time, unless the home hub was steady since then, or drains now."""
        home = self._state.member(self._state.home_hub or "")
        if event.stayed_ns >= CALM_NS or (home is not None and home.draining):
            self._away_ns = 0
        self._until_ns = self._state.now_ns + self._away_ns
        self._due_ns = max(self._until_ns, self._state.now_ns + PROBE_NS)
        self._away_ns = min(max(2 * self._away_ns, AWAY_NS), AWAY_MAX_NS)

    def _on_back(self, _: PoolStack, event: HubRecovered) -> None:
        """If it is the home hub, ask it as soon as it takes in guests of others."""
        if event.before.hub == self._state.home_hub:
            spread_ns = min(event.before.children * CHILD_NS, PROBE_NS)
            soon_ns = self._state.now_ns + SETTLED_NS + round(spread_ns * self._state.rng.random())
            self._due_ns = max(self._until_ns, soon_ns)  # also if it was to ask earlier: that would be in vain
