"""Closes the engine when the pool changes to another one.

The voters decide a final configuration, with `closes` set (`reconfiguration`). Its voters run the usual state transfer,
and then vote on no more keys. One voter proposes the closing record, `End`. It decides the proposals that may have been
chosen but were never completed, and carries a digest of the last decisions of all keys after that. An acceptor votes
for it only if it computes the same digest.

A member has closed when it knows the record and its own decisions have that digest. Until then it fetches what it lacks
from the voters. Many or large proposals need several pieces; the last one has the final digest.
"""

from collections.abc import Callable, Iterable, Sequence
from hashlib import blake2b

import msgspec
from msgspec import Struct

from mpreg_consensus_quorum.initial_state import has_memory
from mpreg_consensus_quorum.ledger import Ledger
from mpreg_consensus_quorum.messages import END_KEY, NOOP, Decision, is_internal
from mpreg_consensus_quorum.proposer import Proposer
from mpreg_consensus_quorum.reader import Reader
from mpreg_consensus_quorum.state import PaxosState
from mpreg_core import DECODE_ERRORS, ConsensusContext, Decided, NodeId, Proposal, ns
from mpreg_core.toolbox import COMPACTION_KEY, begun_ms, committed, encode_horizon, ending, next_number, read_ending

PIECE_BYTES = 64 * 1024
STAGGER_NS = ns(0.1)
"""The voter with the lowest id proposes the closing record at once, and each next one this much later."""

POLL_NS = ns(0.02)
"""Initial interval at which a closing member checks its progress and syncs with the voters. It backs off."""


class End(Struct, frozen=True, array_like=True):
    """One piece of the closing record. `left` has (instance, proposal) pairs to decide. Only the last has `ending`."""

    left: tuple[tuple[int, Proposal], ...]
    digest: bytes
    ending: bytes = b""


_decode = msgspec.msgpack.Decoder(End).decode


