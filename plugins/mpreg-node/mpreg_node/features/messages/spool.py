"""Spool of the at-least-once messages that a node holds, and its journal records."""

from collections.abc import Callable, Iterable, Iterator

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

    `came` is its source pool. `served` are the groups that other nodes deliver to. `awaited` are the next hops that
    were absent, which a restarted node would not know. `expires_ms` is not read. `hops` is as in `Deliver`.
    """

    record: MessageRecord
    born_ms: int
    expires_ms: int
    group: str = ""
    came: PoolId = ""
    served: tuple[str, ...] = ()
    awaited: tuple[tuple[PoolId, NodeId], ...] = ()
    hops: int = 0

    @property
    def key(self) -> Key:
        return self.record.id, self.group


class Released(Struct, frozen=True, array_like=True, tag=2):
    """Journal record of a message that has left the spool."""

    id: str
    group: str


class Share(Struct, frozen=True, gc=False):
    """Spool capacity that one account uses."""

    messages: int = 0
    bytes: int = 0


NOTHING = Share()

type Account = tuple[str, str, int]
"""A kind, a name, and the multiple of the free capacity that its messages may use."""


_changes = msgpack.Decoder(list[SpooledMessage | Released])


class SpoolEntry(Struct):
    """A spooled message with its delivery state. Only `kept` is journaled."""

    kept: SpooledMessage
    open_ns: int = 0
    """The entry is kept at least until then, for subscribers that are not known yet."""
    tries: int = 0
    """Transmissions that count towards the back-off."""
    returned_by: int = 0
    """The token of the group's member that had the message last, and did not read it."""
    is_read: bool = False
    """True if a member of its group has read it here."""
    waiting: set[tuple[PoolId, NodeId]] = field(default_factory=set)
    """Next hops that have not acknowledged."""
    taken: set[tuple[PoolId, NodeId]] = field(default_factory=set)
    """Next hops that have acknowledged."""
    size: int = 0
    """Bytes counted against the spool's bound."""
    publisher: str = ""
    """The publishing client, as `Session.publisher` names it. Empty for nodes and after a restart."""
    accounts: tuple[Account, ...] = ()
    """Those that it counts for. It has none while only absent receivers want it: it can make room at any time."""
    is_unconfirmed: bool = False
    """True if a leaf accepted the message without knowing a receiver, and none has been found since."""
    since_ns: int = 0
    """When this process got the message."""


class Spool:
    """Spooled messages, oldest first. `unsaved` are those that changed since the last journal record.

    Each account is limited by the capacity that is left free, as in `features/requests/lifecycle/admission.py`.
    Otherwise a slow subscriber or a full queue would block all other topics. `wildcards` lists the subscribed patterns
    that match a topic.
    """

    def __init__(self, wildcards: Callable[[str], str]) -> None:
        self._wildcards = wildcards
        self.unsaved: dict[Key, None] = {}
        self._entries: dict[Key, SpoolEntry] = {}
        self._in_journal: set[Key] = set()
        self._bytes = 0
        self._shares: dict[Account, Share] = {}
        self.get, self.held_keys = self._entries.get, self._entries.keys

    def __len__(self) -> int:
        return len(self._entries)

    def __iter__(self) -> Iterator[SpoolEntry]:
        return iter(list(self._entries.values()))

    def accounts_of(self, record: MessageRecord, publisher: str, queue: str = "") -> tuple[Account, ...]:
        """Return the accounts of a message, or of its entry for a bound `queue`.

        A topic may use half of the spool, the topics that match the same wildcards two thirds, those with one first
        word four fifths, and one publisher nine tenths. So each account leaves room in the next one.
        """
        if queue:
            return (("queue", queue, 1),)
        accounts: tuple[Account, ...] = ("topic", record.topic, 1), ("first word", record.topic.partition(".")[0], 4)
        if wildcards := self._wildcards(record.topic):
            accounts += (("patterns", wildcards, 2),)
        return (*accounts, ("publisher", publisher, 9)) if publisher else accounts

    def full_account(self, record: MessageRecord, publisher: str = "", queue: str = "") -> Account | None:
        """Return the first account that has no room for a message. `queue` is the group of a bound queue."""
        free_messages, free_bytes = CUSTODY_MESSAGES_MAX - len(self), CUSTODY_BYTES_MAX - self._bytes - record.size
        for account in self.accounts_of(record, publisher, queue):
            share = self._shares.get(account, NOTHING)
            if share.messages >= account[2] * free_messages or share.bytes > account[2] * free_bytes:
                return account
        return None

    def has_room(self, record: MessageRecord, publisher: str = "", queue: str = "") -> bool:
        """True if a message fits into all its accounts."""
        return self.full_account(record, publisher, queue) is None

    def count(self, topic: str) -> int:
        """Return the number of a topic's entries that wait for a receiver."""
        return self._shares.get(("topic", topic, 1), NOTHING).messages

    def is_nearly_full(self) -> bool:
        """True if less than a sixteenth of the capacity is free."""
        return 16 * len(self) > 15 * CUSTODY_MESSAGES_MAX or 16 * self._bytes > 15 * CUSTODY_BYTES_MAX

    def charge(self, entry: SpoolEntry, accounts: tuple[Account, ...]) -> None:
        """Set the accounts of an entry in the spool."""
        self._count(entry, -1)
        entry.accounts = accounts
        self._count(entry, 1)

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
        for account in entry.accounts:
            held = self._shares.pop(account, NOTHING)
            if held.messages + sign:
                self._shares[account] = Share(held.messages + sign, held.bytes + sign * entry.size)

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
                self.put(SpoolEntry(change, waiting=set(change.awaited)))
                self._in_journal.add(change.key)
            elif (key := (change.id, change.group)) in self._entries:
                self._in_journal.discard(key)
                self.remove(key)
