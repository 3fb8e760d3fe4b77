"""Runs the engine's requests against a real etcd.

Pending writes are batched into one transaction. Each has its own condition, so one that fails does not stop the others.
Every transaction also writes the key `last`, whose revision says when the pool was last written.
"""

import logging
import os
from collections.abc import Sequence
from contextlib import aclosing
from itertools import islice
from random import random

import anyio
import msgspec
from anyio.abc import TaskGroup

from mpreg_consensus_etcd.gateway import EtcdError, Event, Gateway, KeyValue, RangeResponse, TxnResponse
from mpreg_consensus_etcd.history import History, HistoryLostError
from mpreg_consensus_etcd.messages import (
    END,
    Changes,
    Delete,
    Entry,
    Failure,
    HistoryCompacted,
    HistoryLost,
    KeyMissing,
    Load,
    Page,
    Progress,
    Record,
    Request,
    Response,
    Watch,
    Write,
)
from mpreg_consensus_etcd.options import EtcdOptions
from mpreg_core import DATAGRAM_BYTES_MAX, DECODE_ERRORS, Backoff, CompanionContext
from mpreg_core.toolbox import COMPACTION_KEY

logger = logging.getLogger(__name__)

WRITERS = 2
"""Concurrent transactions: while etcd syncs one, the next is in transit."""

BATCH_MAX = 100
BATCH_BYTES_MAX = 1 << 20
"""etcd takes 128 operations and 1.5 MiB in one request, unless it is set up otherwise."""

SOLE_WRITER_AFTER = 5
"""After this many consecutive writes by this node, the watch pauses: the responses carry every change.

This saves a third of the time of a write.
"""

PAUSE_S = 0.25
"""If this node writes nothing for so long, it watches again."""

STALL_S = 0.9
"""If the pool has a write that the watch has not delivered after this time, the watch is opened again.

A NAT or load balancer may drop an idle connection without a reset. etcd's progress notifications are too rare to show
that in time, and the gateway cannot request one. If the new watch is silent too, its endpoint has failed. But if
etcd has confirmed it, the backlog may be too large: etcd encodes up to 1,000 revisions as one message before it sends a
byte. So the keys are loaded instead.
"""

PAGE_KEYS = 200
CHANGES_MAX = 1_000
RETRY_S = Backoff(0.1, 5.0)
"""Delay after an error."""


