"""Tables that nodes replicate to members of their pools, by deltas.

A table is a map from keys to encoded rows, and has one writer. The writer sends each change straight to its
subscribers, so a change costs the same whatever the size of the table. Nothing is sent while nothing changes.

A table's digest is the XOR of the hashes of its rows. It stands in for a version, so frames that are lost, late or
false need no rules of their own:

    writer                                      subscriber
    Delta(base, rows)                       ->  applies it if its digest is `base`; else it has a gap
                                            <-  Ack(digest, "applied" or "gap")
    Delta(digest, {}), if no Ack fits       ->  the same: this is the probe, repeated with back-off
    Page(rows, is_first, is_last) on a gap  ->  collects a snapshot beside the old copy, then replaces that
                                            <-  Ack(digest, "page") makes room for further pages

Deltas that come between two pages are applied to the snapshot, so a table that keeps changing is still copied.
Pages are numbered and paced by a `SendWindow`. During a snapshot, the probe is an empty page. An `Ack` shows that
earlier pages without one were lost, and only their rows are sent again. If the writer still knows the changes since
the subscriber's digest, the snapshot has only those.
"""

from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from itertools import dropwhile
from sys import intern
from typing import Annotated, Literal

from msgspec import Meta, Struct, field

from mpreg_core.backoff import Backoff
from mpreg_core.contracts.events import MemberChanged, SuccessionChanged
from mpreg_core.contracts.members import Member
from mpreg_core.frames.numbers import Natural
from mpreg_core.ids import NodeId, PoolTier
from mpreg_core.limits import TABLE_BYTES_MAX, TABLES_BYTES_MAX
from mpreg_core.names import Endpoint, Name
from mpreg_core.toolbox.send_window import SendWindow, pop_lost
from mpreg_core.units import NEVER_NS, NS_PER_MS, NS_PER_S
from mpreg_node.kernel.feature import Channel, Feature
from mpreg_node.kernel.item_store import make_stamp
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import Round
from mpreg_node.kernel.topics import UNREADABLE
from mpreg_node.wire.channels import TABLE_CHANNEL

TABLES = Channel(TABLE_CHANNEL, ("gossip",))

BATCH_NS = 2 * NS_PER_MS
"""Changes within this time go in one delta."""

GREET_NS = 50 * NS_PER_MS
"""The first wait for a new subscriber, which may not know the writer yet. It doubles with each probe."""

PROBE_NS = NS_PER_S
PROBE_NS_MAX = 4 * NS_PER_S
"""Initial and maximum time that a writer waits for an acknowledgement before it probes."""

PROBE_BACKOFF_NS = Backoff(GREET_NS, PROBE_NS_MAX)

FRAME_BYTES = 256 * 1024
"""A frame ends with the row that reaches this size."""

PAGES_MAX = 64
"""A snapshot is given up if so many pages and probes have no acknowledgement."""

UNCONFIRMED_MAX = 256
"""Deltas whose keys a writer remembers while a subscriber is behind. One that missed more gets the whole table."""

ROW_BYTES = 128
"""The memory that a row takes beside its key and its value."""

type Key = Annotated[str, Meta(max_length=1024)]
type Changes = dict[Key, bytes | None]
"""Key -> the new row, or None if the row is removed."""


class Delta(Struct, frozen=True, array_like=True, tag=1):
    """Changes to the table whose digest is `base`. `started_ms` names the writer's process run."""

    topic: Name
    tier: PoolTier
    started_ms: Natural
    base: Natural
    rows: Changes


class Page(Struct, frozen=True, array_like=True, tag=2):
    """A part of a snapshot. With a `base`, the snapshot begins as the copy that has this digest."""

    topic: Name
    tier: PoolTier
    started_ms: Natural
    rows: Changes
    is_first: bool
    is_last: bool
    number: Natural = 0
    base: Natural = 0


class Ack(Struct, frozen=True, array_like=True, tag=3):
    """The response to each `Delta` and `Page`, with the digest of the subscriber's copy and the page's number."""

    topic: Name
    tier: PoolTier
    digest: Natural
    outcome: Literal["applied", "gap", "page"]
    number: Natural = 0


class Rows:
    """One copy of a table. `size` is its memory in bytes, about."""

    def __init__(self) -> None:
        self.rows: dict[str, bytes] = {}
        self.digest = 0
        self.size = 0

    def copy(self) -> Rows:
        made = Rows()
        made.rows, made.digest, made.size = dict(self.rows), self.digest, self.size
        return made

    def apply(self, changes: Mapping[str, bytes | None]) -> None:
        for key, row in changes.items():
            old = self.rows.pop(key, None)
            if old is not None:
                self.digest ^= make_stamp(old, key)
                self.size -= _size(key, old)
            if row is not None:
                self.rows[intern(key)] = row  # most keys are in several tables
                self.digest ^= make_stamp(row, key)
                self.size += _size(key, row)


