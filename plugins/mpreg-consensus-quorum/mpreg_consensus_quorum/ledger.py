"""The durable state of each key: its decisions, and this acceptor's promises, accepted values and refusals.

Each key has its own sequence of Paxos instances, which begins above the floor of the last compaction. Only the instance
after the last known decision is open. The acceptor follows single-decree Paxos (Lamport, "Paxos Made Simple", 2001,
section 2.2): it accepts no ballot below the promised one, and keeps its accepted value until the instance is decided.

Changes go through `apply`, also when the journal is replayed. The caller makes the record durable before it responds.
"""

from bisect import bisect_right
from collections import OrderedDict
from collections.abc import Container, Iterable
from hashlib import blake2b

from mpreg_consensus_quorum.messages import (
    INVENTORY_MAX,
    NO_BALLOT,
    NOOP,
    PAGE_BYTES,
    PAGE_BYTES_MAX,
    TRANSFER_BYTES_MAX,
    VOTERS_KEY,
    Accept,
    Accepted,
    Ballot,
    Decision,
    InventoryEntry,
    TransferEntry,
    first_round,
    is_internal,
    is_key,
)
from mpreg_consensus_quorum.records import (
    NO_CONFIG,
    Checkpoint,
    ConfigRecord,
    ManualVote,
    Promised,
    Rebased,
    Record,
    RecordBatch,
    Refused,
    SlotRecord,
    Voted,
)
from mpreg_core import Horizon, NodeId, Proposal
from mpreg_core.toolbox import COMPACTION_KEY, ENGINE_BYTES_MAX, ENGINE_KEYS_MAX

HELD_BYTES_MAX = ENGINE_BYTES_MAX
"""Limit on the size of all keys and values. Above it, the acceptor accepts nothing that adds to it.

Deletions, and values no larger than those that they replace, are still accepted, so that a full pool can shrink.
"""

RECENT_BYTES_MAX = 4 * 1024 * 1024
"""Values of the recent decisions, which are kept beside the last one of each key."""

REFUSALS_MAX = 64
"""Limit on refused proposals per instance. Further ones get no response."""

CHECKPOINT_BYTES_MIN = 256 * 1024
"""The journal grows by at least this much between two checkpoints."""

_SLOT_BYTES = 128
_ENTRY_BYTES = 20
_LOG_STALE_MAX = 1_024


class Slot:
    """One key: its last decision, and the acceptor's state for the open instance, `known + 1`.

    A decision resets all fields of the open instance.
    """

    __slots__ = ("accepted", "base", "decided", "digest", "held", "known", "losses", "promised", "refusals", "round")

    def __init__(self, base: int = 0) -> None:
        self.base = base
        """The key's first instance is `base + 1`."""
        self.decided: Decision | None = None
        self.known = base
        """The last instance that is known as decided: that of `decided`, or else `base`."""
        self.digest = 0
        """The share of `decided` in `Ledger.digest`."""
        self.promised: Ballot = NO_BALLOT
        """The highest ballot promised or accepted. Durable. It never decreases within the instance."""
        self.accepted: Accepted | None = None
        """The value accepted last. Durable. Its ballot is at most `promised`."""
        self.refusals: list[str] = []
        """Ids of the proposals refused in this instance. Durable."""
        self.held: Accept | None = None
        """An `Accept` whose vote is deferred, for the operator or until this node knows more. Volatile."""
        self.round = 0
        """The highest round used here or seen in a `Nack`. The next local ballot is higher. Volatile."""
        self.losses = 0
        """The instances that this node's proposals have lost since one of them won. Volatile."""

    def rebase(self, base: int) -> None:
        """Set `base`."""
        self.base, self.known = base, self.decided.instance if self.decided else base

    @property
    def may_be_chosen(self) -> bool:
        """True if the last accepted value is a proposal, and not the no-op."""
        return self.accepted is not None and self.accepted.proposal.id != NOOP

    @property
    def decided_bytes(self) -> int:
        """Size of the decided value."""
        return len(self.decided.proposal.value) if self.decided else 0

    def value_bytes(self) -> int:
        """Bytes of the values held."""
        decided = len(self.decided.proposal.value) if self.decided else 0
        return decided + (len(self.accepted.proposal.value) if self.accepted else 0)


