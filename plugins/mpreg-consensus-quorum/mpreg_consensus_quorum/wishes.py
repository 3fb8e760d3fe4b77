"""Whom this node wants to vote: the members at home in its pool that did not leave. It votes for no other list."""

from collections.abc import Sequence

from mpreg_consensus_quorum.desk import Desk
from mpreg_consensus_quorum.messages import WIRE, Roll, Seats
from mpreg_core import NS_PER_S, Member, NodeId

JOIN_NS = 60 * NS_PER_S
"""If there are `FEW` voters already, a newcomer to a pool that has formed first stays for so long.

So a crowd that comes and goes takes no majority along.
"""

FEW = 3


class Wishes:
    """`ids` are to vote, as the node says. Those in `gone` failed or left. `boots`: member -> the life that it told.

    `leavers` said that they give up their votes. A node that leaves hears it from them alone.
    """

    def __init__(self, desk: Desk, started_ns: int) -> None:
        self._desk = desk
        self.ids: tuple[NodeId, ...] = ()
        self.gone: set[NodeId] = set()
        self.boots: dict[NodeId, int] = {}
        self.leavers: set[NodeId] = set()
        self._met: set[NodeId] = set()
        self._due_ns: dict[NodeId, int] = {}
        self._unmet_ns = started_ns + JOIN_NS

    def on_members(self, members: Sequence[Member]) -> None:
        """Whom not to wait for, and who is of an older version."""
        older, cannot_compact = self._desk.electorate.older, self._desk.electorate.cannot_compact
        for member in members:
            self._met.add(member.id)
            (self.gone.add if member.status in ("failed", "left") else self.gone.discard)(member.id)
            ours = (each for each in member.speaks if (each.family, each.strategy) == ("consensus", "quorum"))
            wire = min((each.wire_max for each in ours), default=WIRE)
            (older.add if wire < 3 else older.discard)(member.id)
            (cannot_compact.add if wire < 4 else cannot_compact.discard)(member.id)

    def change(self, ids: Sequence[NodeId], due_ns: int) -> None:
        """The node says who is to vote. Newcomers are due at `due_ns`."""
        self.ids = tuple(sorted(set(ids)))
        concerned = {*ids, *self._desk.electorate.ids}
        self._met -= self.gone - concerned
        self._desk.electorate.older -= self.gone - concerned
        self._desk.electorate.cannot_compact -= self.gone - {*ids}
        self.gone &= concerned
        self.leavers &= concerned
        self.boots = {node: boot for node, boot in self.boots.items() if node in concerned}
        self._due_ns = {node: self._due_ns.get(node, due_ns) for node in self.ids}

    def hear(self, member: NodeId, seats: Seats) -> bool:
        """What a member says of itself. True if that is new."""
        if seats.leaves:  # if it is to vote all the same, it is asked again
            is_new = member not in self.leavers
            self.leavers.add(member)
            self.boots.pop(member, None)
        else:
            is_new = self.boots.get(member) != seats.boot
            self.leavers.discard(member)
            self.boots[member] = seats.boot
        return is_new

    def here(self) -> list[NodeId]:
        """Those that did not fail."""
        return [node for node in self.ids if node not in self.gone]

    def newcomers(self, now_ns: int) -> list[NodeId]:
        """Members that are to be made voters now."""
        ids = self._desk.electorate.ids
        return [node for node in self.here() if node not in ids and (len(ids) < FEW or self._due_ns[node] <= now_ns)]

    def target(self, now_ns: int) -> Roll | None:
        """The list that is wanted: whoever votes and stays, and newcomers that were heard of; None for the same."""
        desk, ids = self._desk, self._desk.electorate.ids
        kept = self._kept(now_ns)
        new = [node for node in self.newcomers(now_ns) if node in self.boots or node == desk.me]
        target = tuple(sorted(kept + new[: max(0, desk.voters_max - len(kept))]))
        is_last = desk.ledger.seat.closes or not desk.is_closing
        is_same = set(target) == ids and not desk.electorate.forgot & ids and is_last and not desk.wants_compaction
        return None if is_same or not target else self.roll(target)

    def doubts(self, now_ns: int, roll: Roll) -> list[NodeId]:
        """Of whom a list says something else than this node knows: they leave, or live anew.

        A list may be older than the new life of a voter that lost its memory. That voter may have helped to choose it,
        so the others must be able to finish it. The list after it gives the voter its vote again.
        """
        forgot = self._desk.electorate.forgot
        lives = zip(roll.ids, roll.boots, self.roll(roll.ids).boots, strict=True)
        others = {node for node, theirs, known in lives if theirs > known or (theirs < known and node not in forgot)}
        return sorted(others | ({*self._kept(now_ns)} - {*roll.ids} - forgot))

    def agrees(self, now_ns: int, roll: Roll, sender: NodeId) -> bool:
        """True if a member's list names only who was heard of, and takes the vote from nobody that stays but itself."""
        ids = self._desk.electorate.ids
        closes, generation = self._desk.ledger.seat.closes, self._desk.ledger.seat.generation
        return (
            roll.generation in (generation, generation + 1)
            and roll.closes in (closes, closes or self._desk.is_closing)
            and set(roll.ids) - ids - {self._desk.me} <= self.boots.keys() & set(self.ids)
            and roll.before == tuple(sorted(ids))
            and not set(self.doubts(now_ns, roll)) - {self._desk.me, sender}
        )

    def next_ns(self, now_ns: int) -> int | None:
        """When another list may be wanted although nothing has happened."""
        ids = self._desk.electorate.ids
        kept = ids & (self._met | set(self.ids))
        later_ns = [self._due_ns.get(node, self._unmet_ns) for node in {*self.ids, *ids} - kept]
        return min(later_ns) if later_ns and min(later_ns) > now_ns else None

    def _kept(self, now_ns: int) -> list[NodeId]:
        """Voters that stay. One that this node has not met may be there: it has only begun to look around."""
        ids = self._desk.electorate.ids - self.leavers
        return [node for node in ids if node in self.ids or (node not in self._met and now_ns < self._unmet_ns)]

    def roll(self, ids: tuple[NodeId, ...]) -> Roll:
        """A list of these: all members that know the voters and heard of the newcomers make the same one."""
        desk, electorate = self._desk, self._desk.electorate
        boots = dict.fromkeys(ids, 0) | self.boots | {desk.me: desk.boot}
        boots |= {node: boot for node, boot in desk.ledger.seat.lives().items() if node not in electorate.forgot}
        closes = desk.is_closing or desk.ledger.seat.closes
        generation = desk.ledger.seat.generation + desk.wants_compaction
        return Roll(ids, tuple(boots[node] for node in ids), tuple(sorted(electorate.ids)), closes, generation)
