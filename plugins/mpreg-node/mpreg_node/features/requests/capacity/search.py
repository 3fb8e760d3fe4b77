"""The search of a request for a backend: what it has tried, and which backends had no room. The scheduler keeps it."""

from msgspec import Struct

from mpreg_node.features.requests.capacity.overload_counts import Spilled
from mpreg_node.features.requests.lifecycle.attempt import Attempt
from mpreg_node.features.requests.lifecycle.frames import ReplyFrame
from mpreg_node.features.requests.routing.locator import Candidate
from mpreg_node.kernel.state import NodeState


class Spillover(Struct):
    """The search of a request for room, once a backend has had none."""

    first: tuple[str, ...]
    """The keys of the first backend without room."""
    needs_health: bool
    """True if a healthy backend was full, so that no degraded or ejected one gets the request."""
    refusal: ReplyFrame | None = None
    """The reply to the request if no backend is left."""
    resting: tuple[str, ...] = ()
    """The keys of nodes that had no other instance. A waiting request tries them again after `rest_ns`."""
    rest_ns: int = 0
    has_waited: bool = False
    insists: bool = False
    """True if it goes to a backend that has refused others, because waiting here would gain nothing."""


class Search(Struct):
    """The progress of one request. After a hold, all backends may be tried again."""

    tried: tuple[str, ...] = ()
    """Next hops and candidate keys tried since the last hold."""
    last_failed: Attempt | None = None
    """The last attempt that failed since the last hold."""
    is_transient: bool = False
    """True if a refusal since the last hold said that the route has only just disappeared."""
    holds: int = 0
    held_ns: int = 0
    """When the first hold began."""
    is_known: bool = False
    """True if a known candidate had no route."""
    spillover: Spillover | None = None
    has_spilled: bool = False
    """True if a backend has refused the request as overloaded."""
    moved: Spilled = ""
    """Where the last attempt of a `spillover` went. Empty if it returned to the first backend."""
    deferred: tuple[Candidate, ...] = ()
    """The instances of other hubs at which a proxied request has found no slot, the last one at `deferred_ns`."""
    deferred_ns: int = 0
    exhausted: tuple[str, ...] = ()
    """The keys of the hubs that have no other instances than those."""

    @property
    def is_new(self) -> bool:
        """True if nothing has happened to the request yet."""
        return not (self.tried or self.holds or self.last_failed) and self.spillover is None

    @property
    def insists(self) -> bool:
        """As in `Spillover`."""
        return self.spillover is not None and self.spillover.insists

    def destination(self, state: NodeState, reply: ReplyFrame) -> Spilled:
        """Return where a request ran that has `moved`. The hub above may have sent it back into this region."""
        assert self.spillover is not None
        for member in filter(None, map(state.member, reply.path[-2:])):
            is_holder = member.id == reply.where or (member.tier == "local" and member.id != state.id)
            if is_holder and member.region == state.settings.region:
                return "" if member.id in self.spillover.first else "moved"
        return "cross_region" if reply.spilled == "cross_region" else self.moved
