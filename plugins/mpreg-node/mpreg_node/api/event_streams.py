"""Fan-out of events to listeners in this process."""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from itertools import compress

from mpreg_client.messages.feeds import Drops, Feed
from mpreg_core.contracts.events import Event, Occurrence


class Broadcast:
    """The listeners, each with the event types that it wants. No types means all.

    `on_change` is called after a listener has come or gone.
    """

    def __init__(self) -> None:
        self._feeds: dict[Feed[Occurrence], frozenset[type[Event]]] = {}
        self.drops = Drops()
        self.on_change: Callable[[], None] = lambda: None

    def __len__(self) -> int:
        return len(self._feeds)

    def wants(self, kind: type[Event]) -> bool:
        """Return True if events of a type have a listener."""
        return any(not kinds or kind in kinds for kinds in self._feeds.values())

    def put(self, *occurrences: Occurrence) -> None:
        """Pass events to the listeners of their types, in order."""
        found = [type(it.event) for it in occurrences]
        kinds = {*found}
        for feed, wanted in self._feeds.items():
            if not wanted or kinds <= wanted:
                feed.put_all(occurrences)
            elif not kinds.isdisjoint(wanted):
                feed.put_all([*compress(occurrences, map(wanted.__contains__, found))])

    @asynccontextmanager
    async def listen(self, *kinds: type[Event]) -> AsyncIterator[Feed[Occurrence]]:
        """Listen while the context is open."""
        feed: Feed[Occurrence] = Feed("events", self.drops)
        self._feeds[feed] = frozenset(kinds)
        self.on_change()
        try:
            yield feed
        finally:
            del self._feeds[feed]
            feed.end()
            self.on_change()
