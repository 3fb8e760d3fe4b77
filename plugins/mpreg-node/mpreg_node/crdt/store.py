"""State store: one node's replica of the keys of all its scopes, as encoded CRDT versions."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Literal, cast

import msgspec
from msgspec import Struct, structs

from mpreg_core import limits
from mpreg_core.api.messages import Json
from mpreg_core.api.state import Consistency, PolicyName, Scope, StateEntry
from mpreg_core.errors import (
    ConflictError,
    InvalidInputError,
    MpregError,
    NotFoundError,
    PayloadTooLargeError,
    UnavailableError,
)
from mpreg_node.crdt.causal import CustomMergeRegister
from mpreg_node.crdt.clock import HybridLogicalClock, Stamp, stamp_ms
from mpreg_node.crdt.history import Change, History
from mpreg_node.crdt.keys import FullKey
from mpreg_node.crdt.order import FIRST, Cursor, KeyIndex
from mpreg_node.crdt.policies import Merge, Policies, entry_of
from mpreg_node.crdt.registers import Decision, Lease, LWWRegister
from mpreg_node.crdt.restore import Epochs, check_free
from mpreg_node.crdt.snapshots import Snapshot, read_entries, read_snapshot
from mpreg_node.crdt.tombstones import ROUNDS_MIN, Kind, Tombstones, kind_of
from mpreg_node.crdt.value import Write
from mpreg_node.crdt.version import AnyState, Version, arrived, decode, decode_checked, encode, policy_of, version_of

TOMBSTONE_MS = 24 * 3600 * 1000
"""An eventual key's tombstone is active for at most this long. `tombstones` says which ones are forgotten sooner."""

WOKEN_ROUNDS = 30
"""Rounds for which a dormant tombstone stays active after it is reactivated."""

MAKE_ROOM = "remove some, then retry"

ABSENT = "0"
"""The version of a key that does not exist, for `if_version`."""

REVISIONS_PER_MS = 1024

type Spare = Literal[0, 1, 2]
"""Headroom that a write may use above the store's bounds, in eighths of them.

New writes may use none. The first eighth is for what other replicas took meanwhile, and the second for decisions: all
members of a pool have to take them. Removals, and versions no larger than what they replace, always have room.
"""


class Slot(Struct, gc=False):
    """A stored key: its encoded version, the revision of its last change, and whether it is live.

    `born` is the value of `Tombstones.absences` when the store first held the key. `is_saved` is true if this run
    has left a live version of the key in the store's journal.
    """

    payload: bytes
    revision: int
    alive: bool
    born: int = 0
    is_saved: bool = False


