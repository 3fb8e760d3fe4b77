"""The instances that a request has tried, within the bounds of a call for picks."""

from mpreg_client.calls.spillover import Spillover
from mpreg_gateway.refusal import RefusalError

SHEDS_MAX = 6
"""Instances without room after which a pass ends."""

SKIPPED_MAX = 64
"""Half of the backends that a `PickCall` may avoid."""


class Search:
    """`failed` has the keys of the backends that failed, and `avoid` also those without room.

    `spillover` is set once an instance had no room. `sheds` counts those of this pass.
    """

    failed: tuple[str, ...] = ()
    avoid: tuple[str, ...] = ()
    failure: RefusalError | None = None
    spillover: Spillover[RefusalError] | None = None
    sheds = 0
    _is_delivered = False

    def fail(self, key: str, failure: RefusalError, *, is_delivered: bool) -> None:
        """Avoid a backend in both passes."""
        self.failure, self._is_delivered = failure, self._is_delivered or is_delivered
        self.failed += (key,)
        self._avoid(key)

    def skip(self, *keys: str) -> None:
        """Avoid backends in this pass."""
        assert self.spillover is not None
        keys = keys[: max(1, SKIPPED_MAX - len(self.avoid))]
        self.spillover.deferred += tuple(key for key in keys if key not in self.avoid)
        self._avoid(*keys)

    def shed(self, key: str, refusal: RefusalError, *, is_busy: bool, is_healthy: bool) -> None:
        """Note that an instance has no room."""
        self.spillover = self.spillover or Spillover(refusal, (key,), is_healthy)
        self.spillover.needs_health |= is_healthy
        self.sheds += 1
        self._avoid(key)
        if is_busy:
            self.spillover.on_busy(key)

    def _avoid(self, *keys: str) -> None:
        """The order is fixed, so that equal searches share their tickets."""
        self.avoid = tuple(sorted({*self.avoid, *keys}))

    def outcome(self) -> RefusalError:
        """Return the error of a request that no instance has answered. `overloaded` means that none has received it."""
        error = self.failure if self._is_delivered or self.spillover is None else self.spillover.refusal
        assert error is not None
        return error
