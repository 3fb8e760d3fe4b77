"""What the engine asks of etcd, and what it hears. All of this stays in the process.

etcd numbers all writes of its store: these are its revisions. Each key of the pool is one key in etcd, and holds the
key's last decision.
"""

from msgspec import Struct

from mpreg_core import Proposal

END = "\0end"
"""If this key is there, etcd takes no more writes of the pool."""

BEGIN = "\0begin"
"""If the engine follows another one, this key is there as soon as all that the other one had decided is."""


class Record(Struct, frozen=True, array_like=True):
    """What a key in etcd holds: a decision, and its `Decided.index`."""

    index: int
    proposal: Proposal


class Entry(Struct, frozen=True):
    """A key was written at a revision. Without a record, somebody removed it, or wrote something else there."""

    key: str
    revision: int
    record: Record | None


# questions


class Write(Struct, frozen=True):
    """Write a decision, if the key's last revision is still `before` (0: there is no such key). The news tell of it.

    If there is the key `END`, nothing is written. A key that is not there is written only if the last revision of the
    compaction's key is still `compacted`: the index of the decision is above that horizon.
    """

    before: int
    record: Record
    compacted: int | None = None


class Delete(Struct, frozen=True):
    """Delete a tombstone, if its last revision is still `before`. The news tell of it."""

    key: str
    before: int


class Touch(Struct, frozen=True):
    """Find out whether etcd takes writes. If it does, there are news."""


class Follow(Struct, frozen=True):
    """From now on, tell all news after a revision. If they are being told already, go on, except if `again`.

    Also tell how far etcd is: `Reached(round)`.
    """

    after: int
    round: int
    again: bool = False


class Load(Struct, frozen=True):
    """Tell the last decisions of the keys that come after `cursor` by the alphabet: one `Page`."""

    cursor: str = ""


# answers


class News(Struct, frozen=True):
    """All that was written after a revision, up to another one, in order."""

    after: int
    revision: int
    entries: tuple[Entry, ...]


class Reached(Struct, frozen=True):
    """After it was asked in this `round`, the pool was last written at `revision`. The whole store was at `store`."""

    round: int
    revision: int
    store: int


class Page(Struct, frozen=True):
    """Some keys as they are now. `revision` is that of the store. The next page begins after `next`; empty: the end."""

    cursor: str
    revision: int
    entries: tuple[Entry, ...]
    next: str


class Missing(Struct, frozen=True):
    """A write behind the revision `before` was refused, because the key is gone: somebody removed it."""

    key: str
    before: int


class Lost(Struct, frozen=True):
    """etcd has forgotten what came right after a revision: it was compacted. Load everything."""

    after: int


class Trouble(Struct, frozen=True):
    """etcd did not do what it was asked, and why. `writing`: it may still answer reads."""

    why: str
    writing: bool


Question = Write | Delete | Touch | Follow | Load
Answer = News | Reached | Page | Missing | Lost | Trouble