class Replica(Rows):
    """A subscriber's copy, of one process run of the writer. `snapshot` is the next copy, while its pages come."""

    def __init__(self, started_ms: int) -> None:
        super().__init__()
        self.started_ms = started_ms
        self.snapshot: Rows | None = None


class Transfer(Struct):
    """A snapshot at its writer: the keys that are `unsent`, and those of the `pages` in flight, by number."""

    tier: PoolTier
    base: int
    unsent: list[str]
    pages: dict[int, list[str]] = field(default_factory=dict)
    window: SendWindow[int] = field(default_factory=SendWindow)
    has_begun: bool = False


class Subscriber(Struct):
    """A subscriber that has not confirmed the current digest, as its writer sees it."""

    behind_since_ns: int
    probe_ns: int
    backoff_ns: int
    transfer: Transfer | None = None


class Export(Rows):
    """The table that this node writes for its pool of one tier. `pending` are the changes that were not sent yet."""

    def __init__(self) -> None:
        super().__init__()
        self.pending: Changes = {}
        self.behind: dict[NodeId, Subscriber] = {}
        self.unconfirmed: deque[tuple[int, list[str]]] = deque(maxlen=UNCONFIRMED_MAX)  # the base and keys of deltas

    def changed_since(self, digest: int) -> list[str]:
        """Return the keys that have changed since the table had a digest; none if that is not known."""
        since = dropwhile(lambda delta: delta[0] != digest, self.unconfirmed)
        return list(dict.fromkeys(key for _, keys in since for key in keys))


type Subscribes = Callable[[PoolTier, Member, Member], bool]
"""Arguments: the tier of the pool, the writer, another member. True if that member gets the writer's table."""

type OnChange = Callable[[PoolStack, NodeId, Mapping[str, bytes | None]], None]
"""Arguments: the pool, the writer, and for each key that changed the row that it had before.

If the writer has restarted, its copy is gone from `Table.replicas`, and all its rows have changed.
"""


