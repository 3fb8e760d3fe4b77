"""Who votes: lists of voters that follow each other, each decided by the one before.

A cluster's first list is its founder alone. The decision of the next one is the engine's own, under `VOTERS_KEY`: Paxos
among the voters of this list. It takes effect in two steps (Lamport, Malkhi and Zhou 2009, "Vertical Paxos", section
4): whoever knows the next list casts no vote in this one any more, it is *sealed*; and a voter of the next one votes as
soon as so many of this one have told it, sealed, what they decided and voted for, that one of them is in every set that
may have chosen something. So nothing is chosen in a list after the next one began to vote, and what was chosen before
is in the hands of each that votes.

The node says whom it wants to vote. The founding member is the first by name that hears from all others that they have
no list; two clusters that were founded apart do not mix: the younger one is given up, with what was decided in it.
What one member says of other lists and clusters is not enough (`witnesses`).

A voter that comes back without its memory says so and does not vote in the present list; the next list makes it a voter
again, and is decided without it.
"""

from collections.abc import Callable, Sequence

import msgspec
from msgspec import structs

from mpreg_consensus_quorum.desk import Desk
from mpreg_consensus_quorum.founding import Founding
from mpreg_consensus_quorum.legacies import Legacies
from mpreg_consensus_quorum.messages import (
    NO_CLUSTER,
    NO_STAMP,
    VOTERS_KEY,
    Cluster,
    Decision,
    Fetch,
    Handover,
    Legacy,
    Roll,
    Seats,
    Stamp,
    roll_of,
)
from mpreg_consensus_quorum.proposer import Proposer
from mpreg_consensus_quorum.reader import Reader
from mpreg_consensus_quorum.records import Seated
from mpreg_consensus_quorum.voter import commits_after
from mpreg_consensus_quorum.wishes import JOIN_NS, Wishes
from mpreg_consensus_quorum.witnesses import Witnesses
from mpreg_core import NS_PER_MS, NS_PER_S, ConsensusContext, Member, NodeId, Proposal
from mpreg_core.toolbox import COMPACTION_KEY

CHANGE_NS = 500 * NS_PER_MS
"""The members are the same for about so long before they are made the voters."""

HURRY_NS = 50 * NS_PER_MS
"""The same while a pool forms, and when a voter waits to leave, or to be one again."""

CHANGE_TIMEOUT_NS = 10 * NS_PER_S
FORMING_NS = 10 * NS_PER_S
"""A pool is forming until its voters were the same for so long: whoever comes is made a voter at once."""

ASKED_MAX = 32
"""Newcomers that are asked at a time if they are there: a pool with thousands of members needs few of them to vote."""

STAY_NS = NS_PER_S
"""How long a node that was let go from the voters waits until all of the next ones vote: they may need its answers."""


