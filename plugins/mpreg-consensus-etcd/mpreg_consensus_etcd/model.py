"""A model of etcd for the simulator: one pool's part of the store, as a pure machine.

`tests/unit/plugins/consensus_etcd` sends the same requests to the model and a real etcd, and compares the responses.
"""

from collections import deque
from collections.abc import Sequence

from msgspec import Struct

from mpreg_consensus_etcd.messages import (
    END,
    Changes,
    Delete,
    Entry,
    HistoryCompacted,
    HistoryLost,
    KeyMissing,
    Load,
    Page,
    Progress,
    Response,
    Watch,
    Write,
    WriteProbe,
)
from mpreg_core import NodeId
from mpreg_core.toolbox import COMPACTION_KEY

PAGE_KEYS = 200
HISTORY = 1_000


class Model:
    """`history` has the last writes. Earlier ones are compacted."""

    def __init__(self, page_keys: int = PAGE_KEYS) -> None:
        self._page_keys = page_keys
        self.revision = 1
        self.keys: dict[str, Entry] = {}
        self.history: deque[Changes] = deque(maxlen=HISTORY)
        self._followers: dict[NodeId, None] = {}
        self._unaware: dict[NodeId, None] = {}  # of a restore

    def on_ask(self, now_ns: int, sender: NodeId, question: Struct) -> Sequence[tuple[NodeId, Response]]:
        if sender in self._unaware:
            del self._unaware[sender]
            return [(sender, HistoryLost())]
        if isinstance(question, Watch):
            self._followers[sender] = None
            return [(sender, answer) for answer in self._since(question)]
        if isinstance(question, Load):
            return [(sender, self._page(question.cursor))]
        if isinstance(question, WriteProbe):
            return self._written(())
        if isinstance(question, Delete):
            if END in self.keys or question.before != self._revision_of(question.key):
                return self._written(())
            del self.keys[question.key]
            return self._written((Entry(question.key, self.revision + 1, None),))
        assert isinstance(question, Write)
        key, before = question.record.proposal.key, question.before
        held = self.keys.get(key)
        is_late = question.compacted not in (None, self._revision_of(COMPACTION_KEY))
        if END in self.keys or is_late or before != self._revision_of(key):
            missing = [(sender, KeyMissing(key, before))] if held is None else []
            return [*missing, *self._written(())]
        self.keys[key] = Entry(key, self.revision + 1, question.record)
        return self._written((self.keys[key],))

    def save(self) -> tuple[int, dict[str, Entry]]:
        """Return a snapshot."""
        return self.revision, dict(self.keys)

    def restore(self, snapshot: tuple[int, dict[str, Entry]]) -> None:
        """Go back to a snapshot. Each member learns of it with its next request, as from its companion."""
        self.revision, self.keys = snapshot[0], dict(snapshot[1])
        self.history.clear()
        self._unaware |= self._followers
        self._followers = {}

    def _revision_of(self, key: str) -> int:
        return self.keys[key].revision if key in self.keys else 0

    def _written(self, entries: tuple[Entry, ...]) -> Sequence[tuple[NodeId, Response]]:
        self.revision += 1
        news = Changes(self.revision - 1, self.revision, entries)
        self.history.append(news)
        return [(node, news) for node in self._followers]

    def _since(self, question: Watch) -> Sequence[Response]:
        missed = [news for news in self.history if news.revision > question.after]
        reached = Progress(question.round, self.revision, self.revision)
        first = missed[0].after if missed else self.revision
        if first > question.after:
            return [reached, HistoryCompacted(question.after)]
        entries = tuple(entry for news in missed for entry in news.entries)
        return [*([Changes(first, self.revision, entries)] if missed else []), reached]

    def _page(self, cursor: str) -> Page:
        names = sorted(name for name in self.keys if name > cursor)
        entries = tuple(self.keys[name] for name in names[: self._page_keys])
        is_last = len(names) <= self._page_keys
        return Page(cursor, self.revision, entries, "" if is_last else entries[-1].key)
