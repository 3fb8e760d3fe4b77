"""Events for all who listen in this process."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from mpreg_client.feeds import Drops, Feed
from mpreg_core.contracts.events import Event, Occurrence


class Broadcast:
    """All who listen, each to some kinds of events, or to all."""

    def __init__(self) -> None:
        self._feeds: dict[Feed[Occurrence], tuple[type[Event], ...]] = {}
        self.drops = Drops()

    def __len__(self) -> int:
        return len(self._feeds)

    def put(self, occurrence: Occurrence) -> None:
        """To everyone who listens to this kind."""
        for feed, kinds in self._feeds.items():
            if not kinds or type(occurrence.event) in kinds:
                feed.put(occurrence)

    @asynccontextmanager
    async def listen(self, *kinds: type[Event]) -> AsyncIterator[Feed[Occurrence]]:
        """Listen while the context is open."""
        feed: Feed[Occurrence] = Feed("events", self.drops)
        self._feeds[feed] = kinds
        try:
            yield feed
        finally:
            del self._feeds[feed]
            feed.end()
