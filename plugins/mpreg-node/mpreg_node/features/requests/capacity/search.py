"""The search of a request for a backend: what it has tried, how often it was held, and who had no room."""

from msgspec import Struct

from mpreg_core.units import NS_PER_MS
from mpreg_node.features.requests.capacity.overload_counts import Spilled
from mpreg_node.features.requests.lifecycle.attempt import Attempt
from mpreg_node.features.requests.lifecycle.frames import ReplyFrame
from mpreg_node.kernel.state import NodeState

REST_NS = 100 * NS_PER_MS
"""For this long after a refusal, a request tests no known capacity. Else it would miss the slots of its own node."""


class Spillover(Struct):
    """The search of a request for room, once a backend has had none."""

    first: tuple[str, ...]
    """The keys of the first backend without room."""
    needs_health: bool
    """True if a healthy backend was full, so that no degraded or ejected one gets the request."""
    refusal: ReplyFrame | None = None
    """What the request gets if no backend is left."""
    deferred: tuple[str, ...] = ()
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
    is_known: bool = False
    """True if a known candidate had no route."""
    spillover: Spillover | None = None
    has_spilled: bool = False
    """True if a backend has refused the request as overloaded."""
    moved: Spilled = ""
    """Where the last attempt of a `spillover` went. Empty if it returned to the first backend."""

    @property
    def is_new(self) -> bool:
        """True if nothing has happened to the request yet."""
        return not (self.tried or self.holds or self.last_failed) and self.spillover is None

    @property
    def insists(self) -> bool:
        """As in `Spillover`."""
        return self.spillover is not None and self.spillover.insists

    @property
    def needs_health(self) -> bool:
        """As in `Spillover`."""
        return self.spillover is not None and self.spillover.needs_health

    def on_hold(self) -> None:
        """Forget the routes that have failed."""
        self.holds, self.tried, self.last_failed, self.is_transient = self.holds + 1, (), None, False

    def on_full(self, *keys: str, is_healthy: bool) -> Spillover:
        """Note that the backend with these keys has no room."""
        self.spillover = self.spillover or Spillover(keys, is_healthy)
        return self.spillover

    def on_refusal(self, now_ns: int, refusal: ReplyFrame, *keys: str, is_healthy: bool, may_return: bool) -> None:
        """Note the refusal of the backend with these keys. The caller should retry when the first one has room.

        If the request `may_return` to a `busy` backend, that one does not count as tried.
        """
        it = self.on_full(*keys, is_healthy=is_healthy)
        it.rest_ns = now_ns + REST_NS
        if not refusal.shed:
            it.deferred += keys
            return
        if refusal.shed == "busy" and may_return:
            self.untry(keys)
        if it.refusal is None or it.refusal.shed == "busy" or refusal.retry_after_ms < it.refusal.retry_after_ms:
            it.refusal = refusal

    def untry(self, keys: tuple[str, ...]) -> None:
        self.tried = tuple(key for key in self.tried if key not in keys)

    def on_spilled(self, key: str, *, is_abroad: bool) -> None:
        """Note the backend of a new attempt, after another one had no room."""
        assert self.spillover is not None
        self.moved = "" if key in self.spillover.first else "cross_region" if is_abroad else "moved"

    def destination(self, state: NodeState, reply: ReplyFrame) -> Spilled:
        """Return where a request ran that has `moved`. The hub above may have sent it back into this region."""
        assert self.spillover is not None
        for member in filter(None, map(state.member, reply.path[-2:])):
            is_holder = member.id == reply.where or (member.tier == "local" and member.id != state.id)
            if is_holder and member.region == state.settings.region:
                return "" if member.id in self.spillover.first else "moved"
        return "cross_region" if reply.spilled == "cross_region" else self.moved
