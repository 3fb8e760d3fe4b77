"""Does what the engine asks, at a real etcd.

All writes that wait go into one transaction. In it, each write has a condition of its own, so one that comes too late
does not stop the others. Each transaction also writes the key `last`: it says when the pool was written last.
"""

from collections.abc import Sequence
from contextlib import aclosing
from itertools import islice
from random import random

import anyio
import msgspec
from anyio.abc import TaskGroup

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
    Question,
    Reached,
    Record,
    Trouble,
    Write,
)
from mpreg_consensus_etcd.gateway import Done, EtcdError, Event, Found, Gateway, Key
from mpreg_consensus_etcd.options import EtcdOptions
from mpreg_core import CompanionContext
from mpreg_core.toolbox import COMPACTION_KEY

WRITERS = 2
"""So many transactions at once: while etcd's disk writes one, the next is on its way."""

BATCH_MAX = 100
BATCH_BYTES_MAX = 1 << 20
"""etcd takes 128 operations and 1.5 MiB in one request, unless it is set up otherwise."""

ALONE = 5
"""After so many writes of this node in a row, it stops to watch: the answers to its own writes tell everything. This
saves a third of the time for a write."""

PAUSE_S = 0.25
"""If this node writes nothing for so long, it watches again."""

PAGE_KEYS = 200
NEWS_MAX = 1_000
DELAY_S, DELAY_S_MAX = 0.1, 5.0
"""After an error, the next try is so late at first, and at last."""


