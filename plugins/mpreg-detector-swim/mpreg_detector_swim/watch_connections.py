"""Idle connections to this node's successors in id order, for fast crash detection.

When a process dies, its kernel closes its connections, and the peers know within a round trip. An idle pool sends only
datagrams and would otherwise have no connections.
"""

from bisect import bisect
from collections.abc import Iterable

from mpreg_core import NS_PER_S, Effect, NodeId, Send
from mpreg_core.toolbox import Timers
from mpreg_detector_swim.messages import News

WATCHED = 2
"""Number of members that a node watches, and that watch it."""

SETTLE_NS = NS_PER_S
"""Delay after a membership change, so that a burst of changes is handled once."""

REFRESH_NS = 100 * NS_PER_S
"""Keepalive interval, so that middleboxes do not drop the idle connection."""


class WatchConnections:
    """Chooses the members to watch, and sends the empty `News` that opens or refreshes each connection."""

    def __init__(self, me: NodeId, timers: Timers[tuple[str, str | int]], out: list[Effect]) -> None:
        self._me = me
        self._timers = timers
        self._out = out
        self._watched: tuple[NodeId, ...] = ()
        self._refresh_ns = 0
        self._is_settling = False

    def on_change(self, now_ns: int) -> None:
        """Schedule a new choice after a membership change."""
        if not self._is_settling:
            self._is_settling = True
            self._timers.set(("watch", 0), now_ns + SETTLE_NS)

    def on_due(self, now_ns: int, present: Iterable[NodeId]) -> None:
        """Watch the next `WATCHED` members of `present`, which excludes this node."""
        self._is_settling = False
        ring = sorted(present)
        place = bisect(ring, self._me)
        chosen = tuple((ring[place:] + ring[:place])[:WATCHED])
        if now_ns >= self._refresh_ns:
            self._refresh_ns = now_ns + REFRESH_NS
            new = chosen
        else:
            new = tuple(peer for peer in chosen if peer not in self._watched)
        self._watched = chosen
        if new:
            self._out.append(Send(new, News(()), "stream"))
        self._timers.set(("watch", 0), self._refresh_ns)
