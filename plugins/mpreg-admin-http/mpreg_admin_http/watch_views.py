"""What the recent prefix watches could read. A `Last-Event-ID` is only a revision, so the node remembers the rest."""

from collections import OrderedDict

from mpreg_node.api.access.key_access import PrefixView

WATCHES_MAX = 4_096
"""A watch that is forgotten resumes with a new listing, as it does at another node."""

type WatchKey = tuple[str, tuple[str, ...], str, str]
"""The caller's subject and roles, the prefix, and the scope."""


class WatchViews:
    """The view of each caller's latest watch of a prefix, and the revision that it has reached."""

    def __init__(self) -> None:
        self._views: OrderedDict[WatchKey, tuple[PrefixView, int]] = OrderedDict()

    def note(self, watch: WatchKey, view: PrefixView, revision: int) -> None:
        """Record that a watch may have sent ids up to `revision`."""
        self._views[watch] = view, revision
        self._views.move_to_end(watch)
        if len(self._views) > WATCHES_MAX:
            self._views.popitem(last=False)

    def at(self, watch: WatchKey, revision: int) -> PrefixView | None:
        """Return the view of the watch that may have sent this id."""
        view, reached = self._views.get(watch, (None, 0))
        return view if revision <= reached else None
