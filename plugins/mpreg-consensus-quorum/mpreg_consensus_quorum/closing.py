"""The end of the engine: a last list of voters, and its only decision.

The voters decide on one more list, which `closes` (`seating`). As with each list, its voters first gather what those
before have decided and voted for. Then nobody votes about keys any more. One voter proposes the **end**: the proposals
that may have been chosen and that nobody has finished, which are decided by it; and a digest of all last decisions
after that. The others vote for it only if they come to the same digest, so they know all that it stands for.

A member has closed if it knows the end, and its own decisions have that digest. If they have not, it asks the voters
for what it lacks. Many or large proposals need several pieces of an end; the last one has the digest of all.
"""

from collections.abc import Callable, Iterable, Sequence
from hashlib import blake2b

import msgspec
from msgspec import Struct

from mpreg_consensus_quorum.desk import Desk
from mpreg_consensus_quorum.following import has_memory
from mpreg_consensus_quorum.ledger import Ledger
from mpreg_consensus_quorum.messages import END_KEY, Decision, is_own
from mpreg_consensus_quorum.proposer import Proposer
from mpreg_consensus_quorum.reader import Reader
from mpreg_core import ConsensusContext, Decided, NodeId, Proposal, ns
from mpreg_core.toolbox import COMPACTION_KEY, begun_ms, committed, encode_horizon, ending, next_number, read_ending

PIECE_BYTES = 64 * 1024
TURN_NS = ns(0.1)
"""The first voter by name proposes the end at once, each other one so much later."""

LOOK_NS = ns(0.02)
"""After this time, a member that closes looks again, and asks for what it lacks: later each time."""


class End(Struct, frozen=True, array_like=True):
    """A piece of the end. `left`: proposals with their instances. Without `ending`, more pieces follow."""

    left: tuple[tuple[int, Proposal], ...]
    digest: bytes
    ending: bytes = b""


_decode = msgspec.msgpack.Decoder(End).decode