class Seating:
    """This node's seat among the voters, or the lack of one. `ready(now_ns)` is called when it may take part.

    `learn(now_ns, decision)` is called with what it decides alone.
    """

    def __init__(
        self,
        desk: Desk,
        proposer: Proposer,
        reader: Reader,
        context: ConsensusContext,
        *,
        ready: Callable[[int], None],
        learn: Callable[[int, Decision], None],
    ) -> None:
        self._desk = desk
        self._proposer = proposer
        self._reader = reader
        self._started_ns = context.now_ns
        self._ready = ready
        self._learn = learn
        self._wishes = Wishes(desk, context.now_ns)
        self.witnesses = Witnesses(desk, self._wishes)
        self._founding = Founding(desk, self._wishes, self.witnesses, is_first=context.follows is None)
        self._changed_ns: int | None = None
        self._awaited: set[NodeId] = set()
        self._legacies = Legacies(desk, reader)
        self._heirs: dict[NodeId, Handover] = {}
        self._seat_token = 0
        self._is_sealed = False
        self._changes = 0
        self._is_changing = False
        desk.compare, desk.agrees = self.compare, self._agrees

    # what the node tells

    @property
    def may_leave(self) -> bool:
        """True when the others can go on without this node's vote, or keep its seat for it."""
        me, ids = self._desk.me, self._desk.electorate.ids
        return me in self._wishes.ids or ids <= {me} or not (me in ids or self._awaited)

    def begin(self) -> None:
        """A life begins: count the voters of the journal, if there are any."""
        desk, seat = self._desk, self._desk.ledger.seat
        last = next(iter(desk.ledger.decisions_after(VOTERS_KEY, seat.epoch - 1)), None)
        roll = roll_of(last.proposal) if last is not None else None
        if last is not None and roll is not None:  # it became durable, and the seat did not
            seat = seat.after(last.instance, roll)
        if seat.cluster != NO_CLUSTER:
            desk.electorate.count(seat.cluster, seat.epoch, seat.ids)
            self._legacies.begin(seat.before)
        self._sit(structs.replace(seat, boot=desk.boot))

    def on_members(self, members: Sequence[Member]) -> None:
        """Whom not to wait for."""
        self._wishes.on_members(members)
        self.witnesses.on_members(members)

    def on_wanted(self, now_ns: int, ids: tuple[NodeId, ...]) -> None:
        """The node says who is to vote."""
        is_forming = self._changed_ns is None or now_ns - self._changed_ns < FORMING_NS
        self._wishes.change(ids, now_ns if is_forming else now_ns + JOIN_NS)
        if self._desk.electorate.stamp == NO_STAMP:
            self._founding.begin(now_ns)
        else:
            self.review(now_ns)

    def on_durable(self, now_ns: int, token: int) -> None:
        """The record of the seat is durable: the voters before are sealed here."""
        if token != self._seat_token:
            return
        self._is_sealed = True
        for heir, handover in sorted(self._heirs.items()):
            self.on_handover(heir, handover)
        self.take_part(now_ns)

    def on_decided(self, now_ns: int, decision: Decision) -> None:
        """The next list of voters is known."""
        desk, seat, roll = self._desk, self._desk.ledger.seat, roll_of(decision.proposal)
        epoch = decision.instance + 1
        if roll is None or epoch <= seat.epoch:
            desk.drop("malformed")
            return
        if desk.is_voter:
            self._awaited = set(roll.ids)
            desk.timers.set(("stay", ""), now_ns + STAY_NS)
        if roll.generation == seat.generation:  # a compaction does not make the pool a forming one
            self._changed_ns = now_ns
        self.witnesses.lists.clear()
        self.witnesses.unaware.clear()
        desk.electorate.count(seat.cluster, epoch, roll.ids)
        self._legacies.begin(roll.before)
        self._sit(seat.after(decision.instance, roll))

    # messages

    def compare(self, sender: NodeId, stamp: Stamp) -> None:
        """A node counts other voters: whoever is behind is helped on."""
        desk, ours = self._desk, self._desk.electorate.stamp
        is_plausible = stamp.cluster != NO_CLUSTER and 0 <= stamp.epoch <= desk.number_max
        if stamp == ours or sender == desk.me or not is_plausible:
            return
        if stamp.cluster != ours.cluster:
            if not self._choose_cluster() and ours.cluster < stamp.cluster and ours != NO_STAMP:
                self._say(sender)
        elif stamp.epoch > ours.epoch:
            if not self.witnesses.has_told(sender, stamp.epoch):  # else it waits for another member that tells the same
                desk.out.answer(sender, Fetch(ours.cluster, ((VOTERS_KEY, desk.ledger.known(VOTERS_KEY)),)))
        else:
            for commit in commits_after(desk, VOTERS_KEY, 0):  # the last list stands for all before it
                desk.out.answer(sender, commit)

    def on_list(self, now_ns: int, sender: NodeId, decision: Decision) -> None:
        """Another member tells which voters are next."""
        desk, witnesses = self._desk, self.witnesses
        witnesses.tell(sender, decision)
        if self._choose_list(now_ns) or ("found", "") in desk.timers:  # others were asked a moment ago
            return
        here = self._wishes.here()
        others = here if witnesses.is_new else [node for node in desk.electorate.others if node in here]
        self._ask_some([node for node in others if node not in witnesses.lists and node != desk.me])
        self._founding.begin(now_ns)

    def on_seats(self, now_ns: int, sender: NodeId, message: Seats) -> bool:
        """What another node counts. True if it lives anew, or forgot."""
        desk, ours = self._desk, self._desk.electorate.stamp
        is_new = self._wishes.hear(sender, message)
        if message.asks or (message.stamp == NO_STAMP and ours != NO_STAMP):
            self._say(sender)
        if message.votes and message.stamp == ours:
            self._awaited.discard(sender)
        self.compare(sender, message.stamp)
        if self.witnesses.is_new:  # the others may all have answered now
            self._choose_cluster()
        self._choose_list(now_ns)
        if message.forgot and message.stamp == ours and sender in desk.electorate.ids:
            desk.electorate.forgot.add(sender)
            is_new = True
        if is_new:
            self.review(now_ns)
        return is_new

    def on_handover(self, sender: NodeId, message: Handover) -> None:
        """A voter of the next list wants to know what was done in the one before; when that is sealed here."""
        if message.stamp.cluster != self._desk.ledger.seat.cluster:
            self._heirs.pop(sender, None)
            self.compare(sender, message.stamp)
        elif self._is_sealed and self._legacies.leave(sender, message):
            self._heirs.pop(sender, None)
        else:
            self._heirs[sender] = message
            self.compare(sender, message.stamp)

    def on_legacy(self, now_ns: int, sender: NodeId, message: Legacy) -> None:
        """What a voter of the list before did."""
        if self._legacies.on_legacy(sender, message):
            self.take_part(now_ns)

    # timers

    def on_found(self, now_ns: int) -> None:
        """Ask who knows of voters; found when nobody does."""
        desk = self._desk
        if not self._founding.is_due(now_ns):
            if self.witnesses.is_late and not self._choose_cluster():
                self._choose_list(now_ns)
            return
        if not self._is_sealed:
            self._founding.begin(now_ns)
            return
        desk.timers.cancel(("found", ""))
        self._vote_alone(now_ns, Cluster(desk.boot + (now_ns - self._started_ns) // NS_PER_MS, desk.me), 1)

    def recover(self, now_ns: int) -> None:
        """The other voters are lost: be the only one of an older cluster, to which all come, also if they are back."""
        desk, ours = self._desk, self._desk.electorate.stamp
        if ours != NO_STAMP:
            self.witnesses.be_loyal(now_ns)
            self._vote_alone(now_ns, Cluster(ours.cluster.founded_ms - 1, desk.me), ours.epoch, (desk.me,))

    def _vote_alone(self, now_ns: int, cluster: Cluster, epoch: int, then: tuple[NodeId, ...] = ()) -> None:
        """Be the only voter of a cluster, and decide who votes next: nothing else is decided before all of them may."""
        desk = self._desk
        desk.electorate.count(cluster, epoch, (desk.me,))
        self._changed_ns = now_ns
        seat = Seated(desk.boot, cluster, epoch, (desk.me,), (), epoch, (desk.boot,), desk.boot)
        self._sit(structs.replace(seat, generation=desk.ledger.generation))
        target = self._wishes.roll(then) if then else self._wishes.target(now_ns)
        if target is not None:
            self._learn(now_ns, Decision(epoch, self._proposal(target), epoch, (desk.me,), ()))
            desk.out.send(self._wishes.here(), Seats(desk.electorate.stamp, desk.boot))

    def on_rival(self, now_ns: int) -> None:
        """Another member has the next list decided: let it, for a while."""
        if self._is_changing and ("change", "") in self._desk.timers:
            self._desk.timers.set(("change", ""), now_ns + self._desk.wait_ns(2 * CHANGE_NS, 0))

    def on_change(self, now_ns: int) -> None:
        """Propose the next list, if another one is wanted; ask newcomers that were not heard of."""
        desk, electorate, target = self._desk, self._desk.electorate, self._wishes.target(now_ns)
        if not electorate.ready or not desk.is_voter:
            return
        unheard = [node for node in self._wishes.newcomers(now_ns) if node not in self._wishes.boots]
        self._ask_some(unheard)
        if target is not None:
            self._proposer.decide(now_ns, self._proposal(target))
        if target is not None or unheard:
            self._changes += 1
            desk.timers.set(("change", ""), now_ns + desk.wait_ns(CHANGE_NS, self._changes))
        else:
            self.review(now_ns)

    def _proposal(self, target: Roll) -> Proposal:
        desk, tries = self._desk, self._desk.ledger.slot(VOTERS_KEY).round  # a refused name is refused at once
        name = f"voters-{desk.me}-{desk.boot:x}-{tries}"
        return Proposal(name, VOTERS_KEY, msgspec.msgpack.encode(target), desk.me, 0, CHANGE_TIMEOUT_NS)

    def on_seat(self, now_ns: int) -> None:
        """This voter cannot vote yet: ask again those who have not answered."""
        desk = self._desk
        if desk.electorate.ready or not self._is_sealed or not desk.is_voter:
            return
        desk.timers.set(("seat", ""), now_ns + desk.wait_ns(desk.retry_ns, 0))
        if desk.ledger.seat.is_forgetful(desk.me):
            for node in desk.electorate.others:
                self._say(node, forgot=True)
            return
        self._legacies.ask()

    def on_sync(self) -> None:
        """From time to time: ask one member without a vote, for all the voters known here may be gone."""
        desk = self._desk
        others = [node for node in self._wishes.ids if node not in desk.electorate.ids and node != desk.me]
        if others:
            self._say(desk.rng.choice(others), asks=True)

    def on_stay(self) -> None:
        """The next voters have had their time."""
        self._awaited.clear()

    # steps

    def take_part(self, now_ns: int) -> None:
        """Vote, or go on without a vote, as soon as that is safe."""
        desk, seat = self._desk, self._desk.ledger.seat
        if desk.electorate.ready or not self._is_sealed or desk.electorate.stamp == NO_STAMP or desk.is_held:
            return
        if desk.is_voter and seat.active < seat.epoch:
            has_missed = desk.ledger.known(COMPACTION_KEY) > desk.ledger.generation  # their votes have other instances
            if not seat.is_forgetful(desk.me) and not has_missed and self._legacies.are_enough():
                self._legacies.take_over()
                self._sit(structs.replace(seat, active=seat.epoch))
            elif ("seat", "") not in desk.timers:
                self.on_seat(now_ns)
            return
        desk.timers.cancel(("seat", ""))
        desk.electorate.ready = True
        if desk.is_voter:  # those who were let go may wait for this before they leave
            desk.out.send(sorted({*seat.before} - {*seat.ids}), Seats(desk.electorate.stamp, desk.boot, votes=True))
        self._ready(now_ns)
        self.review(now_ns)

    def _join(self, cluster: Cluster) -> None:
        """Be of another cluster from now on; nothing that was done in an own one counts there."""
        desk = self._desk
        if desk.electorate.stamp != NO_STAMP:
            desk.drop("cluster_given_up")
        desk.timers.cancel(("found", ""))
        seat = Seated(desk.boot, cluster, 1, (cluster.founder,), boots=(0,), since=desk.boot)
        desk.ledger.start_over(seat)
        desk.out.start_over()
        self._proposer.start_over()
        self._reader.start_over()
        desk.electorate.count(cluster, 1, seat.ids)
        self._legacies.begin(())
        self._heirs.clear()
        self.witnesses.forget(cluster)
        self._sit(seat)

    def _sit(self, seat: Seated) -> None:
        """Write the seat down. Until that is durable this node takes no part."""
        desk = self._desk
        desk.electorate.ready = False
        self._is_sealed = False
        desk.ledger.apply(seat)
        self._seat_token = desk.out.persist(seat)

    def review(self, now_ns: int) -> None:
        """Have the voters changed soon, if others are wanted. The first by name is the first to do so."""
        desk, electorate = self._desk, self._desk.electorate
        if not electorate.ready or not desk.is_voter:
            return
        unheard = [node for node in self._wishes.newcomers(now_ns) if node not in self._wishes.boots]
        self._ask_some(unheard)
        target, self._changes = self._wishes.target(now_ns), 0
        is_hurt = bool(electorate.forgot) or desk.is_closing
        is_urgent = target is not None and (is_hurt or not electorate.ids <= set(target.ids))
        if target is None and not unheard:
            next_ns = self._wishes.next_ns(now_ns)
            if next_ns is not None:
                desk.timers.set(("change", ""), next_ns)
        elif is_urgent or ("change", "") not in desk.timers or not self._is_changing:
            is_forming = self._changed_ns is not None and now_ns - self._changed_ns < FORMING_NS
            base_ns = 0 if desk.is_closing else HURRY_NS if is_urgent or is_forming else CHANGE_NS
            rank = sum(node < desk.me for node in electorate.ids - self._wishes.gone)
            desk.timers.set(("change", ""), now_ns + desk.wait_ns(base_ns, 0) + rank * HURRY_NS)
        self._is_changing = target is not None or bool(unheard)

    def _agrees(self, now_ns: int, roll: Roll, sender: NodeId) -> bool:
        """True if this node votes for a list. If it knows otherwise of members, it asks them, and looks again then."""
        self._ask_some([node for node in self._wishes.doubts(now_ns, roll) if node != sender])
        return self._wishes.agrees(now_ns, roll, sender)

    def _choose_cluster(self) -> bool:
        """Join another cluster if that is told by enough members, and ask them who votes."""
        cluster = self.witnesses.cluster()
        if cluster is not None:
            tellers = [node for node, each in self.witnesses.clusters.items() if each == cluster]
            self._join(cluster)
            self._ask_some(tellers)
        return cluster is not None

    def _choose_list(self, now_ns: int) -> bool:
        """Count the next voters if they are told by enough members."""
        decision = self.witnesses.next_list(now_ns)
        if decision is not None:
            self._learn(now_ns, decision)
        return decision is not None

    def _ask_some(self, unheard: Sequence[NodeId]) -> None:
        for node in self._desk.rng.sample(unheard, ASKED_MAX) if len(unheard) > ASKED_MAX else unheard:
            self._say(node, asks=True)

    def _say(self, to: NodeId, *, asks: bool = False, forgot: bool = False) -> None:
        desk = self._desk
        leaves = desk.me not in self._wishes.ids
        desk.out.answer(to, Seats(desk.electorate.stamp, desk.boot, asks, forgot, leaves=leaves))