class Closure:
    """Drives the close on this member. `learn(now_ns, decision)` is called for each decision in an `End`."""

    def __init__(
        self,
        state: PaxosState,
        proposer: Proposer,
        reader: Reader,
        context: ConsensusContext,
        learn: Callable[[int, Decision], None],
    ) -> None:
        self._state = state
        self._proposer = proposer
        self._reader = reader
        self._context = context
        self._learn = learn
        self._is_due = False
        self._since_ns: int | None = None
        self._tries = self._polls = 0
        state.accepts_end = self._accepts

    def begin(self, now_ns: int) -> None:
        """Start closing."""
        self._is_due = self._state.is_closing = True
        self._state.timers.set(("end", ""), now_ns + 1)

    def advance(self, now_ns: int) -> None:
        """Take the next step: propose the closing record, fetch missing decisions, or emit `Closed`."""
        state = self._state
        if not state.ledger.config.closes or state.is_paused:
            return
        self._since_ns = now_ns if self._since_ns is None else self._since_ns
        pieces = self._pieces()
        for instance, proposal in [each for piece in pieces for each in piece.left]:
            if state.ledger.known(proposal.key) == instance - 1:
                self._learn(now_ns, Decision(instance, proposal, 0, (), ()))
        if not pieces or not pieces[-1].ending:
            self._propose(now_ns, len(pieces))
        elif digest_of(state.ledger) == pieces[-1].digest:
            if self._is_due:
                self._is_due = False
                self._emit_closed(now_ns, pieces[-1])
            state.timers.cancel(("end", ""))
            return
        if self._is_due or pieces:
            self._reader.sync_with_voters()
        self._polls += 1
        state.timers.set(("end", ""), now_ns + state.backoff_ns(POLL_NS * min(self._polls, 5), self._polls))

    def decided(self) -> Sequence[Decided]:
        """The last decision of each key, for the engine that follows, and the horizon if there is one."""
        ledger = self._state.ledger
        horizon = Proposal("compaction-last", COMPACTION_KEY, encode_horizon(ledger.horizon), "-", 0, 1)
        first = [committed(horizon, 1)] if ledger.horizon.floor else []
        return first + [committed(each.proposal, each.index) for each in _last(ledger)]

    def _pieces(self) -> list[End]:
        ledger, found = self._state.ledger, list[End]()
        while (slot := ledger.slots.get(f"{END_KEY}{len(found)}")) is not None and slot.decided is not None:
            found.append(_decode(slot.decided.proposal.value))
        return found

    def _propose(self, now_ns: int, number: int) -> None:
        """Propose the next piece, if it is this voter's turn."""
        state, ids = self._state, sorted(self._state.voter_set.ids)
        assert self._since_ns is not None
        if not state.voter_set.ready or not state.is_voter or self._reader.behind_count:
            return
        if now_ns < self._since_ns + ids.index(state.me) * STAGGER_NS:
            return
        left, size, is_last = list[tuple[int, Proposal]](), 0, True
        for key, slot in sorted(state.ledger.slots.items()):
            if slot.accepted is None or is_internal(key) or self._was_rejected(slot.accepted.proposal):
                continue
            size += len(slot.accepted.proposal.value)
            if left and size > PIECE_BYTES:
                is_last = False
                break
            left.append((slot.known + 1, slot.accepted.proposal))
        value = End(tuple(left), digest_of(state.ledger, left), self._ending(now_ns, ids) if is_last else b"")
        self._tries += 1
        name = f"end-{state.me}-{state.boot:x}-{self._tries}"
        made = Proposal(name, f"{END_KEY}{number}", msgspec.msgpack.encode(value), state.me, 0, ns(1))
        self._proposer.decide(now_ns, made)

    def _ending(self, now_ns: int, voters: Sequence[NodeId]) -> bytes:
        context, config = self._context, self._state.ledger.config
        number = next_number(begun_ms(context), now_ns - context.now_ns, config.cluster.founded_ms)
        return ending(number, voters, config.boot_by_voter())

    def _was_rejected(self, proposal: Proposal) -> bool:
        """True for a proposal that must not be decided, and for the no-op that replaced one."""
        tracked, slot = self._state.tracker.get(proposal.id), self._state.ledger.slots[proposal.key]
        return proposal.id in (NOOP, *slot.refusals) or (tracked is not None and tracked.status == "rejected")

    def _accepts(self, proposal: Proposal) -> bool:
        """True if this node computes the same digest. Otherwise sync with the voters."""
        try:
            end = _decode(proposal.value)
        except DECODE_ERRORS:
            return False
        slots = self._state.ledger.slots
        are_refused = any(each.key in slots and each.id in slots[each.key].refusals for _, each in end.left)
        if not are_refused and not self._state.is_paused and digest_of(self._state.ledger, end.left) == end.digest:
            return True
        self._reader.sync_with_voters()
        return False

    def _emit_closed(self, now_ns: int, end: End) -> None:
        """Emit `Closed`. Undecided local proposals and reads go to the next engine."""
        state, reads = self._state, self._reader.close()
        self._proposer.close(now_ns)
        state.out.flush()  # the next engine may not wait for a record of this one
        event = read_ending(end.ending)
        state.out.emit(event.closed(state.me, state.boot, reads, has_memory=has_memory(self._context)))


def _last(ledger: Ledger) -> Iterable[Decision]:
    """The last decision of each key, by key."""
    return (
        slot.decided for key, slot in sorted(ledger.slots.items()) if slot.decided is not None and not is_internal(key)
    )


def digest_of(ledger: Ledger, left: Iterable[tuple[int, Proposal]] = ()) -> bytes:
    """Return a digest of the last decision of each key, as it will be once `left` is decided."""
    last = {each.proposal.key: each for each in _last(ledger)}
    for instance, proposal in left:
        if ledger.known(proposal.key) == instance - 1:
            last[proposal.key] = Decision(instance, proposal, 0, (), ())
    digest = blake2b(digest_size=16)
    for key, each in sorted(last.items()):
        digest.update(f"{key}\0{each.index}\0{each.proposal.id}\n".encode())
    return digest.digest()
