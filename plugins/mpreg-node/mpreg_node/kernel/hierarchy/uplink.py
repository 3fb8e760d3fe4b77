"""The uplink: the node's attachment to its parent hub, and its state during a failover.

A node is attached while a live hub of the parent tier leads its upper pool.
"""

from mpreg_core.contracts.events import ParentChanged
from mpreg_core.contracts.members import Member
from mpreg_core.ids import NodeId, PoolTier
from mpreg_core.units import NS_PER_S
from mpreg_node.kernel.events import HomeLost
from mpreg_node.kernel.state import NodeState

MOVING_NS = 10 * NS_PER_S
"""Time for which a node that has lost its hub counts as failing over."""

MOVED_NS = NS_PER_S
"""Time that a node needs to learn the state of a new pool."""

ARRIVAL_MS = 3_000
"""A node has joined a hub that runs by then. Afterwards, calls that need the hub fail at once."""


class Uplink:
    """`lost_ns` is when this node lost its hub. It is None while the node has one, and before it had its first."""

    def __init__(self, state: NodeState) -> None:
        self._state = state
        self._reported: NodeId | None = None  # the hub that was stated last
        self._attached_ns = state.now_ns
        self._moving_until_ns = 0
        self.lost_ns: int | None = None

    @property
    def hub(self) -> NodeId | None:
        """The hub that serves this node now, if one does."""
        return self._state.parent if self.attached() else None

    def attached(self) -> bool:
        """True while a live, serving hub leads the pool above (or this node leads it itself)."""
        if self._state.parent_tier is None:
            return True
        parent = self._parent()
        return parent is not None and serves(parent, self._state.upper)

    def at_home(self) -> bool:
        """True if the parent is the configured one."""
        home = self._state.home_hub
        return home is None or home == self._state.parent

    def is_moving(self) -> bool:
        """True from the loss of a hub until a moment after the next one has admitted this node."""
        return self._state.now_ns < self._moving_until_ns

    def is_suspect(self) -> bool:
        """True while the failure detector suspects the hub."""
        parent = self._parent()
        return parent is not None and parent.status == "suspect"

    def is_arriving(self) -> bool:
        """True if this node has just started, and looks for its first hub."""
        state = self._state
        is_new = state.parent is None and state.wall_ms - state.settings.started_ms < ARRIVAL_MS
        return is_new and not self.attached() and bool(state.home_address or state.settings.seeds)

    def is_settled(self) -> bool:
        """True if this node has had its hub for a while: it knows what the federation serves."""
        return self.attached() and self._state.now_ns - self._attached_ns >= MOVED_NS

    def is_stranded(self) -> bool:
        """True if this node is unreachable: it leads no pool, and has had no hub for a while."""
        return self._state.lower is None and not self.attached() and not self.is_moving()

    def move(self, parent: NodeId | None, reason: str) -> None:
        """Set the parent hub, or None."""
        state, previous = self._state, self._state.parent
        if parent == previous:
            return
        if previous is not None or self.is_moving():
            self._moving_until_ns = state.now_ns + MOVED_NS
        if previous is not None and previous == state.home_hub:
            state.emit(None, HomeLost(state.now_ns - self._attached_ns))
        state.parent = parent
        self._attached_ns = state.now_ns
        self.report(parent, reason)

    def start_anew(self) -> None:
        """Begin a search for a hub, without counting the last one as lost."""
        self.lost_ns = None
        self._moving_until_ns = self._state.now_ns + MOVING_NS

    def mark_lost(self) -> bool:
        """Note that the hub no longer serves this node. Return True the first time."""
        if is_news := self.lost_ns is None and self._state.parent is not None:
            self.lost_ns, self._moving_until_ns = self._state.now_ns, self._state.now_ns + MOVING_NS
        return is_news

    def mark_back(self) -> None:
        """Note that the hub serves this node, and report it if it was lost."""
        if self.lost_ns is not None:
            self.lost_ns, self._moving_until_ns = None, self._state.now_ns + MOVED_NS
            self.report(self._state.parent, "it is back")

    def report(self, hub: NodeId | None, reason: str) -> None:
        """Emit `ParentChanged`, unless this hub was reported last."""
        if hub != self._reported:
            previous, self._reported = self._reported, hub
            self._state.emit(None, ParentChanged(hub, previous, reason))

    def why_lost(self) -> str:
        """Describe what happened to the hub."""
        parent = self._parent()
        if parent is None:
            return "is in no pool of this node any more"
        if parent.status in ("failed", "left"):
            return parent.status
        return "drains" if parent.draining else "does not lead the pool any more"

    def _parent(self) -> Member | None:
        upper = self._state.upper_stack()
        return upper.table.member(self._state.parent) if upper is not None and self._state.parent else None


def serves(hub: Member, tier: PoolTier) -> bool:
    """True if a member is a present hub that leads the pool of a tier, and does not drain."""
    return hub.leads(tier) and hub.status in ("alive", "suspect") and not hub.draining
