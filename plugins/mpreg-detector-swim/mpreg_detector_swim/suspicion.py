"""The suspicion timer: independent confirmations shorten it (Lifeguard, arXiv 1707.00788, section IV-B)."""

from math import log, log10

from mpreg_core import NodeId, ns
from mpreg_detector_swim.options import SwimOptions

SHRINKS_TO = 1 / 3
"""The shortest suspicion, as a part of the longest."""

MATURE_AT = SHRINKS_TO / 2
"""Share of the longest timeout after which a gossiped failure is accepted.

It is below the shortest timeout, because the sender's suspicion may have started earlier.
"""


class SuspicionTimeout:
    """The suspicion timeout as a function of confirmations, for given options and pool size.

    It falls logarithmically from `longest_ns` to `SHRINKS_TO` of that at `confirmations`.
    """

    def __init__(self, options: SwimOptions, members: int) -> None:
        longest = options.suspicion_timeout
        if longest is None:
            longest = options.suspicion_mult * max(1.0, log10(max(1, members))) * options.probe_interval
        self.longest_ns = ns(longest)
        # Neither this node nor the suspect can confirm. Without other members, the timeout stays at its maximum.
        self.confirmations = max(0, min(options.suspicion_mult - 2, members - 2))

    def after(self, confirmations: int) -> int:
        """Return the timeout in ns after this many confirmations."""
        if self.confirmations == 0:
            return self.longest_ns
        share = min(1.0, log(confirmations + 1) / log(self.confirmations + 1))
        return round(self.longest_ns * (1 - (1 - SHRINKS_TO) * share))


class SuspicionTimer:
    """A running suspicion. `suspecters` holds its originator and the confirmations that still shorten it."""

    def __init__(self, now_ns: int, time: SuspicionTimeout, by: NodeId) -> None:
        self.started_ns = now_ns
        self.time = time
        self.suspecters: list[NodeId] = [by] if by else []

    def confirm(self, by: NodeId) -> bool:
        """Record that another member suspects too. True if that shortens the timer.

        A suspicion from the member table has no originator. The first member recorded may be the originator, so it does
        not count as a confirmation.
        """
        if by in self.suspecters or len(self.suspecters) > self.time.confirmations:
            return False
        self.suspecters.append(by)
        return len(self.suspecters) > 1

    def is_mature(self, now_ns: int, last_ack_ns: int) -> bool:
        """True if a gossiped failure is accepted: the member had time to refute, and has not acked since."""
        return last_ack_ns < self.started_ns and now_ns - self.started_ns >= MATURE_AT * self.time.longest_ns

    def length_ns(self) -> int:
        """Return the current timeout, counted from the start or the last ack."""
        return self.time.after(max(0, len(self.suspecters) - 1))
