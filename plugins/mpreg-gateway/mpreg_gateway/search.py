"""The instances that a request has tried. Its search for room has the two passes of the node's `spillover.py`."""

from mpreg_gateway.refusal import RefusalError

SHEDS_MAX = 6
"""Instances without room after which a pass ends."""

SKIPPED_MAX = 64
"""Half of the backends that a `PickCall` may avoid."""


class Search:
    """`failed` has the keys of the backends that failed, and `avoid` also those without room.

    `overloaded` is set once an instance had no room. If that one was healthy, the request `needs_health`.
    """

    failed: tuple[str, ...] = ()
    avoid: tuple[str, ...] = ()
    overloaded: RefusalError | None = None
    failure: RefusalError | None = None
    needs_health = is_second_pass = False
    sheds = 0
    first_full = ""
    _full: tuple[str, ...] = ()
    _has_busy = _is_delivered = False

    def fail(self, key: str, failure: RefusalError, *, is_delivered: bool) -> None:
        """Avoid a backend in both passes."""
        self.failure, self._is_delivered = failure, self._is_delivered or is_delivered
        self.failed += (key,)
        self.skip(key)

    def skip(self, *keys: str) -> None:
        """Avoid backends in this pass. The order is fixed, so that equal searches share their tickets."""
        self.avoid = tuple(sorted({*self.avoid, *keys[: max(1, SKIPPED_MAX - len(self.avoid))]}))

    def shed(self, key: str, refusal: RefusalError, *, is_busy: bool, is_healthy: bool) -> None:
        """Note that an instance has no room. The second pass returns to one that `is_busy`."""
        self.overloaded, self.needs_health = self.overloaded or refusal, self.needs_health or is_healthy
        self.sheds, self.first_full = self.sheds + 1, self.first_full or key
        self.skip(key)
        if is_busy:
            self._has_busy = True
        else:
            self._full += (key,)

    def outcome(self) -> RefusalError:
        """Return the error of a request that no instance has answered. `overloaded` means that none has received it."""
        error = self.failure if self._is_delivered else self.overloaded or self.failure
        assert error is not None
        return error

    def begin_second_pass(self) -> bool:
        """Return False if there is none."""
        if self.is_second_pass or not self._has_busy:
            return False
        self.is_second_pass, self.sheds, self.avoid = True, 0, tuple(sorted(self.failed + self._full))
        return True
