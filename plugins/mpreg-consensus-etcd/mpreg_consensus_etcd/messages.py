"""Requests from the engine to its companion, and the responses. They never leave the process.

etcd numbers all writes of its store with revisions. Each key of the pool is one key in etcd, and holds the key's last
decision.
"""

from msgspec import Struct

from mpreg_core import Proposal

END = "\0end"
"""Fence key: while it exists, all writes of the pool fail."""

BEGIN = "\0begin"
"""Marker key, written after all decisions of the previous engine."""


class Record(Struct, frozen=True, array_like=True):
    """The value of a key in etcd: a decision and its `Decided.index`."""

    index: int
    proposal: Proposal


class Entry(Struct, frozen=True):
    """A key as of a revision. `record` is None if it was deleted or holds a foreign value."""

    key: str
    revision: int
    record: Record | None


# requests


class Write(Struct, frozen=True):
    """Compare-and-swap: write a decision if the key's mod revision is `before` (0: absent) and `END` is absent.

    A new key also needs the compaction key to be at revision `compacted`, because the decision's index is above that
    horizon. A successful write appears in `Changes`.
    """

    before: int
    record: Record
    compacted: int | None = None


class Delete(Struct, frozen=True):
    """Delete a tombstone if its mod revision is `before`. Success appears in `Changes`."""

    key: str
    before: int


class WriteProbe(Struct, frozen=True):
    """Test whether etcd accepts writes. If it does, `Changes` follows."""


class Watch(Struct, frozen=True):
    """Stream all changes after a revision, and respond with `Progress`. `again` restarts a running watch."""

    after: int
    round: int
    again: bool = False


class Load(Struct, frozen=True):
    """Request one `Page` of the keys after `cursor`, in lexical order."""

    cursor: str = ""


# responses


class Changes(Struct, frozen=True):
    """All writes after revision `after` and up to `revision`, in order."""

    after: int
    revision: int
    entries: tuple[Entry, ...]


class Progress(Struct, frozen=True):
    """Response to the `Watch` of this `round`: the pool was last written at `revision`, the store at `store`.

    `watch_error` says why changes do not arrive. It is empty if the watch works.
    """

    round: int
    revision: int
    store: int
    watch_error: str = ""


class Page(Struct, frozen=True):
    """A range of keys at store revision `revision`. `next` is the next cursor; empty on the last page."""

    cursor: str
    revision: int
    entries: tuple[Entry, ...]
    next: str


class KeyMissing(Struct, frozen=True):
    """A write that expected revision `before` failed, and the key does not exist."""

    key: str
    before: int


class HistoryCompacted(Struct, frozen=True):
    """etcd has compacted the revisions just after `after`, or is slow to send them. The engine must load all keys."""

    after: int


class HistoryLost(Struct, frozen=True):
    """etcd may have lost writes that were delivered, as after a restore. All known revisions are void."""


class Failure(Struct, frozen=True):
    """A request failed. If `writing`, it was a write, and reads may still work."""

    why: str
    writing: bool


Request = Write | Delete | WriteProbe | Watch | Load
Response = Changes | Progress | Page | KeyMissing | HistoryCompacted | HistoryLost | Failure
