"""Capped exponential backoff."""

from msgspec import Struct

_DOUBLINGS_MAX = 64
"""Takes a nanosecond beyond any limit. Without it, a long outage would overflow a float."""


class Backoff[Delay: (int, float)](Struct, frozen=True):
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
