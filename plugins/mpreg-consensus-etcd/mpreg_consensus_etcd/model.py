"""etcd as the simulator knows it: the pool's part of one store, as a pure machine.

`tests/unit/plugins/consensus_etcd` asks the model and a real etcd the same, and compares the answers.
"""

from collections import deque
from collections.abc import Sequence

from msgspec import Struct

from mpreg_consensus_etcd.asks import (
    END,
    Answer,
    Delete,
    Entry,
    Follow,
    Load,
    Lost,
    Missing,
    News,
    Page,
    Reached,
    Touch,
    Write,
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
        self.history: deque[News] = deque(maxlen=HISTORY)
        self._followers: dict[NodeId, None] = {}

    def on_ask(self, now_ns: int, sender: NodeId, question: Struct) -> Sequence[tuple[NodeId, Answer]]:
        if isinstance(question, Follow):
            self._followers[sender] = None
            return [(sender, answer) for answer in self._since(question)]
        if isinstance(question, Load):
            return [(sender, self._page(question.cursor))]
        if isinstance(question, Touch):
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
            missing = [(sender, Missing(key, before))] if held is None else []
            return [*missing, *self._written(())]
        self.keys[key] = Entry(key, self.revision + 1, question.record)
        return self._written((self.keys[key],))

    def _revision_of(self, key: str) -> int:
        return self.keys[key].revision if key in self.keys else 0

    def _written(self, entries: tuple[Entry, ...]) -> Sequence[tuple[NodeId, Answer]]:
        self.revision += 1
        news = News(self.revision - 1, self.revision, entries)
        self.history.append(news)
        return [(node, news) for node in self._followers]

    def _since(self, question: Follow) -> Sequence[Answer]:
        missed = [news for news in self.history if news.revision > question.after]
        reached = Reached(question.round, self.revision, self.revision)
        first = missed[0].after if missed else self.revision
        if first > question.after:
            return [reached, Lost(question.after)]
        entries = tuple(entry for news in missed for entry in news.entries)
        return [*([News(first, self.revision, entries)] if missed else []), reached]

    def _page(self, cursor: str) -> Page:
        names = sorted(name for name in self.keys if name > cursor)
        entries = tuple(self.keys[name] for name in names[: self._page_keys])
        is_last = len(names) <= self._page_keys
        return Page(cursor, self.revision, entries, "" if is_last else entries[-1].key)
