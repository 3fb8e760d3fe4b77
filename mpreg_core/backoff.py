"""Capped exponential backoff."""

from typing import Generic, TypeVar

from msgspec import Struct

Delay = TypeVar("Delay", int, float)
"""As a type parameter, it would keep the fields of `Backoff` from being pickled."""

_DOUBLINGS_MAX = 64
"""Takes a nanosecond beyond any limit. Without it, a long outage would overflow a float."""


class Backoff(Struct, Generic[Delay], frozen=True):  # noqa: UP046
    """Capped exponential backoff: delays that double from `first` up to `limit`, in any one unit.

    It has no state and no jitter. The caller keeps its count of attempts or its last delay, and draws jitter from its
    own generator. Integers stay integers.
    """

    first: Delay
    limit: Delay

    def delay(self, attempt: int) -> Delay:
        """Return the delay of an attempt, counted from 0. A negative one counts as 0."""
        return min(self.first * (1 << min(max(attempt, 0), _DOUBLINGS_MAX)), self.limit)

    def after(self, previous: Delay) -> Delay:
        """Return the delay that follows `previous`. The first one follows 0."""
        return min(max(2 * previous, self.first), self.limit)
