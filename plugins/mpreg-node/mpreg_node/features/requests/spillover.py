"""The search of a request for room, once a backend has been at its limit.

The first pass takes the nearest backend at which the wait is short, and skips those that are known to be full. If there
is none, an earlier hop with another candidate gets the refusal `busy`. Otherwise a second pass returns to the backends
that were only busy or skipped, and the request waits as long as its deadline allows.
"""

from msgspec import Struct, structs

from mpreg_node.features.requests.frames import ReplyFrame


class Spillover(Struct):
    """The backends that had no room for one request, and the `refusal` that it gets if none is left."""

    refusal: ReplyFrame
    needs_health: bool
    deferred: tuple[str, ...] = ()
    """The keys that the second pass tries again."""
    is_second_pass: bool = False

    def add(self, refusal: ReplyFrame, *keys: str) -> None:
        """Note the refusal of the backend with these keys. The caller should retry when the first one has room."""
        if refusal.shed == "busy":
            self.deferred += keys
        elif self.refusal.shed == "busy" or refusal.retry_after_ms < self.refusal.retry_after_ms:
            self.refusal = refusal

    def begin_second_pass(self, tried: tuple[str, ...]) -> tuple[str, ...]:
        """Return the keys that still count as tried."""
        deferred, self.deferred, self.is_second_pass = self.deferred, (), True
        return tuple(key for key in tried if key not in deferred)

    def outcome(self) -> ReplyFrame:
        """Return the reply to a request that has found no room."""
        return structs.replace(self.refusal, shed="busy" if self.deferred else "full")
