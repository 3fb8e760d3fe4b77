"""Outlier detection for routers: ejects next hops after consecutive failures."""

from collections.abc import Container

from msgspec import Struct

from mpreg_core.ids import NodeId


class OutlierState(Struct):
    """Consecutive failures and ejections of a next hop. `until_ns` is the end of its ejection, or 0."""

    failures: int = 0
    ejections: int = 0
    until_ns: int = 0


class Outliers:
    """Next hops that failed several times in a row. Routers avoid them for a time, which grows if they fail again.

    After `after` failures in a row, a hop is ejected. The n-th ejection in a row lasts n times `time_ns`, at most
    `time_max_ns`. Afterwards one failure ejects the hop again, and one success clears it. Envoy's outlier detection
    does the same. A router puts an ejected hop last but never leaves it out: it may be the only route.
    """

    def __init__(self, after: int, time_ns: int, time_max_ns: int) -> None:
        self._after = after
        self._time_ns = time_ns
        self._time_max_ns = time_max_ns
        self._failed: dict[NodeId, OutlierState] = {}

    def __contains__(self, peer: object) -> bool:
        outlier = self._failed.get(peer) if isinstance(peer, str) else None
        return outlier is not None and outlier.until_ns > 0

    def ejected(self) -> tuple[NodeId, ...]:
        """Return the ejected hops, by id."""
        return tuple(sorted(peer for peer, outlier in self._failed.items() if outlier.until_ns))

    def record(self, now_ns: int, peer: NodeId, ok: bool) -> bool:
        """Record the outcome of a request sent to `peer`. Return True if that ejected or cleared the peer."""
        if ok:
            cleared = self._failed.pop(peer, None)
            return cleared is not None and cleared.until_ns > 0
        outlier = self._failed.setdefault(peer, OutlierState())
        outlier.failures += 1
        if outlier.failures < self._after or outlier.until_ns:
            return False
        outlier.ejections += 1
        outlier.until_ns = now_ns + min(outlier.ejections * self._time_ns, self._time_max_ns)
        return True

    def expire(self, now_ns: int) -> bool:
        """Readmit the hops whose ejection has ended. Return True if there were any."""
        over = [outlier for outlier in self._failed.values() if 0 < outlier.until_ns <= now_ns]
        for outlier in over:
            outlier.until_ns = 0
        return bool(over)

    def keep(self, members: Container[NodeId]) -> None:
        """Drop the state of all but these members."""
        self._failed = {peer: outlier for peer, outlier in self._failed.items() if peer in members}

    def next_deadline(self) -> int | None:
        """Return when the next ejection ends, in ns."""
        if not self._failed:  # a router is asked after each request
            return None
        return min((outlier.until_ns for outlier in self._failed.values() if outlier.until_ns), default=None)
