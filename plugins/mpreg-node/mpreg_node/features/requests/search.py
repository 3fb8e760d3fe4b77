"""The search of a request for a backend: what it has tried, how often it was held, and who had no room."""

from msgspec import Struct, structs

from mpreg_client.calls.spillover import Spillover
from mpreg_node.features.requests.attempt import Attempt
from mpreg_node.features.requests.frames import ReplyFrame
from mpreg_node.features.requests.overload_counts import Spilled
from mpreg_node.kernel.state import NodeState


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
    spillover: Spillover[ReplyFrame] | None = None
    has_spilled: bool = False
    """True if a backend has refused the request as overloaded."""
    moved: Spilled = ""
    """Where the last attempt of a `spillover` went. Empty if it returned to the first backend."""

    @property
    def is_new(self) -> bool:
        """True if nothing has happened to the request yet."""
        return not (self.tried or self.holds or self.last_failed) and self.spillover is None

    @property
    def is_second_pass(self) -> bool:
        """True if the request has found no backend with a short wait."""
        return self.spillover is not None and self.spillover.is_second_pass

    @property
    def needs_health(self) -> bool:
        """As in `Spillover`."""
        return self.spillover is not None and self.spillover.needs_health

    def on_hold(self) -> None:
        """Forget the routes that have failed."""
        self.holds, self.tried, self.last_failed, self.is_transient = self.holds + 1, (), None, False

    def on_room(self) -> None:
        """Forget the backends that had no room."""
        self.tried, self.spillover, self.has_spilled, self.moved = (), None, False, ""

    def on_full(self, refusal: ReplyFrame, *keys: str, is_healthy: bool) -> None:
        """Note the refusal of the backend with these keys. The caller should retry when the first one has room."""
        it = self.spillover = self.spillover or Spillover(refusal, keys, is_healthy)
        if refusal.shed == "busy":
            it.on_busy(*keys)
        elif it.refusal.shed == "busy" or refusal.retry_after_ms < it.refusal.retry_after_ms:
            it.refusal = refusal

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

    def no_room(self) -> ReplyFrame:
        """Return the reply to a request that has found no room."""
        assert self.spillover is not None
        return structs.replace(self.spillover.refusal, shed="busy" if self.spillover.has_busy else "full")
