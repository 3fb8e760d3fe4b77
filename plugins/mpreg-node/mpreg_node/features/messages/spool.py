"""The messages that a node keeps in custody, also over a crash (`storage/journaled_store.py`)."""

from collections.abc import Iterable, Iterator
from typing import TypeAlias

from msgspec import MsgspecError, Struct, field, msgpack

from mpreg_core.errors import ProtocolError
from mpreg_core.ids import NodeId, PoolId
from mpreg_core.limits import CUSTODY_BYTES_MAX, CUSTODY_MESSAGES_MAX
from mpreg_node.features.messages.records import MessageRecord

Key: TypeAlias = tuple[str, str]
"""A message's id and a queue group, which is empty for the plain subscribers."""


class Kept(Struct, frozen=True, array_like=True, tag=1):
    """A message that was taken on, for a queue group or (an empty one) for all plain subscribers.

    `came` is the pool that it came from, `served` are the groups that others know of and serve.
    """

    record: MessageRecord
    born_ms: int
    expires_ms: int
    group: str = ""
    came: PoolId = ""
    served: tuple[str, ...] = ()

    @property
    def key(self) -> Key:
        return self.record.id, self.group


class Released(Struct, frozen=True, array_like=True, tag=2):
    """A message that is kept no longer."""

    id: str
    group: str


class Share(Struct, frozen=True, gc=False):
    """What the messages of one publisher take."""

    messages: int = 0
    bytes: int = 0


NOTHING = Share()

_changes = msgpack.Decoder(list[Kept | Released])


class Entry(Struct):
    """A message in custody. `waiting` and `taken` are the next nodes by pool. Before `open_ns` it is not done.

    Until `client_ns` a client has it, and may say that it is done with it. `size` are the bytes that it came with.
    `publisher` is the client that it came from, as `Session.publisher` names it; empty for nodes, and after a restart.
    `is_unconfirmed`: a leaf took the message without knowing a receiver, and none has been found since.
    `since_ns` is when this process got it: from the journal if `is_restored`.
    """

    kept: Kept
    open_ns: int = 0
    tries: int = 0
    client_ns: int = 0
    waiting: set[tuple[PoolId, NodeId]] = field(default_factory=set)
    taken: set[tuple[PoolId, NodeId]] = field(default_factory=set)
    size: int = 0
    publisher: str = ""
    is_unconfirmed: bool = False
    since_ns: int = 0
    is_restored: bool = False


class KeptMessages:
    """The entries, oldest first. `unsaved` are those that changed since the last record of the journal.

    A client may take only as much room as it leaves free, as with requests (`features/requests/room.py`). Else one that
    publishes for a queue whose members never take a message would stop the messages of everybody.
    """

    def __init__(self) -> None:
        self.unsaved: dict[Key, None] = {}
        self._entries: dict[Key, Entry] = {}
        self._in_journal: set[Key] = set()
        self._bytes = 0
        self._shares: dict[str, Share] = {}  # by publisher
        self.get, self.held_keys = self._entries.get, self._entries.keys

    def __len__(self) -> int:
        return len(self._entries)

    def __iter__(self) -> Iterator[Entry]:
        return iter(list(self._entries.values()))

    def has_room(self, size: int, publisher: str = "") -> bool:
        places, room = CUSTODY_MESSAGES_MAX - len(self), CUSTODY_BYTES_MAX - self._bytes
        share = self._shares.get(publisher, NOTHING)
        return share.messages < places and share.bytes + size <= room

    def put(self, entry: Entry) -> None:
        """Keep a message, or what more is known of it."""
        key, size = entry.kept.key, len(entry.kept.record.payload) + sum(map(len, entry.kept.served))
        held = self._entries.get(key)
        if held is not None:
            self._count(held, -1)
        entry.size = size
        self._count(entry, 1)
        self._entries[key] = entry
        self.unsaved[key] = None

    def remove(self, key: Key) -> None:
        """Keep a message no longer. If the journal does not have the message, nothing is written."""
        self._count(self._entries.pop(key), -1)
        if key in self._in_journal:
            self.unsaved[key] = None
        else:
            self.unsaved.pop(key, None)

    def _count(self, entry: Entry, sign: int) -> None:
        self._bytes += sign * entry.size
        if entry.publisher:
            held = self._shares.pop(entry.publisher, NOTHING)
            share = Share(held.messages + sign, held.bytes + sign * entry.size)
            if share.messages:
                self._shares[entry.publisher] = share

    def excerpt(self, keys: Iterable[Key]) -> bytes:
        """A record of some messages, for the journal."""
        changes: list[Kept | Released] = []
        for key in keys:
            entry = self._entries.get(key)
            if entry is not None:
                self._in_journal.add(key)
                changes.append(entry.kept)
            else:
                self._in_journal.discard(key)
                changes.append(Released(*key))
        return msgpack.encode(changes)

    def restore(self, record: bytes) -> None:
        """Take in a record of an earlier life. Raises `ProtocolError`."""
        try:
            changes = _changes.decode(record)
        except MsgspecError as error:
            raise ProtocolError(f"expected a record of messages, got bytes that are none: {error}") from None
        for change in changes:
            if isinstance(change, Kept):
                self.put(Entry(change))
                self._in_journal.add(change.key)
            elif (key := (change.id, change.group)) in self._entries:
                self._in_journal.discard(key)
                self.remove(key)