class Companion:
    """`told`: the engine has all news up to this revision. None while nobody watches.

    A question waits until a task has time for it. A later question about the same replaces it.
    """

    def __init__(self, context: CompanionContext, etcd: Gateway, prefix: str, page_keys: int = PAGE_KEYS) -> None:
        self._context = context
        self._etcd = etcd
        self._page_keys = page_keys
        place = f"@{context.number}" if context.number else ""
        pool = f"{prefix}/{context.federation}/{context.pool}{place}/"
        self._all = pool.encode(), (pool[:-1] + "0").encode()  # "0" comes after "/"
        self._last = f"{pool}last".encode()
        self._keys = f"{pool}keys/"
        self._writes: dict[str, Write | Delete | None] = {}
        self._looks: dict[type, Follow | Load] = {}
        self._writers = 0
        self._delays_s: dict[bool, float] = {}
        self._is_looking = False
        self._told: int | None = None
        self._watch = anyio.CancelScope()
        self._watched_at = 0
        self._wrote = self._alone = 0  # the revision of this node's last write, and how many were in a row

    async def run(self) -> None:
        """Until cancelled."""
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._follow)
            async for question in self._context.questions:
                self._take(tasks, question)  # type: ignore[arg-type]

    def _take(self, tasks: TaskGroup, question: Question) -> None:
        if isinstance(question, Follow | Load):
            self._looks[type(question)] = question
            if not self._is_looking:
                self._is_looking = True
                tasks.start_soon(self._look)
            return
        if isinstance(question, Write):
            self._writes[question.record.proposal.key] = question
        elif isinstance(question, Delete):
            self._writes.setdefault(question.key, question)
        else:
            self._writes.setdefault("", None)
        if self._writers < WRITERS:
            self._writers += 1
            tasks.start_soon(self._write)

    def _answer(self, answer: Answer) -> None:
        self._context.answer(answer)

    async def _back_off(self, error: EtcdError, *, writing: bool = False) -> None:
        """Tell the engine, which asks again. Wait: after each error for longer, until something works."""
        self._answer(Trouble(str(error), writing))
        delay_s = self._delays_s.get(writing, DELAY_S)
        self._delays_s[writing] = min(2 * delay_s, DELAY_S_MAX)
        await anyio.sleep(delay_s * (0.5 + random()))  # many nodes were refused together

    # writing

    async def _write(self) -> None:
        while self._writes:
            writes = self._batch()
            try:
                await self._commit(writes)
                self._delays_s.pop(True, None)
            except EtcdError as error:
                await self._back_off(error, writing=True)
        self._writers -= 1

    def _batch(self) -> Sequence[Write | Delete]:
        size, names = 0, list[str]()
        for name, write in islice(self._writes.items(), BATCH_MAX):
            size += len(write.record.proposal.value) if isinstance(write, Write) else 0
            if names and size > BATCH_BYTES_MAX:
                break
            names.append(name)
        taken = [self._writes.pop(name) for name in names]
        return [write for write in taken if write is not None]

    async def _commit(self, writes: Sequence[Write | Delete]) -> None:
        last = {"request_put": {"key": self._last, "prev_kv": True}}
        if len(writes) == 1:
            done = await self._etcd.call("/v3/kv/txn", self._condition(writes[0], last), Done)
            outcomes = [done]
        else:
            parts = [{"request_txn": self._condition(write)} for write in writes]
            done = await self._etcd.call("/v3/kv/txn", {"success": [last, *parts]}, Done)
            outcomes = [part.response_txn or done for part in done.responses[1:]]
        entries, revision = list[Entry](), done.header.revision
        for write, outcome in zip(writes, outcomes, strict=True):
            if isinstance(write, Delete):
                entries += [Entry(write.key, revision, None)] if outcome.succeeded else []
                continue
            found, name = outcome.responses[-1].response_range, write.record.proposal.key
            if outcome.succeeded:
                entries.append(Entry(name, revision, write.record))
            elif found is not None and not found.kvs:
                self._answer(Missing(name, write.before))
        last_before = done.responses[0].response_put
        assert last_before is not None
        before = last_before.prev_kv.mod_revision
        if self._told is not None and before <= self._told < revision:
            self._news(revision, entries)  # nobody else wrote since the last news: no need to wait for the watch
        is_all_told = (self._told or 0) >= revision
        self._count(self._alone + 1 if before == self._wrote and is_all_told else 0)
        self._wrote = revision

    def _count(self, alone: int) -> None:
        """So many writes in a row were this node's. Begin or end a pause of the watch."""
        changes = (alone >= ALONE) != (self._alone >= ALONE)
        self._alone = alone
        if changes:
            self._watch.cancel()

    def _condition(self, write: Write | Delete, *first: object) -> object:
        """A transaction that writes if the key is unchanged, and else looks at it."""
        key = (self._keys + (write.key if isinstance(write, Delete) else write.record.proposal.key)).encode()
        not_over = {"key": (self._keys + END).encode(), "target": "CREATE", "result": "EQUAL", "create_revision": 0}
        conditions = [_unchanged(key, write.before), not_over]
        change: object = {"request_delete_range": {"key": key}}
        if isinstance(write, Write):
            change = {"request_put": {"key": key, "value": msgspec.msgpack.encode(write.record)}}
            if write.compacted is not None:
                conditions.append(_unchanged((self._keys + COMPACTION_KEY).encode(), write.compacted))
        return {
            "compare": conditions,
            "success": [*first, change],
            "failure": [*first, {"request_range": {"key": key, "keys_only": True}}],
        }

    # reading

    async def _look(self) -> None:
        while self._looks:
            _, question = self._looks.popitem()
            try:
                await (self._load(question) if isinstance(question, Load) else self._reach(question))
                self._delays_s.pop(False, None)
            except EtcdError as error:
                await self._back_off(error)
        self._is_looking = False

    async def _load(self, question: Load) -> None:
        begin = (self._keys + question.cursor).encode() + (b"\0" if question.cursor else b"")
        end = (self._keys[:-1] + "0").encode()
        body = {"key": begin, "range_end": end, "limit": self._page_keys}
        found = await self._etcd.call("/v3/kv/range", body, Found)
        entries = tuple(map(self._entry, found.kvs))
        self._answer(Page(question.cursor, found.header.revision, entries, entries[-1].key if found.more else ""))

    async def _reach(self, question: Follow) -> None:
        """Say how far etcd is, and see to it that somebody watches, at an endpoint that answers."""
        found = await self._etcd.call("/v3/kv/range", {"key": self._last}, Found)
        revision = _revision(found)
        if self._told is None or question.again:
            self._told = question.after
            self._watch.cancel()
        elif self._watched_at != self._etcd.at:
            self._watch.cancel()
        elif self._told < revision:
            self._count(0)
        else:  # nothing was written since
            self._told = max(self._told, found.header.revision)
        self._answer(Reached(question.round, revision, found.header.revision))

    async def _follow(self) -> None:
        while True:
            with anyio.CancelScope() as self._watch:
                while self._told is None:
                    await anyio.sleep_forever()  # until `_reach` has us begin
                while (alone := self._alone) >= ALONE:
                    await anyio.sleep(PAUSE_S)
                    if self._alone == alone:
                        self._alone = 0
                self._watched_at = self._etcd.at
                try:
                    async with aclosing(self._etcd.watch(*self._all, self._told + 1)) as watch:
                        async for seen in watch:
                            if seen.compact_revision and self._told is not None:
                                self._answer(Lost(self._told))
                                self._told = None
                                self._watch.cancel()
                            self._tell(seen.events)
                except EtcdError as error:
                    await self._back_off(error)

    def _tell(self, events: Sequence[Event]) -> None:
        """Tell what a watch has seen, and was not told yet. What was written in one transaction stays together."""
        events = [event for event in events if event.kv.mod_revision > (self._told or 0)]
        entries: list[Entry] = []
        for index, event in enumerate(events):
            revision = event.kv.mod_revision
            if event.kv.key != self._last:
                entries.append(self._entry(event.kv))
            is_last = index + 1 == len(events)
            if is_last or (len(entries) >= NEWS_MAX and events[index + 1].kv.mod_revision != revision):
                self._news(revision, entries)
                entries = []

    def _news(self, revision: int, entries: Sequence[Entry]) -> None:
        after, self._told = self._told or 0, revision
        self._answer(News(after, revision, tuple(entries)))

    def _entry(self, found: Key) -> Entry:
        name = found.key.decode(errors="replace").removeprefix(self._keys)
        try:
            record = msgspec.msgpack.decode(found.value, type=Record) if found.value else None
        except msgspec.MsgspecError:  # somebody else wrote it
            record = None
        return Entry(name, found.mod_revision, record)


def _unchanged(key: bytes, revision: int) -> dict[str, object]:
    return {"key": key, "target": "MOD", "result": "EQUAL", "mod_revision": revision}


def _revision(found: Found) -> int:
    """When a key was written last; 0 if it is not there."""
    return found.kvs[0].mod_revision if found.kvs else 0


async def speak(context: CompanionContext, options: EtcdOptions) -> None:
    """Do what the engine of one pool asks, until cancelled."""
    async with Gateway(options) as etcd:
        await Companion(context, etcd, options.prefix).run()
