"""The search of a call for room, once a backend has been at its limit. Hubs and the gateway share it.

The first pass takes the nearest backend at which the wait is short, and skips those that are known to be full. If there
is none, an earlier hop with another candidate gets the refusal `busy`. Otherwise a second pass returns to the backends
that were only busy or skipped, and the call waits as long as its deadline allows.
"""

from typing import Generic, TypeVar

from msgspec import Struct

RefusalT = TypeVar("RefusalT")


class Spillover(Struct, Generic[RefusalT]):
    """The backends that had no room for one call, and the `refusal` that it gets if none is left."""

    refusal: RefusalT
    first: tuple[str, ...]
    """The keys of the first backend without room."""
    needs_health: bool
    """True if a healthy backend was full, so that no degraded or ejected one gets the call."""
    deferred: tuple[str, ...] = ()
    """The keys that the second pass tries again."""
    has_busy: bool = False
    """True if a backend of this pass would take the call after a long wait."""
    is_second_pass: bool = False

    @property
    def has_second_pass(self) -> bool:
        """True if another pass follows this one."""
        return self.has_busy and not self.is_second_pass

    def on_busy(self, *keys: str) -> None:
        """Note that the wait for the backend with these keys is long."""
        self.deferred, self.has_busy = self.deferred + keys, True

    def begin_second_pass(self, tried: tuple[str, ...]) -> tuple[str, ...]:
        """Return the keys that still count as tried."""
        deferred, self.deferred, self.has_busy, self.is_second_pass = self.deferred, (), False, True
        return tuple(key for key in tried if key not in deferred)
