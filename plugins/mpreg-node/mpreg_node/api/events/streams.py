"""Fan-out of events to listeners in this process."""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from itertools import groupby
from operator import attrgetter

from mpreg_client.messages.feeds import Drops, Feed
from mpreg_core.contracts.events import Event, Occurrence

_kind_of = attrgetter("event.__class__")


class Broadcast:
    """The listeners, each with the event types that it wants. No types means all.

    `on_change` is called after a listener has come or gone.
    """

    def __init__(self) -> None:
        self._feeds: dict[Feed[Occurrence], frozenset[type[Event]]] = {}
        self._by_kind: dict[type[Event], list[Feed[Occurrence]]] = {}
        self._of_all: list[Feed[Occurrence]] = []
        self.drops = Drops()
        self.on_change: Callable[[], None] = lambda: None

    def __len__(self) -> int:
        return len(self._feeds)

    def wants(self, kind: type[Event]) -> bool:
        """Return True if events of a type have a listener."""
        return bool(self._by_kind.get(kind, self._of_all))

    def put(self, *occurrences: Occurrence) -> None:
        """Pass events to the listeners of their types, in order."""
        for kind, run in groupby(occurrences, _kind_of):
            alike = [*run]
            for feed in self._by_kind.get(kind, self._of_all):
                feed.put_all(alike)

    def _on_listeners(self) -> None:
        feeds = self._feeds.items()
        self._of_all = [feed for feed, wanted in feeds if not wanted]
        kinds = frozenset().union(*self._feeds.values())
        self._by_kind = {kind: [feed for feed, wanted in feeds if not wanted or kind in wanted] for kind in kinds}
        self.on_change()

    @asynccontextmanager
    async def listen(self, *kinds: type[Event]) -> AsyncIterator[Feed[Occurrence]]:
        """Listen while the context is open."""
        feed: Feed[Occurrence] = Feed("events", self.drops)
        self._feeds[feed] = frozenset(kinds)
        self._on_listeners()
        try:
            yield feed
        finally:
            del self._feeds[feed]
            feed.end()
            self._on_listeners()