class Table:
    """The tables of one topic at this node: its own for each pool, and its copies of those of other members.

    `check` gets each key and row that comes, and raises one of `topics.UNREADABLE` to refuse the frame. A copy stays
    until its writer is forgotten: readers decide what the rows of a failed member are worth.
    """

    def __init__(
        self,
        state: NodeState,
        topic: str,
        subscribes: Subscribes,
        check: Callable[[str, bytes], object],
        on_change: OnChange,
        timer: Round,
    ) -> None:
        self._timer = timer
        self._state = state
        self._topic = topic
        self._subscribes = subscribes
        self._check = check
        self._on_change = on_change
        self._exports: dict[PoolTier, Export] = {}
        self._pages = 0
        self.due_ns = NEVER_NS

    # reading

    def replicas(self, stack: PoolStack) -> Mapping[NodeId, Replica]:
        """The copies in a pool, by writer."""
        return stack.told[self._topic]

    def exported(self, tier: PoolTier) -> set[str]:
        """The keys of this node's own table for a tier."""
        export = self._exports.get(tier)
        if export is None:
            return set()
        return {key for key in (*export.rows, *export.pending) if export.pending.get(key, b"") is not None}

    def is_confirmed(self, tier: PoolTier) -> bool:
        """True if each subscriber has acknowledged all changes of this node's table for a tier."""
        export = self._exports.get(tier)
        return export is None or not (export.pending or export.behind)

    def lagging(self, for_ns: int) -> list[NodeId]:
        """The subscribers that have been behind for this time."""
        since_ns = self._state.now_ns - for_ns
        behind = (each for export in self._exports.values() for each in export.behind.items())
        return sorted({node for node, subscriber in behind if subscriber.behind_since_ns <= since_ns})

    # writing

    def put(self, tier: PoolTier, key: str, row: bytes | None) -> None:
        """Set a row of this node's table for its pool of a tier, or remove it. The node need not be in the pool yet."""
        export = self._exports.get(tier)
        if export is None:
            if row is None:
                return
            export = self._exports[tier] = Export()
        if export.rows.get(key) == row:
            export.pending.pop(key, None)
        else:
            export.pending[key] = row
            self._hurry(self._state.now_ns + BATCH_NS)

    def _hurry(self, by_ns: int) -> None:
        self.due_ns = min(self.due_ns, by_ns)
        self._timer.hurry(by_ns)

    def on_deadline(self) -> None:
        """Send the pending changes, and probe the subscribers whose acknowledgement is overdue."""
        started_ms = self._state.settings.started_ms
        for tier, export in self._exports.items():
            stack = self._state.stack_of(tier)
            subscribers = self._subscribers(stack) if stack is not None else {}
            export.behind = {node: each for node, each in export.behind.items() if node in subscribers}
            pending, export.pending = export.pending, {}
            for changes in _frames(pending.items(), FRAME_BYTES):
                self._send(subscribers.values(), Delta(self._topic, tier, started_ms, export.digest, changes))
                export.unconfirmed.append((export.digest, [*changes]))
                export.apply(changes)
            for node in subscribers if pending else ():
                self._expect(export, node, PROBE_NS)
            if not export.behind:
                export.unconfirmed.clear()
            for node, subscriber in export.behind.items():
                if subscriber.probe_ns <= self._state.now_ns:
                    self._probe(export, tier, subscribers[node], subscriber)
        probes = (each.probe_ns for export in self._exports.values() for each in export.behind.values())
        self.due_ns = min(probes, default=NEVER_NS)

    def _probe(self, export: Export, tier: PoolTier, to: Member, subscriber: Subscriber) -> None:
        subscriber.backoff_ns = PROBE_BACKOFF_NS.after(subscriber.backoff_ns)
        subscriber.probe_ns = self._state.now_ns + subscriber.backoff_ns
        if (transfer := subscriber.transfer) is not None and len(transfer.pages) < PAGES_MAX:
            self._send_page(to, transfer, {}, is_last=False)
        else:
            subscriber.transfer = None
            self._send((to,), Delta(self._topic, tier, self._state.settings.started_ms, export.digest, {}))

    def greet(self, stack: PoolStack, nodes: Iterable[NodeId]) -> None:
        """Probe members that may lack this node's table: they are new to it, have restarted, or were cut off."""
        export = self._exports.get(stack.tier)
        if export is None:
            return
        me = self._me(stack)
        for node in nodes:
            member = stack.table.member(node)
            if member is None or not self._is_subscriber(stack, me, member):
                continue
            subscriber = self._expect(export, node, 0)
            if subscriber.transfer is None:
                subscriber.probe_ns, subscriber.backoff_ns = self._state.now_ns, GREET_NS
                self._hurry(self._state.now_ns)

    def push(self, stack: PoolStack, leader: Member) -> None:
        """Push a small table to a new hub, which saves a round trip. Until it arrives, no route leads to its rows."""
        export = self._exports.get(stack.tier)
        if export is None or not self._is_subscriber(stack, self._me(stack), leader):
            return
        rows = next(_frames(export.rows.items(), FRAME_BYTES), {})
        if rows and len(rows) == len(export.rows):
            self._send((leader,), Page(self._topic, stack.tier, self._state.settings.started_ms, rows, True, True))

    def on_ack(self, stack: PoolStack, source: Member, ack: Ack) -> None:
        """Continue a snapshot, begin one, or note that the subscriber is up to date."""
        export = self._exports.get(ack.tier)
        if export is None or not self._is_subscriber(stack, self._me(stack), source):
            return
        subscriber = self._expect(export, source.id, PROBE_NS)
        transfer = subscriber.transfer
        if transfer is not None and ack.outcome != "page" and ack.number in transfer.pages:
            transfer = subscriber.transfer = None
        if ack.outcome == "page":
            if transfer is not None:
                self._on_page_ack(export, source, subscriber, transfer, ack.number)
        elif ack.digest == export.digest:
            del export.behind[source.id]
        elif ack.outcome == "gap" and transfer is None:
            self._state.count("mpreg_table_snapshots_total", pool=stack.pool)
            missed = export.changed_since(ack.digest)
            subscriber.transfer = Transfer(ack.tier, ack.digest if missed else 0, missed or [*export.rows])
            self._send_pages(export, source, subscriber, subscriber.transfer)
        elif ack.outcome == "applied":  # it follows, and later deltas are on their way
            subscriber.behind_since_ns = self._state.now_ns

    def _expect(self, export: Export, node: NodeId, within_ns: int) -> Subscriber:
        subscriber = export.behind.get(node)
        if subscriber is None:
            now_ns = self._state.now_ns
            subscriber = export.behind[node] = Subscriber(now_ns, now_ns + within_ns, PROBE_NS)
            self._hurry(subscriber.probe_ns)
        return subscriber

    def _on_page_ack(self, export: Export, to: Member, subscriber: Subscriber, transfer: Transfer, number: int) -> None:
        pages = transfer.pages
        if number not in pages:
            return
        if pages.pop(number):
            subscriber.backoff_ns = PROBE_NS
        if lost := [key for page in pop_lost(pages, number) for key in page]:
            transfer.unsent += lost
            transfer.window.on_lost()
        elif number in transfer.window:
            transfer.window.on_arrived(self._state.now_ns, number)
        self._send_pages(export, to, subscriber, transfer)

    def _send_pages(self, export: Export, to: Member, subscriber: Subscriber, transfer: Transfer) -> None:
        """Fill the window. The last page waits until all others have arrived, so it may be empty."""
        unsent, window = transfer.unsent, transfer.window
        while not transfer.pages or (unsent and window.has_room):
            size = min(window.chunk_bytes, FRAME_BYTES) if transfer.has_begun else FRAME_BYTES
            rows = next(_frames(((key, export.rows.get(key)) for key in reversed(unsent)), size), {})
            del unsent[len(unsent) - len(rows) :]
            self._send_page(to, transfer, rows, is_last=not unsent and not transfer.pages)
        subscriber.probe_ns = self._state.now_ns + max(PROBE_NS, subscriber.backoff_ns)
        self._hurry(subscriber.probe_ns)

    def _send_page(self, to: Member, transfer: Transfer, rows: Changes, *, is_last: bool) -> None:
        self._pages += 1
        transfer.pages[self._pages] = [*rows]
        if rows:
            transfer.window.on_sent(
                self._state.now_ns, self._pages, sum(map(_wire_size, rows, rows.values(), strict=True))
            )
        started_ms, is_first, transfer.has_begun = self._state.settings.started_ms, not transfer.has_begun, True
        page = Page(self._topic, transfer.tier, started_ms, rows, is_first, is_last, self._pages, transfer.base)
        self._send((to,), page)

    def _subscribers(self, stack: PoolStack) -> dict[NodeId, Member]:
        me = self._me(stack)
        return {member.id: member for member in stack.table.present() if self._is_subscriber(stack, me, member)}

    def _is_subscriber(self, stack: PoolStack, me: Member, member: Member) -> bool:
        return member.id != me.id and self._subscribes(stack.tier, me, member)

    def _me(self, stack: PoolStack) -> Member:
        me = stack.table.member(self._state.id)
        assert me is not None, "a node is a member of each of its pools"
        return me

    def _send(self, to: Collection[Member], message: Struct) -> None:
        self._state.send([member.address for member in to], TABLE_CHANNEL, "gossip", message)

    # subscribing

    def discard(self, stack: PoolStack, writer: NodeId) -> None:
        """Empty a copy that gets no more changes. If its writer returns, it is copied anew, as after a restart."""
        stack.told[self._topic][writer] = Replica(started_ms=0)

    def on_started(self, stack: PoolStack, writer: Member, started_ms: int) -> bool:
        """Drop the copy of a writer's earlier process run. True if there was one."""
        replica = self.replicas(stack).get(writer.id)
        if replica is None or replica.started_ms == started_ms:
            return False
        del stack.told[self._topic][writer.id]
        self._on_change(stack, writer.id, replica.rows)
        return True

    def on_member(self, stack: PoolStack, member: Member) -> None:
        """A member is alive, perhaps after a restart or a partition."""
        self.greet(stack, (member.id,))
        if self.on_started(stack, member, member.started_ms):  # its table may have come first
            self._send((member,), Ack(self._topic, stack.tier, 0, "gap"))

    def on_rows(self, stack: PoolStack, source: Member, message: Delta | Page) -> None:
        """Apply a delta or a page, and acknowledge it. A frame that is refused gets no `Ack`: its writer lags."""
        if not self._subscribes(stack.tier, source, self._me(stack)):
            return
        self.on_started(stack, source, message.started_ms)
        replicas = stack.told[self._topic]
        replica: Replica = replicas.get(source.id) or Replica(message.started_ms)
        if isinstance(message, Page) and message.is_first:
            replica.snapshot = replica.copy() if message.base == replica.digest else None if message.base else Rows()
        elif isinstance(message, Delta) and not message.rows:
            replica.snapshot = None  # the writer probes, so it has given the snapshot up
        if not self._may_take(replicas.values(), replica.snapshot or replica, message.rows):
            self._state.count("mpreg_items_rejected_total", pool=stack.pool)
            return
        replicas[source.id] = replica
        changes: Mapping[str, bytes | None] = {}
        outcome: Literal["applied", "gap", "page"] = "applied"
        if (snapshot := replica.snapshot) is not None:
            snapshot.apply(message.rows)
            if isinstance(message, Delta):
                return
            if message.is_last:
                changes, replica.snapshot = difference(replica.rows, snapshot.rows), None
            else:
                outcome = "page"
        elif isinstance(message, Delta) and message.base == replica.digest:
            changes = message.rows
        else:
            outcome = "gap"
        before = {key: replica.rows.get(key) for key in changes}
        replica.apply(changes)
        number = message.number if isinstance(message, Page) else 0
        self._send((source,), Ack(self._topic, stack.tier, replica.digest, outcome, number))
        if before:
            self._on_change(stack, source.id, before)

    def _may_take(self, replicas: Iterable[Replica], into: Rows, changes: Changes) -> bool:
        growth = 0
        try:
            for key, row in changes.items():
                growth += _size(key, row) - _size(key, into.rows.get(key))
                if row is not None:
                    self._check(key, row)
        except UNREADABLE:
            return False
        if growth <= 0:
            return True
        held = sum(each.size + (each.snapshot.size if each.snapshot is not None else 0) for each in replicas)
        return into.size + growth <= TABLE_BYTES_MAX and held + growth <= TABLES_BYTES_MAX


