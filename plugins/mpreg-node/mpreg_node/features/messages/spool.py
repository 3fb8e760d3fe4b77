"""Spool of the at-least-once messages that a node holds, and its journal records."""

from collections.abc import Iterable, Iterator

from msgspec import Struct, field, msgpack

from mpreg_core.errors import ProtocolError
from mpreg_core.frames.codec import DECODE_ERRORS
from mpreg_core.ids import NodeId, PoolId
from mpreg_core.limits import CUSTODY_BYTES_MAX, CUSTODY_MESSAGES_MAX
from mpreg_node.features.messages.records import MessageRecord

type Key = tuple[str, str]
"""A message's id and a queue group, which is empty for the plain subscribers."""


class SpooledMessage(Struct, frozen=True, array_like=True, tag=1):
    """A stored message for one queue group, or for the plain subscribers if `group` is empty.

    `came` is its source pool. `served` are the groups that other nodes deliver to.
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
    """Journal record of a message that has left the spool."""

    id: str
    group: str


class PublisherUsage(Struct, frozen=True, gc=False):
    """Spool capacity that one publisher uses."""

    messages: int = 0
    bytes: int = 0


NOTHING = PublisherUsage()

_changes = msgpack.Decoder(list[SpooledMessage | Released])


class SpoolEntry(Struct):
    """A spooled message with its delivery state. Only `kept` is journaled."""

    kept: SpooledMessage
    open_ns: int = 0
    """The entry is kept at least until then, for subscribers that are not known yet."""
    tries: int = 0
    """Transmissions that count towards the back-off."""
    client_ns: int = 0
    """Acknowledgement deadline of the client that has the message."""
    waiting: set[tuple[PoolId, NodeId]] = field(default_factory=set)
    """Next hops that have not acknowledged."""
    taken: set[tuple[PoolId, NodeId]] = field(default_factory=set)
    """Next hops that have acknowledged."""
    size: int = 0
    """Bytes counted against the spool's bound."""
    publisher: str = ""
    """The publishing client, as `Session.publisher` names it. Empty for nodes and after a restart.

    For a bound queue it is the group, so that a full queue blocks no other topic.
    """
    is_unconfirmed: bool = False
    """True if a leaf accepted the message without knowing a receiver, and none has been found since."""
    since_ns: int = 0
    """When this process got the message; from the journal if `is_restored`."""
    is_restored: bool = False


class Spool:
    """Spooled messages, oldest first. `unsaved` are those that changed since the last journal record.

    A client may use only as much capacity as it leaves free, as in `features/requests/lifecycle/admission.py`.
    Otherwise a publisher to a stalled queue group would block all others.
    """

    def __init__(self) -> None:
        self.unsaved: dict[Key, None] = {}
        self._entries: dict[Key, SpoolEntry] = {}
        self._in_journal: set[Key] = set()
        self._bytes = 0
        self._shares: dict[str, PublisherUsage] = {}  # by publisher
        self.get, self.held_keys = self._entries.get, self._entries.keys

    def __len__(self) -> int:
        return len(self._entries)

    def __iter__(self) -> Iterator[SpoolEntry]:
        return iter(list(self._entries.values()))

    def has_room(self, size: int, publisher: str = "") -> bool:
        free_messages, free_bytes = CUSTODY_MESSAGES_MAX - len(self), CUSTODY_BYTES_MAX - self._bytes
        share = self._shares.get(publisher, NOTHING)
        return share.messages < free_messages and share.bytes + size <= free_bytes

    def put(self, entry: SpoolEntry) -> None:
        """Add or update an entry."""
        key, size = entry.kept.key, entry.kept.record.size + sum(map(len, entry.kept.served))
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

    def _count(self, entry: SpoolEntry, sign: int) -> None:
        self._bytes += sign * entry.size
        if entry.publisher:
            held = self._shares.pop(entry.publisher, NOTHING)
            share = PublisherUsage(held.messages + sign, held.bytes + sign * entry.size)
            if share.messages:
                self._shares[entry.publisher] = share

    def excerpt(self, keys: Iterable[Key]) -> bytes:
        """A record of some messages, for the journal."""
        changes: list[SpooledMessage | Released] = []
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
        """Replay a journal record of an earlier process run. Raises `ProtocolError`."""
        try:
            changes = _changes.decode(record)
        except DECODE_ERRORS as error:
            raise ProtocolError(f"expected a record of messages, got invalid bytes: {error}") from None
        for change in changes:
            if isinstance(change, SpooledMessage):
                self.put(SpoolEntry(change))
                self._in_journal.add(change.key)
            elif (key := (change.id, change.group)) in self._entries:
                self._in_journal.discard(key)
                self.remove(key)