class Companion:
    """Executes the requests of one engine. A queued request is replaced by a later one for the same key or kind.

    The engine repeats its requests on a timer. A page or a large write that is still on its way is not sent again.

    `_delivered` is the revision up to which the engine has all changes; None while there is no watch.
    """

    def __init__(self, context: CompanionContext, etcd: Gateway, prefix: str, page_keys: int = PAGE_KEYS) -> None:
        self._context = context
        self._etcd = etcd
        self._page_keys = page_keys
        place = f"@{context.number}" if context.number else ""
        pool = f"{prefix}/{context.federation}/{context.pool}{place}/"
        self._all = pool.encode(), (pool[:-1] + "0").encode()  # "0" comes after "/"
        self._last = f"{pool}last".encode()
        self._history = History(etcd, self._last)
        self._keys = f"{pool}keys/"
        self._writes: dict[str, Write | Delete | None] = {}
        self._queries: dict[type, Watch | Load] = {}
        self._writers = 0
        self._in_flight: list[Sequence[Write | Delete]] = []
        self._delays_s: dict[bool, float] = {}
        self._is_querying = False
        self._delivered: int | None = None
        self._watch = anyio.CancelScope()
        self._watched_at = 0
        self._watch_error = ""
        self._behind: tuple[tuple[int, int], float] | None = None  # the progress of a late watch, and since when
        self._stalls = 0  # in a row
        self._wrote = self._own_writes = 0  # the revision of this node's last write, and how many were in a row

    async def run(self) -> None:
        """Until cancelled."""
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._run_watch)
            async for request in self._context.questions:
                self._dispatch(tasks, request)  # type: ignore[arg-type]

    def _dispatch(self, tasks: TaskGroup, request: Request) -> None:
        if isinstance(request, Watch | Load):
            self._queries[type(request)] = request
            if not self._is_querying:
                self._is_querying = True
                tasks.start_soon(self._query)
            return
        if isinstance(request, Write):
            is_large = len(request.record.proposal.value) > DATAGRAM_BYTES_MAX
            if is_large and any(request in writes for writes in self._in_flight):
                return
            self._writes[request.record.proposal.key] = request
        elif isinstance(request, Delete):
            self._writes.setdefault(request.key, request)
        else:
            self._writes.setdefault("", None)
        if self._writers < WRITERS:
            self._writers += 1
            tasks.start_soon(self._write)

    def _answer(self, answer: Response) -> None:
        self._context.answer(answer)

    async def _back_off(self, error: EtcdError, *, writing: bool = False) -> None:
        """Report the failure to the engine, which retries, then sleep with exponential backoff."""
        if isinstance(error, HistoryLostError):
            self._on_history_lost(error)
            return
        self._answer(Failure(str(error), writing))
        delay_s = self._delays_s.get(writing, RETRY_S.first)
        self._delays_s[writing] = RETRY_S.after(delay_s)
        await anyio.sleep(delay_s * (0.5 + random()))  # many nodes were refused together

    def _on_history_lost(self, error: HistoryLostError) -> None:
        if error.is_certain:
            text = "etcd has lost writes of pool %s: %s; the pool's keys are rolled back to etcd's"
            logger.warning(text, self._context.pool, error, extra={"event": "EtcdRestored"})
        self._delivered, self._behind, self._own_writes = None, None, 0
        self._watch_error, self._stalls = "", 0
        self._writes.clear()
        self._watch.cancel()
        self._answer(HistoryLost())

    # writing

    async def _write(self) -> None:
        while self._writes:
            writes = self._batch()
            self._in_flight.append(writes)
            try:
                await self._commit(writes)
                self._delays_s.pop(True, None)
            except EtcdError as error:
                self._in_flight.remove(writes)
                await self._back_off(error, writing=True)
            else:
                self._in_flight.remove(writes)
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
        nonce = os.urandom(8)
        last = {"request_put": {"key": self._last, "value": nonce, "prev_kv": True}}
        if len(writes) == 1:
            done = await self._etcd.call("/v3/kv/txn", self._condition(writes[0], last), TxnResponse)
            outcomes = [done]
        else:
            parts = [{"request_txn": self._condition(write)} for write in writes]
            done = await self._etcd.call("/v3/kv/txn", {"success": [last, *parts]}, TxnResponse)
            outcomes = [part.response_txn or done for part in done.responses[1:]]
        await self._history.verify()
        entries, revision = list[Entry](), done.header.revision
        self._history.record(revision, KeyValue(self._last, revision, nonce))
        for write, outcome in zip(writes, outcomes, strict=True):
            if isinstance(write, Delete):
                entries += [Entry(write.key, revision, None)] if outcome.succeeded else []
                continue
            found, name = outcome.responses[-1].response_range, write.record.proposal.key
            if outcome.succeeded:
                entries.append(Entry(name, revision, write.record))
            elif found is not None and not found.kvs:
                self._answer(KeyMissing(name, write.before))
        last_before = done.responses[0].response_put
        assert last_before is not None
        before = last_before.prev_kv.mod_revision
        if self._delivered is not None and before <= self._delivered < revision:
            self._send_changes(revision, entries)  # no other writer since the last delivery, so the watch is not needed
        is_delivered = (self._delivered or 0) >= revision
        is_sole_writer = before == self._wrote and is_delivered and not self._watch_error
        self._set_own_writes(self._own_writes + 1 if is_sole_writer else 0)
        self._wrote = revision

    def _set_own_writes(self, own_writes: int) -> None:
        """Set the count of consecutive local writes, and pause or resume the watch."""
        changes = (own_writes >= SOLE_WRITER_AFTER) != (self._own_writes >= SOLE_WRITER_AFTER)
        self._own_writes = own_writes
        if changes:
            self._watch.cancel()

    def _condition(self, write: Write | Delete, *first: object) -> object:
        """Return a transaction that writes if the key is unchanged, and otherwise reads it."""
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

    async def _query(self) -> None:
        while self._queries:
            _, request = self._queries.popitem()
            try:
                await (self._load(request) if isinstance(request, Load) else self._report_progress(request))
                self._delays_s.pop(False, None)
            except EtcdError as error:
                await self._back_off(error)
        self._is_querying = False

    async def _load(self, request: Load) -> None:
        begin = (self._keys + request.cursor).encode() + (b"\0" if request.cursor else b"")
        end = (self._keys[:-1] + "0").encode()
        body = {"key": begin, "range_end": end, "limit": self._page_keys}
        found = await self._etcd.call("/v3/kv/range", body, RangeResponse)
        await self._history.read()
        entries = tuple(map(self._entry, found.kvs))
        if self._queries.get(Load) == request:
            del self._queries[Load]
        self._answer(Page(request.cursor, found.header.revision, entries, entries[-1].key if found.more else ""))

    async def _report_progress(self, request: Watch) -> None:
        """Send `Progress`, and make sure that a watch runs at a working endpoint."""
        revision, store = await self._history.read()
        if store < request.after:  # the engine knows more than this companion, which was restarted
            raise HistoryLostError(is_certain=True)
        if self._delivered is None or request.again:
            self._delivered = request.after
            self._watch.cancel()
        elif self._watched_at != self._etcd.at:
            self._watch.cancel()
        elif self._delivered < revision:
            self._set_own_writes(0)
            self._check_stall(self._delivered)
        else:  # nothing was written since
            self._delivered = max(self._delivered, store)
        self._answer(Progress(request.round, revision, store, self._watch_error))

    def _check_stall(self, delivered: int) -> None:
        """The watch is behind. Open it again if it has received nothing for too long."""
        now, progress = anyio.current_time(), (delivered, self._etcd.watch_bytes)
        if self._behind is None or self._behind[0] != progress:
            self._behind = progress, now
        elif now - self._behind[1] >= (self._etcd.timeout_s if self._stalls else STALL_S):
            if self._stalls == 1 and self._etcd.watch_bytes:
                self._skip_history(delivered)
            elif self._stalls:
                self._watch_error = self._watch_error or (
                    "its watch delivers no changes: check that no proxy in front of it buffers responses"
                )
                self._etcd.fail_over(self._watched_at)
            self._behind, self._stalls = (progress, now), self._stalls + 1
            self._watch.cancel()

    def _skip_history(self, delivered: int) -> None:
        """End the watch, and have the engine load all keys."""
        self._answer(HistoryCompacted(delivered))
        self._delivered = None
        self._watch.cancel()

    async def _run_watch(self) -> None:
        while True:
            with anyio.CancelScope() as self._watch:
                while self._delivered is None:
                    await anyio.sleep_forever()  # until `_report_progress` has us begin
                while (own_writes := self._own_writes) >= SOLE_WRITER_AFTER:
                    await anyio.sleep(PAUSE_S)
                    if self._own_writes == own_writes:
                        self._own_writes = 0
                self._watched_at = self._etcd.at
                try:
                    async with aclosing(self._etcd.watch(*self._all, self._delivered + 1)) as watch:
                        async for seen in watch:
                            await self._history.verify()
                            self._stalls = 0 if seen.events or seen.compact_revision else self._stalls
                            self._watch_error = self._watch_error if self._stalls else ""
                            if seen.compact_revision and self._delivered is not None:
                                self._skip_history(self._delivered)
                            self._deliver(seen.events)
                except EtcdError as error:
                    self._watch_error = str(error)
                    await self._back_off(error)

    def _deliver(self, events: Sequence[Event]) -> None:
        """Deliver the new events of the watch. The events of one transaction stay together."""
        events = [event for event in events if event.kv.mod_revision > (self._delivered or 0)]
        entries: list[Entry] = []
        for index, event in enumerate(events):
            revision = event.kv.mod_revision
            if event.kv.key == self._last:
                self._history.record(revision, KeyValue(self._last) if event.type == "DELETE" else event.kv)
            else:
                entries.append(self._entry(event.kv))
            is_last = index + 1 == len(events)
            if is_last or (len(entries) >= CHANGES_MAX and events[index + 1].kv.mod_revision != revision):
                self._send_changes(revision, entries)
                entries = []

    def _send_changes(self, revision: int, entries: Sequence[Entry]) -> None:
        after, self._delivered = self._delivered or 0, revision
        self._answer(Changes(after, revision, tuple(entries)))

    def _entry(self, found: KeyValue) -> Entry:
        name = found.key.decode(errors="replace").removeprefix(self._keys)
        try:
            record = msgspec.msgpack.decode(found.value, type=Record) if found.value else None
        except DECODE_ERRORS as error:
            text = "cannot decode %r in etcd, so it counts as absent: %s; keep other programs out of this prefix"
            logger.error(text, found.key, error, extra={"event": "EtcdValueSkipped"})
            record = None
        return Entry(name, found.mod_revision, record)


def _unchanged(key: bytes, revision: int) -> dict[str, object]:
    return {"key": key, "target": "MOD", "result": "EQUAL", "mod_revision": revision}


async def run_companion(context: CompanionContext, options: EtcdOptions) -> None:
    """Serve the engine of one pool until cancelled."""
    async with Gateway(options) as etcd:
        await Companion(context, etcd, options.prefix).run()