class Tables(Feature):
    """The tables of all topics. Features `open` theirs before the node starts."""

    def __init__(self, state: NodeState) -> None:
        self._state = state
        self._tables: dict[str, Table] = {}
        self._timer = Round(state, lambda: PROBE_NS, self._on_deadline)  # one for all: each step reads each timer
        self._timer.due_ns = NEVER_NS
        self.timed = (self._timer,)
        self.frames = {TABLES: dict.fromkeys((Delta, Page, Ack), self._on_frame)}
        self.events = {MemberChanged: self._on_member, SuccessionChanged: self._on_role}

    def open(
        self, topic: str, subscribes: Subscribes, check: Callable[[str, bytes], object], on_change: OnChange
    ) -> Table:
        """The table of a topic. The name must differ from those of gossip topics."""
        table = self._tables[topic] = Table(self._state, topic, subscribes, check, on_change, self._timer)
        return table

    def _on_deadline(self) -> None:
        for table in self._tables.values():
            if table.due_ns <= self._state.now_ns:
                table.on_deadline()
        self._timer.due_ns = min(table.due_ns for table in self._tables.values())

    def lagging(self, for_ns: int) -> list[NodeId]:
        """The members whose copy of one of this node's tables has been out of date for this time."""
        return sorted({node for table in self._tables.values() for node in table.lagging(for_ns)})

    def on_pool(self, stack: PoolStack) -> None:
        for table in self._tables.values():
            table.greet(stack, [member.id for member in stack.table.present()])

    def _on_role(self, _: None, event: SuccessionChanged) -> None:
        for stack in self._state.lowest_first():
            self.on_pool(stack)

    def _on_member(self, stack: PoolStack, event: MemberChanged) -> None:
        if event.member.status == "alive":
            for table in self._tables.values():
                if event.change == "joined" and event.member.leads(stack.tier):
                    table.push(stack, event.member)
                table.on_member(stack, event.member)

    def _on_frame(self, source: NodeId, _: Endpoint, message: Delta | Page | Ack) -> None:
        """Dispatch a frame to its table. Those of a non-member are ignored; it repeats them until it is known here."""
        table, stack = self._tables.get(message.topic), self._state.stack_of(message.tier)
        member = stack.table.member(source) if stack is not None else None
        if table is None or stack is None or member is None or member.status == "left":
            return
        if isinstance(message, Ack):
            table.on_ack(stack, member, message)
        else:
            table.on_rows(stack, member, message)


def difference(old: Mapping[str, bytes], new: Mapping[str, bytes]) -> Changes:
    """The changes that turn one table into another."""
    return {key: new.get(key) for key in (*old, *new) if old.get(key) != new.get(key)}


def _size(key: str, row: bytes | None) -> int:
    return 0 if row is None else ROW_BYTES + len(key) + len(row)


def _wire_size(key: str, row: bytes | None) -> int:
    return len(key.encode(errors="replace")) + len(row or b"") + 8


def _frames(rows: Iterable[tuple[str, bytes | None]], bytes_max: int) -> Iterator[Changes]:
    frame: Changes = {}
    size = 0
    for key, row in rows:
        frame[key] = row
        size += _wire_size(key, row)
        if size >= bytes_max:
            yield frame
            frame, size = {}, 0
    if frame:
        yield frame
