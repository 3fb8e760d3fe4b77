"""The hybrid logical clock that stamps writes."""

from typing import TypeAlias

from mpreg_core.frames.numbers import Natural

Stamp: TypeAlias = Natural
"""48 bits of wall-clock milliseconds, then 16 bits that count within one. 0 is before every write."""

COUNTER_BITS = 16
OFFSET_MS_MAX = 500
"""A remote stamp further ahead of the own wall clock than this does not move the own clock."""

LEAD_MS_MAX = 2 * OFFSET_MS_MAX
"""With a right wall time, the clock is never further ahead of it."""

LEAP_MS = 3600 * 1000
LEAPS_MAX = 16

Actor: TypeAlias = str
"""Who wrote: a node in one of its lives. A node that forgot its writes must not pass for one that removed them."""


def stamp_ms(stamp: int) -> int:
    """The wall-clock milliseconds in a stamp."""
    return stamp >> COUNTER_BITS


class HybridClock:
    """A clock that follows wall time and stays ahead of all it saw. Only `set_back` makes it go back.

    Kulkarni et al. 2014, "Logical Physical Clocks", figure 5. A counter that runs over carries into the milliseconds.

    `highest` is the highest stamp that it ever showed. `before_leaps` are its last stamps before it went on by more
    than `LEAP_MS` at once, in earlier processes: if wall time went wrong there, these are the last right ones.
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
        """Wall time may have been corrected: give up a lead that only a wrong one explains."""
        if stamp_ms(self.last) > wall_ms + LEAD_MS_MAX:
            self._highest, self.last = self.highest, wall_ms << COUNTER_BITS

    def forget_highest(self) -> None:
        """No key has a stamp from before `set_back` that others refuse."""
        self._highest = 0

    def now(self, wall_ms: int, after: int = 0) -> int:
        """A new stamp: above the earlier ones and above `after`, which by itself does not move the clock."""
        self.last = max(self.last + 1, wall_ms << COUNTER_BITS)
        return max(self.last, after + 1)

    def observe(self, remote: int, wall_ms: int) -> None:
        """Follow a remote stamp, unless it is over `OFFSET_MS_MAX` ahead: one bad clock stays one."""
        if stamp_ms(remote) <= wall_ms + OFFSET_MS_MAX:
            self.last = max(self.last, remote)
