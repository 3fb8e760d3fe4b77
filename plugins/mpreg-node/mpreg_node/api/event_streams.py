"""Fan-out of events to listeners in this process."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from mpreg_client.feeds import Drops, Feed
from mpreg_core.contracts.events import Event, Occurrence


class Broadcast:
    """The listeners, each with the event types that it wants. No types means all."""

    def __init__(self) -> None:
        self._feeds: dict[Feed[Occurrence], tuple[type[Event], ...]] = {}
        self._by_kind: dict[type[Event], list[Feed[Occurrence]]] = {}
        self.drops = Drops()

    def __len__(self) -> int:
        return len(self._feeds)

    def put(self, *occurrences: Occurrence) -> None:
        """Pass events of one type to each listener of that type."""
        kind = type(occurrences[0].event)
        feeds = self._by_kind.get(kind)
        if feeds is None:
            feeds = self._by_kind[kind] = [feed for feed, kinds in self._feeds.items() if not kinds or kind in kinds]
        for feed in feeds:
            feed.put_all(occurrences)

    @asynccontextmanager
    async def listen(self, *kinds: type[Event]) -> AsyncIterator[Feed[Occurrence]]:
        """Listen while the context is open."""
        feed: Feed[Occurrence] = Feed("events", self.drops)
        self._feeds[feed] = kinds
        self._by_kind.clear()
        try:
            yield feed
        finally:
            del self._feeds[feed]
            self._by_kind.clear()
            feed.end()