class StateStore:
    """One replica. Mutating methods return the `Change` that watchers see, or None if there is none.

    `life` identifies the process run, as `Member.started_ms` does. It keeps the writes of a node that lost its state
    apart from its old ones. Revisions begin at `life * REVISIONS_PER_MS`, so none is reused. `wall_ms` is wall-clock
    milliseconds throughout. `merges` are the functions of `custom` policies.
    """

    def __init__(self, node: str, life: int, merges: Mapping[str, Merge]) -> None:
        self.clock = HybridLogicalClock()
        self.policies = Policies(merges)
        self.history = History(node, life * REVISIONS_PER_MS)
        self._node = node
        self._actor = f"{node}~{life:x}"
        self._slots: dict[FullKey, Slot] = {}  # also of removed keys that are still remembered
        self.held_keys = self._slots.keys
        self._order = KeyIndex(self._slots.keys())
        self.keys_since = self._order.since
        self.bytes = 0  # of the paths and payloads of live keys
        self._removed: dict[FullKey, None] = {}  # eventual keys, in the order of their removal
        self.tombstones = Tombstones()
        self.decided: dict[FullKey, int] = {}  # live keys that an engine decided, with their newest index
        self.removal_of: Callable[[FullKey, Version], Version | None] = lambda full, version: None
        """The tombstone of a decided version, if the key's engine knows that it was removed."""
        self.refuted: dict[FullKey, Version] = {}  # tombstones against stale versions that came; see `wake`
        self.unsaved: dict[FullKey, None] = {}
        self.leased: dict[FullKey, LWWRegister | Decision] = {}
        self.on_first_lease: list[Callable[[], None]] = []
        """Called when `leased` gets its first key."""
        self.on_tombstone: Callable[[], None] = lambda: None
        """Called when there is a new tombstone for `trim` or for `wake`."""
        self.on_void: Callable[[FullKey, int], None] = lambda full, index: None
        """Gets the index of a decision that a restore removes, although it is above the time of the restore."""
        self.on_overruled: Callable[[FullKey, Version, Decision, int], None] = lambda *_: None
        """Gets an eventual version that a decision has replaced, that decision, and the version's revision."""
        self.is_rival: Callable[[FullKey, Decision, Decision], bool] = lambda full, held, other: False
        """True if another replica's later decision must not replace the held one."""
        self._epochs = Epochs()
        self.dropped: list[Change] = []  # by a restore; cleared by the caller that notifies watchers

    @property
    def revision(self) -> int:
        """Grows by one with each visible change here; a number of this node alone."""
        return self.history.revision

    def __len__(self) -> int:
        """Keys held, removed ones that are still remembered included."""
        return len(self._slots)

    @property
    def keys_used(self) -> int:
        """Keys that count against `limits.STATE_KEYS_MAX`: live keys, and tombstones that cannot be collected."""
        return len(self._slots) - self.tombstones.count

    # writing

    def put(
        self,
        full: FullKey,
        value: Json,
        policy: PolicyName | None = None,
        if_version: str | None = None,
        lease: Lease | None = None,
        *,
        wall_ms: int,
        after: Stamp = 0,
    ) -> Change | None:
        """Write, with a stamp above `after`. `payload` then gives what to publish.

        The value is the new one, but for a counter a number to add or `{"add": n}`, for a set `{"add": [...],
        "remove": [...]}`, for a map fields to merge in, where null removes. Without a policy the key's own holds, or
        `last_write_wins` where there is none. `if_version` is a version read before, or `ABSENT`. A `lease` goes with
        `last_write_wins` only; a write without one ends it. Raises
        `InvalidInputError`, `ConflictError`, `PayloadTooLargeError`, `UnavailableError`; then nothing has changed.
        """
        check_free(full)
        held = self._held(full, wall_ms)
        alive = held is not None and held.state.alive()
        if if_version is not None:
            self._check_version(full, alive, if_version)
        # A removed key forgets its policy. What is decided once stays decided.
        governing = held.state if held is not None and (alive or isinstance(held.state, Decision)) else None
        begun = self.policies.begun(full.key, governing, policy)
        if isinstance(begun, CustomMergeRegister):
            value = self.policies.merged(
                full.key, governing if isinstance(governing, CustomMergeRegister) else begun, value
            )
        stamp = self.clock.now(wall_ms, after=max(after, held.stamp()) if held else after)
        if held is None:
            base = Version(self._epochs.since(full), begun)
        elif governing is not None or policy_of(held.state) == policy_of(begun):
            base = held
        else:
            base = Version(stamp, begun)
        state: AnyState = base.state.write(value, Write(stamp, self._node, self._actor))
        if lease is not None:
            if not isinstance(state, LWWRegister):
                message = f"expected policy last_write_wins for an expiring or ephemeral key, got {policy_of(state)}"
                raise InvalidInputError(message, where=full.key)
            state = structs.replace(state, lease=lease)
        version = Version(base.epoch, state)
        payload = encode(version)
        self._check_size(full, payload)
        self.check_bytes(full, len(payload))
        return self._keep(full, version, payload)

    def delete(self, full: FullKey, if_version: str | None = None, *, wall_ms: int, after: Stamp = 0) -> Change | None:
        """Remove, with a stamp above `after`. Raises `NotFoundError`, `ConflictError`; then nothing has changed."""
        check_free(full)
        held = self._held(full, wall_ms)
        if held is None or not held.state.alive():
            raise _missing(full)
        if if_version is not None:
            self._check_version(full, True, if_version)
        return self._keep(full, self.erased(held, wall_ms=wall_ms, after=after))

    def erased(self, version: Version, *, wall_ms: int, after: Stamp = 0) -> Version:
        """Return this node's tombstone of an eventual version, with a stamp above `after`."""
        return version.erase(Write(self.clock.now(wall_ms, after=max(after, version.stamp())), self._node, self._actor))

    def epoch(self, full: FullKey) -> Stamp:
        """The epoch to which the next decision about a key belongs."""
        if not self._epochs.are_used:  # it is asked for each decision
            return 0
        slot = self._slots.get(full)
        version = decode(slot.payload) if slot is not None else Version(0, Decision())
        return max(version.epoch if isinstance(version.state, Decision) else 0, self._epochs.since(full))

    def decide(self, full: FullKey, decision: Decision, epoch: Stamp = 0, *, wall_ms: int) -> Change | None:
        """Apply a committed decision: the highest index holds. Raises `PayloadTooLargeError`, `UnavailableError`.

        The engine's journal has the decision, but forgets a removal in time. So the store saves the removal of each key
        that its own journal would bring back.
        """
        version = Version(epoch, decision)
        payload = encode(version)
        if epoch or self._epochs.are_used or decision.newest <= self.newest(full):
            change = self._take(full, version, payload, wall_ms, spare=2, is_committed=True)
        else:  # nearly always: it replaces what is held, and a merge would only take time
            if decision.alive():
                self.check_bytes(full, len(payload), spare=2)
            change = self._keep(full, version, payload)
        ends_saved = full not in self.decided and full in self._slots and self._slots[full].is_saved
        if not ends_saved and full not in self.tombstones.dormant:
            self.unsaved.pop(full, None)
        return change

    def lapse(self, full: FullKey) -> Change | None:
        """Remove a key whose lease ended. All replicas produce the same tombstone."""
        version = decode(self._slots[full].payload)
        assert isinstance(version.state, LWWRegister)
        return self._keep(full, Version(version.epoch, version.state.lapse()))

    def replace(self, full: FullKey, version: Version) -> Change | None:
        """Put a version in place of a higher one that no other replica takes."""
        return self._keep(full, version)

    # reading

    def get(self, full: FullKey) -> StateEntry:
        """The entry of a key. Raises `NotFoundError`."""
        entry = self.entry(full)
        if entry is None:
            raise _missing(full)
        return entry

    def entry(self, full: FullKey) -> StateEntry | None:
        """The entry of a key, if there is one."""
        slot = self._slots.get(full)
        return entry_of(full, slot.payload, slot.revision, self.policies) if slot is not None and slot.alive else None

    def entries(self, prefix: str, beginnings: Mapping[Scope, str], after: Cursor = FIRST) -> Iterator[StateEntry]:
        """The entries whose key begins with `prefix` and whose path as `beginnings` has it for their scope.

        They come by key and scope, after the cursor `after`, and are read lazily.
        """
        for full in self._order.since(prefix, after):
            slot = self._slots.get(full)
            if slot is not None and slot.alive and full.is_within(beginnings):
                yield entry_of(full, slot.payload, slot.revision, self.policies)

    def state(self, full: FullKey) -> AnyState | None:
        """Return the CRDT state of a key, which may be a tombstone."""
        slot = self._slots.get(full)
        return decode(slot.payload).state if slot is not None else None

    def consistency(self, full: FullKey) -> Consistency | None:
        """Return the kind of a key, if it is known. A removed key has one only if it was linearizable."""
        if full in self.decided:
            return "linearizable"
        slot = self._slots.get(full)
        if slot is None or full in self._removed:
            return None
        return "eventual" if slot.alive else "linearizable"

    def payload(self, full: FullKey) -> bytes:
        """The encoded version of a key, removed ones included, for other replicas; empty if nothing is known of it."""
        slot = self._slots.get(full)
        return slot.payload if slot is not None else b""

    def newest(self, full: FullKey) -> int:
        """The index of the last decision about a key; 0 if it has none."""
        if newest := self.decided.get(full):
            return newest
        held = self.state(full)
        return held.newest if isinstance(held, Decision) else 0

    def stamp(self, full: FullKey) -> Stamp:
        """The newest stamp in the version of a key; 0 if nothing is known of it."""
        slot = self._slots.get(full)
        return decode(slot.payload).stamp() if slot is not None else 0

    def revision_of(self, full: FullKey) -> int:
        """The revision that last changed a stored key; 0 if the key was never visible here."""
        return self._slots[full].revision

    def frozen(self) -> Iterator[tuple[FullKey, bytes]]:
        """Return a snapshot of the versions of all keys."""
        return zip(list(self._slots), [slot.payload for slot in self._slots.values()], strict=True)

    # replication and garbage collection

    def merge(self, full: FullKey, payload: bytes, *, wall_ms: int) -> Change | None:
        """Merge another replica's version. This is idempotent.

        A tombstone that is over `TOMBSTONE_MS` old changes nothing either. Raises `ProtocolError` for bytes
        that are no version or are stamped too far ahead, `PayloadTooLargeError` where both sides together are over
        the limit, `UnavailableError` when the store is full; then nothing has changed.
        """
        if payload and payload == self.payload(full):
            return None
        version = arrived(payload, wall_ms)
        self.clock.observe(version.stamp(), wall_ms)
        return self._take(full, version, payload, wall_ms, spare=1)

    def is_news(
        self, full: FullKey, payload: bytes, *, wall_ms: int, refused: Callable[[MpregError], None] | None = None
    ) -> bool:
        """True if `merge` would change something. `refused` gets the error that it would raise."""
        if payload and payload == self.payload(full):
            return False
        try:
            merged = self._merged(full, arrived(payload, wall_ms), payload, wall_ms)
            if merged is not None:
                self._check_size(full, merged[1])
                if merged[0].state.alive():
                    self.check_bytes(full, len(merged[1]), spare=1)
        except MpregError as error:
            if refused is not None:
                refused(error)
            return False
        return merged is not None

    def collect(self, wall_ms: int) -> Sequence[FullKey]:
        """Garbage-collect expired tombstones, oldest first. Return their keys, which must leave gossip too."""
        forgotten = []
        for full in self._removed:
            if not _forgettable(decode(self._slots[full].payload), wall_ms):
                break
            forgotten.append(full)
        return self._forget(forgotten)

    def trim(self, may_forget: Callable[[FullKey], bool]) -> Sequence[FullKey]:
        """Garbage-collect tombstones over their bound, as `collect` does. Call it every few seconds while they are
        busy.
        """
        return self._forget(self.tombstones.trim(may_forget))

    def _forget(self, removed: Sequence[FullKey]) -> Sequence[FullKey]:
        for full in removed:
            del self._slots[full]
            self._removed.pop(full, None)
            self.tombstones.discard(full)
        self._order.remove(removed)
        return removed

    def on_absence(self) -> None:
        """Record that a replica may be offline. Keys that it may hold get dormant tombstones when they are removed."""
        for full in self.tombstones.on_absence():
            slot = self._slots.get(full)
            if slot is not None and not slot.alive:
                self.tombstones.keep_dormant(full, slot.payload)
                self.unsaved[full] = None

    def wake(self) -> Sequence[FullKey]:
        """Reactivate the tombstones for which stale versions arrived. Return their keys, to be published."""
        refuted, self.refuted = self.refuted, {}
        woken = [full for full in refuted if full not in self._slots]
        for full in woken:
            self._keep(full, refuted[full], rounds=WOKEN_ROUNDS)
        return woken

    # persistence

    def known_keys(self) -> Sequence[FullKey]:
        """The keys of a checkpoint: those with a dormant tombstone, oldest first, and all that are held."""
        dormant = self.tombstones.dormant
        return [*dormant, *(full for full in self._slots if full not in dormant)]

    def excerpt(self, keys: Iterable[FullKey]) -> bytes:
        """Return the `snapshot` of some keys as the next record of the store's journal."""
        keys = list(keys)
        for slot in filter(None, map(self._slots.get, keys)):
            slot.is_saved = slot.alive
        return self.snapshot(keys)

    def snapshot(self, keys: Sequence[FullKey]) -> bytes:
        """Return a snapshot of some keys for `restore`. Unknown keys are skipped."""
        asleep = self.tombstones.dormant
        entries = [(full.scope, full.path, slot.payload) for full in keys if (slot := self._slots.get(full))]
        dormant = [(full.scope, full.path, asleep[full]) for full in keys if full in asleep] if asleep else []
        return msgspec.msgpack.encode(Snapshot(self.revision, self.clock.highest, entries, dormant))

    def restore(self, data: bytes, *, wall_ms: int) -> None:
        """Merge a snapshot of an earlier process run or another replica. Raises `ProtocolError`.

        All is checked before anything changes; too many keys, and a value over its limit, raise as in `merge`.
        """
        snapshot, entries = read_snapshot(data)
        versions = [(full, decode_checked(payload), payload) for full, payload in entries]
        dormant = [(full, decode_checked(payload), payload) for full, payload in read_entries(snapshot.dormant)]
        self.clock.resume(snapshot.clock)
        self.history.skip_to(snapshot.revision)
        for full, version, payload in versions:
            self._take(full, version, payload, wall_ms, is_committed=True)
        for full, _, payload in dormant:
            self.tombstones.keep_dormant(full, payload)
        self.dropped.clear()

    def _held(self, full: FullKey, wall_ms: int) -> Version | None:
        """Return the version of a key, or None if it is unknown or an expired tombstone."""
        slot = self._slots.get(full)
        if slot is None:
            return None
        version = decode(slot.payload)
        return None if not slot.alive and _forgettable(version, wall_ms) else version

    def _check_version(self, full: FullKey, alive: bool, expected: str) -> None:
        found = version_of(self._slots[full].payload) if alive else ABSENT
        if found != expected:
            message = f"expected version {expected!r}, got {found!r}; read the key again, then retry"
            raise ConflictError(message, where=full.key)

    def _take(
        self,
        full: FullKey,
        version: Version,
        received: bytes,
        wall_ms: int,
        spare: Spare | None = None,
        *,
        is_committed: bool = False,
    ) -> Change | None:
        """Merge a received version, and store the result if it differs.

        Without `spare`, the store's bounds are not checked. `is_committed` means that the version is from the consensus
        engine or the journal, not from another replica.
        """
        merged = self._merged(full, version, received, wall_ms, is_committed=is_committed)
        if merged is None:
            return None
        if spare is not None and merged[0].state.alive():
            self.check_bytes(full, len(merged[1]), spare)
        if version.epoch and not is_committed and (slot := self._slots.get(full)) is not None:
            self._note_void(full, decode(slot.payload), merged[0].epoch)
        return self._keep(full, *merged)

    def _merged(
        self, full: FullKey, version: Version, received: bytes, wall_ms: int, *, is_committed: bool = False
    ) -> tuple[Version, bytes] | None:
        """Return the merge of the stored and a received version with its encoding, or None if nothing changes."""
        if version.epoch < self._epochs.since(full):
            return None
        held = self._held(full, wall_ms)
        if not is_committed and self._is_stale(full, version, held):
            return None
        if held is None:
            return None if _forgettable(version, wall_ms) else (version, received)
        if not is_committed and self._is_rival(full, held, version):
            return None
        merged = held.merge(version)
        # Bytes stay as they came if they can: a later release may have appended something.
        is_theirs = merged.state is version.state and merged.epoch == version.epoch
        payload = received if is_theirs else encode(merged)
        return (merged, payload) if payload != self._slots[full].payload else None

    def _is_rival(self, full: FullKey, held: Version, other: Version) -> bool:
        ours, theirs = held.state, other.state
        if type(ours) is not Decision or type(theirs) is not Decision or held.epoch != other.epoch:
            return False
        return theirs.newest > ours.newest and self.is_rival(full, ours, theirs)

    def _is_stale(self, full: FullKey, version: Version, held: Version | None) -> bool:
        """True for another replica's version that is older than a tombstone which is no longer active here."""
        kind = self._kind(full, version)
        if not version.state.alive():
            if held is None:
                return self.tombstones.has_no_room(full, version, kind)
            is_ordered = kind != "merging" and kind == self._kind(full, held)
            return not is_ordered and self.tombstones.is_forgotten(full, version, kind)
        if kind == "merging" or (held is not None and (kind == "last" or isinstance(held.state, Decision))):
            return False
        dormant = decode(payload) if (payload := self.tombstones.dormant.get(full)) else None
        is_older = (
            dormant is not None and self._kind(full, dormant) == kind and not dormant.merge(version).state.alive()
        )
        tombstone = dormant if is_older else self.removal_of(full, version) if kind == "decided" else None
        if tombstone is not None:
            self.refuted[full] = tombstone
            self.on_tombstone()
        return tombstone is not None

    def _kind(self, full: FullKey, version: Version) -> Kind:
        return kind_of(version, self._epochs.since(full))

    def check_bytes(self, full: FullKey, size: int, spare: Spare = 0) -> None:
        """Raise `UnavailableError` if a live version of this size would exceed the store's limit."""
        slot = self._slots.get(full)
        more = size - len(slot.payload) if slot is not None and slot.alive else size + len(full.path)
        if more > 0 and self.bytes + more > limits.STATE_BYTES_MAX * (8 + spare) // 8:
            message = f"the store is full: its keys take {self.bytes} of {limits.STATE_BYTES_MAX} bytes; {MAKE_ROOM}"
            raise UnavailableError(message, where=full.key)
        if (slot is None or not slot.alive) and self.keys_used >= limits.STATE_KEYS_MAX * (8 + spare) // 8:
            message = f"the store is full: expected at most {limits.STATE_KEYS_MAX} keys; {MAKE_ROOM}"
            raise UnavailableError(message, where=full.key)

    def _check_size(self, full: FullKey, payload: bytes) -> None:
        if len(payload) > limits.ITEM_BYTES_MAX:
            message = f"expected at most {limits.ITEM_BYTES_MAX} bytes including the key's metadata, got {len(payload)}"
            raise PayloadTooLargeError(message, where=full.key)

    def _note_void(self, full: FullKey, held: Version, epoch: Stamp) -> None:
        if held.epoch < epoch and isinstance(held.state, Decision) and held.state.newest > stamp_ms(epoch):
            self.on_void(full, held.state.newest)

    def _drop_older(self, mark: FullKey) -> None:
        """Drop the versions of earlier epochs after a domain was restored."""
        older = []
        for full in [full for full in self._slots if (full.scope, full.domain) == (mark.scope, mark.domain)]:
            slot = self._slots[full]
            if (version := decode(slot.payload)).epoch < self._epochs.since(full):
                self._note_void(full, version, self._epochs.since(full))
                older.append(full)
                del self._slots[full]
                self.bytes -= _size(full, slot.payload) * slot.alive
                self.tombstones.discard(full)
                for by_key in (self._removed, self.unsaved, self.leased, self.decided):
                    by_key.pop(full, None)
                self.dropped.append(self.history.record(full, True, b""))
        self._order.remove(older)

    def _keep(self, full: FullKey, version: Version, payload: bytes = b"", rounds: int = ROUNDS_MIN) -> Change | None:
        """Store a version. A tombstone stays active for at least `rounds`. Raises if the version is too large."""
        payload, state = payload or encode(version), version.state
        self._check_size(full, payload)
        slot, alive = self._slots.get(full), state.alive()
        if slot is None:
            slot = self._slots[full] = Slot(b"", 0, False, self.tombstones.absences)
            self._order.add(full)
        elif not slot.alive:
            self.tombstones.discard(full)
        was_eventual = type(state) is Decision and full not in self.decided and (slot.alive or full in self._removed)
        if was_eventual and (eventual := decode(slot.payload)).epoch >= version.epoch:  # else a restore replaces it
            self.on_overruled(full, eventual, cast("Decision", state), slot.revision)
        if not alive:
            self._add_tombstone(full, version, payload, slot, rounds)
        if alive and type(state) is Decision:
            self.decided[full] = state.newest
        if alive and slot.alive:
            self.bytes += len(payload) - len(slot.payload)
        else:
            self.bytes += _size(full, payload) * alive - _size(full, slot.payload) * slot.alive
            self._removed.pop(full, None)
        seen = payload != slot.payload and (alive or slot.alive)
        if type(state) is Decision and state.renewed and slot.alive:
            seen = version_of(payload) != version_of(slot.payload)
        slot.payload, slot.alive = payload, alive
        self.unsaved[full] = None
        if self.leased:
            self.leased.pop(full, None)
        if (type(state) is Decision or type(state) is LWWRegister) and state.lease is not None:
            for observer in () if self.leased else self.on_first_lease:
                observer()
            self.leased[full] = state
        if not alive and not isinstance(state, Decision):
            self._removed[full] = None
        if version.epoch and self._epochs.begin(full, version.epoch):
            self._drop_older(full)
        if not seen:
            return None
        change = self.history.record(full, not alive, payload)
        slot.revision = change.revision
        return change

    def _add_tombstone(self, full: FullKey, version: Version, payload: bytes, before: Slot, rounds: int) -> None:
        kind = self._kind(full, version)
        self.decided.pop(full, None)
        self.tombstones.add(full, version, kind, rounds)
        self.on_tombstone()
        if kind != "merging" and before.alive and before.born < self.tombstones.absences:
            self.tombstones.keep_dormant(full, payload)


def _size(full: FullKey, payload: bytes) -> int:
    return len(full.path) + len(payload)


def _missing(full: FullKey) -> NotFoundError:
    return NotFoundError(f"there is no key {full.key!r} in scope {full.scope} ({full.pool})", where=full.key)


def _forgettable(version: Version, wall_ms: int) -> bool:
    """Return True for an expired tombstone. Tombstones of decisions do not expire by time."""
    if version.state.alive() or isinstance(version.state, Decision):
        return False
    return stamp_ms(version.stamp()) + TOMBSTONE_MS < wall_ms
