"""The search of a request for room, once a backend has been at its limit.

The first pass takes the nearest backend at which the wait is short, and skips those that are known to be full. If there
is none, an earlier hop with another candidate gets the refusal `busy`. Otherwise a second pass returns to the backends
that were only busy or skipped, and the request waits as long as its deadline allows.
"""

from msgspec import Struct, structs

from mpreg_node.features.requests.frames import ReplyFrame
from mpreg_node.features.requests.overload_counts import Spilled
from mpreg_node.kernel.state import NodeState


class Spillover(Struct):
    """The backends that had no room for one request, and the `refusal` that it gets if none is left."""

    refusal: ReplyFrame
    needs_health: bool
    deferred: tuple[str, ...] = ()
    """The keys that the second pass tries again."""
    is_second_pass: bool = False
    first: tuple[str, ...] = ()
    """The keys of the first backend without room."""
    spilled: Spilled = ""
    """Where the last attempt went. Empty if it returned to the first backend."""

    def add(self, refusal: ReplyFrame, *keys: str) -> None:
        """Note the refusal of the backend with these keys. The caller should retry when the first one has room."""
        self.first = self.first or keys
        if refusal.shed == "busy":
            self.deferred += keys
        elif self.refusal.shed == "busy" or refusal.retry_after_ms < self.refusal.retry_after_ms:
            self.refusal = refusal

    def on_attempt(self, key: str, *, is_abroad: bool) -> None:
        """Note the backend of a new attempt."""
        self.spilled = "" if key in self.first else "cross_region" if is_abroad else "moved"

    def destination(self, state: NodeState, reply: ReplyFrame) -> Spilled:
        """Return where the request ran. The hub above may have sent it back into this region."""
        for member in filter(None, map(state.member, reply.path[-2:])):
            is_holder = member.id == reply.where or (member.tier == "local" and member.id != state.id)
            if is_holder and member.region == state.settings.region:
                return "" if member.id in self.first else "moved"
        return "cross_region" if reply.spilled == "cross_region" else self.spilled

    def begin_second_pass(self, tried: tuple[str, ...]) -> tuple[str, ...]:
        """Return the keys that still count as tried."""
        deferred, self.deferred, self.is_second_pass = self.deferred, (), True
        return tuple(key for key in tried if key not in deferred)

    def outcome(self) -> ReplyFrame:
        """Return the reply to a request that has found no room."""
        return structs.replace(self.refusal, shed="busy" if self.deferred else "full")
