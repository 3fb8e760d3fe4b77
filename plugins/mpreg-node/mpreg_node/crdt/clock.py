"""Hybrid logical clock (HLC) for the timestamps of writes."""

from mpreg_core.frames.numbers import Natural

type Stamp = Natural
"""48 bits of wall-clock milliseconds, then 16 bits that count within one. 0 is before every write."""

COUNTER_BITS = 16
OFFSET_MS_MAX = 500
"""A remote stamp further ahead of the own wall clock than this does not move the own clock."""

LEAD_MS_MAX = 2 * OFFSET_MS_MAX
"""With a right wall time, the clock is never further ahead of it."""

DAY_MS = 24 * 3600 * 1000

LEAP_MS = 3600 * 1000
LEAPS_MAX = 16

type Actor = str
"""A writer: one process run of a node. A node that lost its writes must not look as if it had removed them."""


def stamp_ms(stamp: int) -> int:
    """The wall-clock milliseconds in a stamp."""
    return stamp >> COUNTER_BITS


class HybridLogicalClock:
    """Follows wall time and stays ahead of all observed stamps. Only `set_back` moves it backwards.

    Kulkarni et al. 2014, "Logical Physical Clocks", figure 5. A counter overflow carries into the milliseconds.

    `last` is the current stamp, and `highest` the highest that it ever was. `before_leaps` are the last stamps before
    jumps of more than `LEAP_MS` in earlier process runs. If wall time went wrong there, they are the last correct ones.
    """

    def __init__(self) -> None:
        self.last = 0
        self.before_leaps: list[int] = []
        self._highest = 0

    @property
    def highest(self) -> int:
        return max(self._highest, self.last)

    def resume(self, saved: int) -> None:
        """Go on from a stamp that an earlier process saved."""
        if stamp_ms(saved - self.last) > LEAP_MS:
            self.before_leaps = [*self.before_leaps[1 - LEAPS_MAX :], self.last]
        self.last = max(self.last, saved)

    def set_back(self, wall_ms: int) -> None:
        """Drop a lead over wall time that only a wrong wall clock explains."""
        if stamp_ms(self.last) > wall_ms + LEAD_MS_MAX:
            self._highest, self.last = self.highest, wall_ms << COUNTER_BITS

    def forget_highest(self) -> None:
        """Reset `highest`, once no key has a stamp from before `set_back` that other replicas refuse."""
        self._highest = 0

    def now(self, wall_ms: int, after: int = 0) -> int:
        """Return a new stamp above all earlier ones and above `after`. `after` does not advance the clock."""
        self.last = max(self.last + 1, wall_ms << COUNTER_BITS)
        return max(self.last, after + 1)

    def observe(self, remote: int, wall_ms: int) -> None:
        """Advance to a remote stamp, unless it is over `OFFSET_MS_MAX` ahead. So clock skew does not spread."""
        if stamp_ms(remote) <= wall_ms + OFFSET_MS_MAX:
            self.last = max(self.last, remote)
