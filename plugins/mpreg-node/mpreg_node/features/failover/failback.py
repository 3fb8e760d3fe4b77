"""Failback: a node that has failed over to another hub returns when its home hub recovers.

The node probes the home hub periodically. If a pool reports the recovery, it tries as soon as the hub has settled. The
more children the hub had, the longer they spread their attempts. If the node soon loses its home hub again without a
drain, its hold-down time doubles, so a flapping hub does not pull nodes along. That excludes the voters of a
retained pool.
"""

from mpreg_core.backoff import Backoff
from mpreg_core.contracts.events import ParentChanged
from mpreg_core.units import NEVER_NS, NS_PER_MS, NS_PER_S
from mpreg_node.kernel.events import HomeLost, HubRecovered
from mpreg_node.kernel.feature import Feature
from mpreg_node.kernel.hierarchy.join import Joiner
from mpreg_node.kernel.hierarchy.uplink import MOVED_NS, Uplink
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import Scheduled

PROBE_NS = 5 * NS_PER_S

SETTLED_NS = MOVED_NS + 250 * NS_PER_MS
"""A recovered hub admits no attached node until it has settled. Its pool may see the recovery a bit earlier."""

CHILD_NS = 10 * NS_PER_MS
"""Jitter of the attempts, per child of the hub. The total is at most `PROBE_NS`."""

HOLD_DOWN_NS = Backoff(10 * NS_PER_S, 120 * NS_PER_S)
"""Hold-down time after the second loss of the home hub, and after each further one."""

CALM_NS = 300 * NS_PER_S
"""The hold-down time is reset once the home hub has served the node for this time."""


class Failback(Feature, Scheduled):
    """Schedules the attempts to rejoin the home hub. It is idle while the node is attached to that hub."""

    def __init__(self, state: NodeState, uplink: Uplink, joining: Joiner) -> None:
        self._state = state
        self._uplink = uplink
        self._joining = joining
        self._due_ns = 0
        self._hold_down_ns = 0  # after the next loss
        self._until_ns = 0
        self.timed = (self,)
        self.events = {HomeLost: self._on_lost, HubRecovered: self._on_back}
        self.events[ParentChanged] = lambda stack, event: self.reschedule()

    def on_hub(self, stack: PoolStack) -> None:
        """A standby that has changed its role may return to a hub that was reported, so without a `ParentChanged`."""
        self.reschedule()

    @property
    def due_ns(self) -> int:
        state = self._state
        is_guest = state.parent is not None and not self._uplink.at_home()
        return self._due_ns if is_guest and state.settings.goes_home and state.phase != "stopped" else NEVER_NS

    def on_deadline(self) -> None:
        """Try the home hub. A node without any hub leaves that to the `Joiner`, which tries all hubs."""
        self._due_ns = self._state.now_ns + round(PROBE_NS * self._state.rng.uniform(0.8, 1.2))
        if self._uplink.attached():
            self._joining.ask_home()

    def _on_lost(self, _: None, event: HomeLost) -> None:
        """Start the hold-down time and double the next one. It is reset if the home hub was stable, or drains."""
        home = self._state.member(self._state.home_hub or "")
        if event.stayed_ns >= CALM_NS or (home is not None and home.draining):
            self._hold_down_ns = 0
        self._until_ns = self._state.now_ns + self._hold_down_ns
        self._due_ns = max(self._until_ns, self._state.now_ns + PROBE_NS)
        self._hold_down_ns = HOLD_DOWN_NS.after(self._hold_down_ns)
        self.reschedule()

    def _on_back(self, _: PoolStack, event: HubRecovered) -> None:
        """Schedule an attempt for when a recovered home hub has settled."""
        if event.before.hub == self._state.home_hub:
            if self._state.retained is not None:  # alone, a hub without its disk would start a second pool
                self._until_ns = 0
            spread_ns = min(event.before.children * CHILD_NS, PROBE_NS)
            soon_ns = self._state.now_ns + SETTLED_NS + round(spread_ns * self._state.rng.random())
            self._due_ns = max(self._until_ns, soon_ns)  # an earlier attempt would be ignored
            self.reschedule()