class Closing:
    """This member's way out. `learn(now_ns, decision)` is called with what the end decides."""

    def __init__(
        self,
        desk: Desk,
        proposer: Proposer,
        reader: Reader,
        context: ConsensusContext,
        learn: Callable[[int, Decision], None],
    ) -> None:
        self._desk = desk
        self._proposer = proposer
        self._reader = reader
        self._context = context
        self._learn = learn
        self._is_due = False
        self._since_ns: int | None = None
        self._tries = self._looks = 0
        desk.agrees_to_end = self._agrees

    def begin(self, now_ns: int) -> None:
        """The node wants another engine."""
        self._is_due = self._desk.is_closing = True
        self._desk.timers.set(("end", ""), now_ns + 1)

    def go_on(self, now_ns: int) -> None:
        """Look what is next: to propose the end, to find out what is missing, or to say that it is over."""
        desk = self._desk
        if not desk.ledger.seat.closes or desk.is_paused:
            return
        self._since_ns = now_ns if self._since_ns is None else self._since_ns
        pieces = self._pieces()
        for instance, proposal in [each for piece in pieces for each in piece.left]:
            if desk.ledger.known(proposal.key) == instance - 1:
                self._learn(now_ns, Decision(instance, proposal, 0, (), ()))
        if not pieces or not pieces[-1].ending:
            self._propose(now_ns, len(pieces))
        elif digest_of(desk.ledger) == pieces[-1].digest:
            if self._is_due:
                self._is_due = False
                self._tell(now_ns, pieces[-1])
            desk.timers.cancel(("end", ""))
            return
        if self._is_due or pieces:
            self._reader.look_around()
        self._looks += 1
        desk.timers.set(("end", ""), now_ns + desk.wait_ns(LOOK_NS * min(self._looks, 5), self._looks))

    def decided(self) -> Sequence[Decided]:
        """The last decision of each key, for the engine that follows, and the horizon if there is one."""
        ledger = self._desk.ledger
        horizon = Proposal("compaction-last", COMPACTION_KEY, encode_horizon(ledger.horizon), "-", 0, 1)
        first = [committed(horizon, 1)] if ledger.horizon.floor else []
        return first + [committed(each.proposal, each.index) for each in _last(ledger)]

    def _pieces(self) -> list[End]:
        ledger, found = self._desk.ledger, list[End]()
        while (slot := ledger.slots.get(f"{END_KEY}{len(found)}")) is not None and slot.decided is not None:
            found.append(_decode(slot.decided.proposal.value))
        return found

    def _propose(self, now_ns: int, number: int) -> None:
        """Have the next piece decided, if it is this voter's turn."""
        desk, ids = self._desk, sorted(self._desk.electorate.ids)
        assert self._since_ns is not None
        if not desk.electorate.ready or not desk.is_voter or self._reader.behind_count:
            return
        if now_ns < self._since_ns + ids.index(desk.me) * TURN_NS:
            return
        left, size, is_last = list[tuple[int, Proposal]](), 0, True
        for key, slot in sorted(desk.ledger.slots.items()):
            if slot.accepted is None or is_own(key) or self._was_rejected(slot.accepted.proposal):
                continue
            size += len(slot.accepted.proposal.value)
            if left and size > PIECE_BYTES:
                is_last = False
                break
            left.append((slot.known + 1, slot.accepted.proposal))
        value = End(tuple(left), digest_of(desk.ledger, left), self._ending(now_ns, ids) if is_last else b"")
        self._tries += 1
        name = f"end-{desk.me}-{desk.boot:x}-{self._tries}"
        made = Proposal(name, f"{END_KEY}{number}", msgspec.msgpack.encode(value), desk.me, 0, ns(1))
        self._proposer.decide(now_ns, made)

    def _ending(self, now_ns: int, voters: Sequence[NodeId]) -> bytes:
        context, seat = self._context, self._desk.ledger.seat
        number = next_number(begun_ms(context), now_ns - context.now_ns, seat.cluster.founded_ms)
        return ending(number, voters, seat.lives())

    def _was_rejected(self, proposal: Proposal) -> bool:
        tracked, slot = self._desk.tracker.get(proposal.id), self._desk.ledger.slots[proposal.key]
        return proposal.id in slot.noes or (tracked is not None and tracked.status == "rejected")

    def _agrees(self, proposal: Proposal) -> bool:
        """True if this node comes to the same decisions. If it does not, it lacks some, and looks around."""
        try:
            end = _decode(proposal.value)
        except msgspec.MsgspecError:
            return False
        slots = self._desk.ledger.slots
        are_refused = any(each.key in slots and each.id in slots[each.key].noes for _, each in end.left)
        if not are_refused and not self._desk.is_paused and digest_of(self._desk.ledger, end.left) == end.digest:
            return True
        self._reader.look_around()
        return False

    def _tell(self, now_ns: int, end: End) -> None:
        """All is known here. What was proposed here and not decided is for the next engine."""
        desk, reads = self._desk, self._reader.close()
        self._proposer.close(now_ns)
        desk.out.write()  # the next engine may not wait for a record of this one
        event = read_ending(end.ending)
        desk.out.emit(event.closed(desk.me, desk.boot, reads, has_memory=has_memory(self._context)))


def _last(ledger: Ledger) -> Iterable[Decision]:
    """The last decision of each key, by key."""
    return (slot.decided for key, slot in sorted(ledger.slots.items()) if slot.decided is not None and not is_own(key))


def digest_of(ledger: Ledger, left: Iterable[tuple[int, Proposal]] = ()) -> bytes:
    """What all last decisions are, once those that are `left` are decided, too."""
    last = {each.proposal.key: each for each in _last(ledger)}
    for instance, proposal in left:
        if ledger.known(proposal.key) == instance - 1:
            last[proposal.key] = Decision(instance, proposal, 0, (), ())
    digest = blake2b(digest_size=16)
    for key, each in sorted(last.items()):
        digest.update(f"{key}\0{each.index}\0{each.proposal.id}\n".encode())
    return digest.digest()
