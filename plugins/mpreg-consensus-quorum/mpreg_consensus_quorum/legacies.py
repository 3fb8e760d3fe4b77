"""What the voters of the list before leave to this one, who votes in the next: their decisions and their last votes."""

from collections import defaultdict

from mpreg_consensus_quorum.desk import Desk
from mpreg_consensus_quorum.messages import VOTERS_KEY, Accepted, Handover, Legacy, Open, is_key, nothing
from mpreg_consensus_quorum.reader import Reader
from mpreg_consensus_quorum.records import Voted
from mpreg_consensus_quorum.voter import is_plausible_vote
from mpreg_core import NodeId

PATIENCE = 8
"""How many times each voter of the list before is asked if all are to answer."""


class Source:
    """A voter of the list before, and what it said of the keys where it is ahead of this node, or has voted."""

    def __init__(self, boot: int = 0) -> None:
        self.boot = boot
        self.upto = 0
        self.complete = False
        self.is_active = False
        self.ahead: dict[str, int] = {}
        self.open: dict[str, tuple[int, Accepted]] = {}


class Legacies:
    """What each of the voters before told, and whether it is enough."""

    def __init__(self, desk: Desk, reader: Reader) -> None:
        self._desk = desk
        self._reader = reader
        self._sources: dict[NodeId, Source] = {}
        self._asked = 0

    def begin(self, before: tuple[NodeId, ...]) -> None:
        """These are to tell. Of one that told before, only what is new since."""
        self._sources = {node: self._sources.get(node, Source()) for node in before}
        for source in self._sources.values():
            source.complete = source.is_active = False
        self._asked = 0

    def ask(self) -> None:
        """Ask whoever has not told."""
        self._asked += 1
        for node, source in sorted(self._sources.items()):
            if node != self._desk.me and (not source.complete or self._was_away):
                self._ask(node, source)

    def _ask(self, node: NodeId, source: Source) -> None:
        self._desk.out.answer(node, Handover(self._desk.electorate.stamp, source.boot, source.upto))

    def on_legacy(self, sender: NodeId, message: Legacy) -> bool:
        """What a voter of the list before did. A key it speaks of again is as it says last."""
        electorate, source = self._desk.electorate, self._sources.get(sender)
        is_due = message.stamp == electorate.stamp and not electorate.ready
        if is_due and source is not None and source.boot != message.boot:
            self._sources[sender] = source = Source(message.boot)
        is_next = source is not None and message.since <= source.upto <= message.upto
        if not is_due or source is None or not is_next or not self._are_plausible(message.entries):
            self._desk.drop("stale")
            return False
        for entry in message.entries:
            if entry.key == VOTERS_KEY:  # the voters before had no vote on the list after this one
                continue
            source.open.pop(entry.key, None)
            if entry.decided > self._desk.ledger.known(entry.key):
                source.ahead[entry.key] = entry.decided
                self._reader.on_gap(entry.key, entry.decided, sender)
            if entry.accepted is not None:
                source.open[entry.key] = (entry.decided + 1, entry.accepted)
        source.upto = message.upto
        source.complete, source.is_active = not message.more, message.is_active
        if message.more:
            self._ask(sender, source)
        return True

    def _are_plausible(self, entries: tuple[Open, ...]) -> bool:
        number_max = self._desk.number_max
        return all(
            is_key(entry.key)
            and 0 <= entry.decided <= number_max
            and is_plausible_vote(entry.key, entry.accepted, number_max)
            for entry in entries
        )

    def leave(self, heir: NodeId, message: Handover) -> bool:
        """Tell a voter of the next list what was done here. False if this node does not know that list yet."""
        desk, seat, stamp = self._desk, self._desk.ledger.seat, message.stamp
        if stamp.epoch > seat.epoch:
            return False
        if seat.active < stamp.epoch - 1:
            desk.drop("not_active")
        else:
            since = message.since if message.boot == desk.boot else 0
            entries, upto, more = desk.ledger.legacy(since)
            desk.out.answer(heir, Legacy(stamp, desk.boot, since, upto, more, entries, seat.active >= stamp.epoch))
        return True

    def are_enough(self) -> bool:
        """True if one at least of those who told is in every set of the voters before that may have chosen a value.

        If operators vote, all others are waited for, too: they know whether a proposal still needs votes.

        A voter that was away for the list before has nothing to tell itself. One voter of the present list that has
        taken over is enough for it. Otherwise, two voters of three could not go on after a compaction.
        """
        told, sources = self._told(), len(self._sources)
        if self._was_away and any(it.is_active and it.complete and not it.ahead for it in self._sources.values()):
            return True
        is_patient = not self._desk.votes_alone and self._asked < PATIENCE
        return bool(sources) and told >= (sources if is_patient else sources - self._needed + 1)

    @property
    def _was_away(self) -> bool:
        seat = self._desk.ledger.seat
        return seat.generation > 0 and seat.active < seat.epoch - 1 and self._desk.me in seat.before

    @property
    def _needed(self) -> int:
        return self._desk.electorate.needed_of(len(self._sources))

    def _told(self) -> int:
        ledger, told = self._desk.ledger, 0
        for node, source in self._sources.items():
            if node == self._desk.me:
                told += ledger.seat.active >= ledger.seat.epoch - 1
                continue
            while source.ahead:  # one that is missing is enough to know
                key, decided = source.ahead.popitem()
                if ledger.known(key) < decided:
                    source.ahead[key] = decided
                    break
            told += source.complete and not source.ahead
        return told

    def take_over(self) -> None:
        """Hold what they voted for as if it were this node's vote: of each key that of the highest ballot.

        If operators vote, and too few voted for that, nothing was chosen. Then this node's vote is for nothing.
        """
        desk, ledger, untold = self._desk, self._desk.ledger, len(self._sources) - self._told()
        votes = defaultdict[str, list[Accepted]](list)
        for source in self._sources.values():
            for key, (instance, accepted) in source.open.items() if source.complete else ():
                if instance == ledger.known(key) + 1 and not (self._was_away and accepted.epoch == ledger.seat.epoch):
                    votes[key].append(accepted)
        for key, told in sorted(votes.items()):
            own = slot.accepted if (slot := ledger.slots.get(key)) else None
            best = max(told, key=lambda each: each.ballot)
            if own is not None and own.ballot >= best.ballot:
                continue
            same = sum(each is not None and each.proposal.id == best.proposal.id for each in (own, *told))
            may_be_chosen = desk.votes_alone or same + untold >= self._needed
            proposal = best.proposal if may_be_chosen else nothing(key, desk.me)
            record = Voted(ledger.known(key) + 1, best.ballot, proposal, best.epoch)
            ledger.apply(record)
            desk.out.persist(record)
        for source in self._sources.values():  # the next list asks only for what is new since
            source.open = {key: vote for key, vote in source.open.items() if vote[0] > ledger.known(key)}