class Ledger:
    """All slots, the recent decisions, and a log of the keys that changed in this process run.

    `config` is the durable configuration. `generation` counts the compactions applied here. `tombstones` maps each
    deleted key to the index of its deletion. `digest` is the XOR of a hash of the last decided instance of each
    non-internal key.
    """

    def __init__(self, recent_max: int, records: Iterable[Record]) -> None:
        self.manual_votes: OrderedDict[str, bool] = OrderedDict()
        self._recent_max = recent_max
        self._sequence = 0
        self._clear()
        for record in records:
            self.apply(record)

    def _clear(self) -> None:
        self.slots: dict[str, Slot] = {}
        self.recent: OrderedDict[tuple[str, int], Decision] = OrderedDict()
        self.config = NO_CONFIG
        self.held_bytes = 0
        self._recent_bytes = 0
        self._changes: list[tuple[int, str]] = []
        self._changed: dict[str, int] = {}
        self.own: list[Slot] = []
        self.generation = 0
        self.horizon = Horizon()
        self.tombstones: dict[str, int] = {}
        self.digest = 0

    @property
    def boot(self) -> int:
        """The number of this process run. It only grows."""
        return self.config.boot

    # reading

    def known(self, key: str) -> int:
        """The last instance of a key that is known as decided here."""
        slot = self.slots.get(key)
        return slot.known if slot else self._base(key)

    def _base(self, key: str) -> int:
        return 0 if not self.horizon.floor or is_internal(key) else self.horizon.floor

    def newest(self, key: str) -> int:
        """The index of the last decision of a key that is known here, 0 for none."""
        slot = self.slots.get(key)
        return slot.decided.index if slot and slot.decided else 0

    def has_room(self, key: str, value_bytes: int) -> bool:
        """True if a value of that size may be added for a key."""
        return key in self.slots or (
            len(self.slots) < ENGINE_KEYS_MAX and self.held_bytes + _SLOT_BYTES + value_bytes <= HELD_BYTES_MAX
        )

    def has_bytes(self, slot: Slot, proposal: Proposal) -> bool:
        """True if there is room for a proposal's value, or if it makes nothing larger."""
        size, decided = len(proposal.value), len(slot.decided.proposal.value) if slot.decided else 0
        return size <= decided or self.held_bytes + size <= HELD_BYTES_MAX or proposal.gone or is_internal(proposal.key)

    def holds(self, key: str) -> bool:
        """True if a key has a decision here, or was exempt from the last compaction."""
        slot = self.slots.get(key)
        return slot is not None and (slot.decided is not None or slot.base < self.horizon.floor)

    def digest_without(self, keys: Iterable[str]) -> int:
        """`digest`, as if these keys had no decision."""
        digest = self.digest
        for key in dict.fromkeys(keys):
            if (slot := self.slots.get(key)) is not None:
                digest ^= slot.digest
        return digest

    def decisions_after(self, key: str, after: int) -> list[Decision]:
        """The decisions of a key after an instance that are still held, in order; the last one always is."""
        slot = self.slots.get(key)
        if slot is None or slot.decided is None or slot.decided.instance <= after:
            return []
        found = [d for (k, instance), d in self.recent.items() if k == key and after < instance < slot.known]
        return [*sorted(found, key=lambda d: d.instance), slot.decided]

    def all_decisions(self) -> list[Decision]:
        """Every decision held, those of one key in order."""
        last = {id(d) for d in self.recent.values()}
        old = [s.decided for _, s in sorted(self.slots.items()) if s.decided is not None and id(s.decided) not in last]
        return [*old, *self.recent.values()]

    def open_keys(self, of: Container[NodeId] | None = None) -> list[str]:
        """Return the keys with an accepted but undecided proposal, of any proposer or `of` these. Not `VOTERS_KEY`."""
        return [
            key
            for key, slot in self.slots.items()
            if slot.accepted and slot.may_be_chosen and key != VOTERS_KEY
            if of is None or slot.accepted.ballot.proposer in of
        ]

    def inventory(self, since: int, page_bytes: int = 0) -> tuple[tuple[InventoryEntry, ...], int, bool]:
        """Return a page of the keys changed after `since`: entries, the new cursor, and whether more follow."""
        entries: list[InventoryEntry] = []
        left = min(page_bytes, PAGE_BYTES_MAX) if page_bytes > 0 else PAGE_BYTES
        start = bisect_right(self._changes, (since, "\U0010ffff"))
        for at in range(start, len(self._changes)):
            sequence, key = self._changes[at]
            if left <= 0 or (not page_bytes and len(entries) == INVENTORY_MAX):
                return tuple(entries), sequence - 1, True
            if self._changed[key] == sequence:
                slot = self.slots[key]
                left -= _ENTRY_BYTES + len(key.encode())
                open_epoch = slot.accepted.epoch if slot.accepted and slot.may_be_chosen else None
                entries.append(InventoryEntry(key, slot.known, open_epoch, slot.decided_bytes))
        return tuple(entries), self._sequence, False

    def transfer_page(self, since: int, held: int = 0) -> tuple[tuple[TransferEntry, ...], int, bool]:
        """Return a page like `inventory`, but with the accepted values, the promises and a limit in bytes.

        Up to the cursor `held`, it leaves out the keys that have only a decision.
        """
        entries: list[TransferEntry] = []
        value_bytes = 0
        start = bisect_right(self._changes, (since, "\U0010ffff"))
        for at in range(start, len(self._changes)):
            sequence, key = self._changes[at]
            if self._changed[key] != sequence:
                continue
            slot = self.slots[key]
            if sequence <= held and slot.accepted is None and slot.promised == NO_BALLOT:
                continue
            value_bytes += len(slot.accepted.proposal.value) if slot.accepted else 0
            if len(entries) == INVENTORY_MAX or (entries and value_bytes > TRANSFER_BYTES_MAX):
                return tuple(entries), sequence - 1, True
            entries.append(TransferEntry(key, slot.known, slot.accepted, slot.promised, slot.decided_bytes))
        return tuple(entries), self._sequence, False

    # changing

    def slot(self, key: str) -> Slot:
        """The slot of a key, made when it is new."""
        slot = self.slots.get(key)
        if slot is None:
            assert is_key(key)
            slot = self.slots[key] = Slot(self._base(key))
            self.held_bytes += _SLOT_BYTES + len(key)
            if is_internal(key):
                self.own.append(slot)
        return slot

    def apply(self, record: Record) -> None:
        """Apply a record. One about an instance that is no longer open changes nothing."""
        match record:
            case Decision():
                self._decide(record)
            case Voted():
                self._vote(record)
            case Promised(key, instance, ballot):
                slot = self.slot(key)
                if instance == slot.known + 1:
                    slot.promised = max(slot.promised, ballot)
                    if ballot.round >= first_round(max(self.config.active, 2) + 1):  # later voters need it
                        self._touch(key, 0)
            case Refused(key, instance, proposal_id):
                slot = self.slot(key)
                if instance == slot.known + 1 and proposal_id not in slot.refusals:
                    slot.refusals.append(proposal_id)
            case ManualVote(proposal_id, yes):
                self.manual_votes[proposal_id] = yes
                if len(self.manual_votes) > self._recent_max:
                    self.manual_votes.popitem(last=False)
            case ConfigRecord():
                self.config = record
            case Rebased():
                self._rebase(record)
            case Checkpoint():
                self._restore(record)
            case RecordBatch(records):
                for each in records:
                    self.apply(each)

    def reset(self, config: ConfigRecord) -> None:
        """Discard everything but the manual votes, and adopt this configuration."""
        self._clear()
        self.apply(config)

    def checkpoint(self) -> Checkpoint:
        """Return one record with the whole state."""
        slots = (
            SlotRecord(key, slot.decided, slot.promised, slot.accepted, tuple(slot.refusals), slot.base)
            for key, slot in self.slots.items()
        )
        manual_votes = (ManualVote(proposal, yes) for proposal, yes in self.manual_votes.items())
        recent = tuple(self.recent.values())
        return Checkpoint(self.config, tuple(slots), recent, tuple(manual_votes), self.generation, self.horizon)

    def _vote(self, vote: Voted) -> None:
        proposal = vote.proposal
        slot = self.slot(proposal.key)
        if vote.instance != slot.known + 1:
            return
        before = len(slot.accepted.proposal.value) if slot.accepted else 0
        slot.promised = max(slot.promised, vote.ballot)
        slot.accepted = Accepted(vote.ballot, proposal, vote.epoch)
        if proposal.id in slot.refusals:  # a state transfer overrides a refusal
            slot.refusals.remove(proposal.id)
        self._touch(proposal.key, len(proposal.value) - before)

    def _decide(self, decision: Decision) -> None:
        key = decision.proposal.key
        slot = self.slot(key)
        if decision.instance <= slot.known:
            return
        before = slot.value_bytes()
        self._set_last(key, slot, decision)
        slot.promised, slot.accepted = NO_BALLOT, None
        slot.refusals, slot.held, slot.round = [], None, 0
        if key not in (VOTERS_KEY, COMPACTION_KEY):  # only their last decision matters
            self._remember(decision)
        self._touch(key, len(decision.proposal.value) - before)

    def _set_last(self, key: str, slot: Slot, decision: Decision | None) -> None:
        if not is_internal(key):
            before, slot.digest = slot.digest, _digest(decision)
            self.digest ^= before ^ slot.digest
            if decision is not None and decision.proposal.gone:
                self.tombstones[key] = decision.index
            else:
                self.tombstones.pop(key, None)
        slot.decided, slot.known = decision, decision.instance if decision else slot.base

    def _rebase(self, record: Rebased) -> None:
        for key in record.dropped:
            if (slot := self.slots.pop(key, None)) is not None:
                self.held_bytes -= _SLOT_BYTES + len(key) + slot.value_bytes()
                self._set_last(key, slot, None)
                self._changed.pop(key, None)
        self._changes = [change for change in self._changes if self._changed.get(change[1]) == change[0]]
        for name in [name for name in self.recent if name[0] not in self.slots]:
            self._recent_bytes -= len(self.recent.pop(name).proposal.value)
        for key, base in record.bases:
            self.slot(key).rebase(base)
            self._touch(key, 0)
        self.generation, self.horizon = record.generation, record.horizon

    def _remember(self, decision: Decision) -> None:
        self.recent[decision.proposal.key, decision.instance] = decision
        self._recent_bytes += len(decision.proposal.value)
        while len(self.recent) > self._recent_max or self._recent_bytes > RECENT_BYTES_MAX:
            self._recent_bytes -= len(self.recent.popitem(last=False)[1].proposal.value)

    def _touch(self, key: str, value_bytes: int) -> None:
        self.held_bytes += value_bytes
        self._sequence += 1
        self._changed[key] = self._sequence
        self._changes.append((self._sequence, key))
        if len(self._changes) > 2 * len(self._changed) + _LOG_STALE_MAX:
            self._changes = [change for change in self._changes if self._changed[change[1]] == change[0]]

    def _restore(self, record: Checkpoint) -> None:
        self.config, self.generation, self.horizon = record.config, record.generation, record.horizon
        for saved in record.slots:
            slot = self.slot(saved.key)
            self._set_last(saved.key, slot, saved.decided)
            slot.rebase(saved.base)
            slot.promised, slot.accepted = saved.promised, saved.accepted
            slot.refusals = list(saved.refusals)
            if slot.accepted or self.holds(saved.key) or slot.promised.round >= first_round(3):
                self._touch(saved.key, slot.value_bytes())
        for decision in record.recent:
            slot = self.slot(decision.proposal.key)
            # one object for one decision, so that it is not counted twice
            kept = slot.decided if slot.known == decision.instance and slot.decided is not None else decision
            self._remember(kept)
        for manual_vote in record.manual_votes:
            self.manual_votes[manual_vote.proposal] = manual_vote.yes


def _digest(decision: Decision | None) -> int:
    if decision is None:
        return 0
    name = b"%d %b" % (decision.instance, decision.proposal.key.encode())
    return int.from_bytes(blake2b(name, digest_size=8).digest())


def checkpoint_due(journal_bytes: int, checkpoint_bytes: int) -> bool:
    """True if the records since the last checkpoint outweigh it, so that rewriting costs a constant share."""
    return journal_bytes > max(CHECKPOINT_BYTES_MIN, 2 * checkpoint_bytes)
