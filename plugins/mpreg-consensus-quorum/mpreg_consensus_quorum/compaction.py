"""Compaction of tombstones: all members forget the same removed keys, at the same place in each key's instances.

A key that a member does not hold has decided instances up to the floor of its horizon. The floor is above all instances
of the forgotten keys. So a late message about one of them is a message about a decided instance, and changes nothing.
Members must not vote about one key with two different floors. Therefore the floor moves while nobody votes:

1. A list of voters begins the next generation (`seating`). Its voters hold all that may have been chosen before, as
   those of each list do. They neither propose nor vote about keys until the compaction has taken effect.
2. One of them proposes the `Plan` as the next decision of `COMPACTION_KEY`. Keys with an open vote are exempt: their
   instances go on. A voter agrees if its decisions of all other keys have the plan's digest.
3. A member that knows the plan and has the digest drops the tombstones below the new floor, and goes on.

Any other member, such as one that was away for long, scans the keys of a member that is in a later generation. It
fetches the decisions that it lacks, and drops the keys that the other one does not hold. It never voted in that
generation, so it gives up no promise.
"""

from collections.abc import Callable

import msgspec
from msgspec import Struct

from mpreg_consensus_quorum.desk import Desk
from mpreg_consensus_quorum.messages import (
    NO_CLUSTER,
    VOTERS_KEY,
    Cluster,
    Decision,
    Held,
    Scan,
    ScanPage,
    is_key,
    is_own,
)
from mpreg_consensus_quorum.proposer import Proposer
from mpreg_consensus_quorum.reader import Reader
from mpreg_consensus_quorum.records import Rebased
from mpreg_core import ITEM_BYTES_MAX, Compacted, Horizon, NodeId, Proposal, ns
from mpreg_core.toolbox import COMPACTION_KEY, begun_at, next_horizon

TIMER = ("compaction", "")
LOOK_NS = ns(0.02)
"""After this time, a paused member looks again, and asks for what it lacks: later each time."""

TURN_NS = ns(0.1)
"""The first voter by name proposes the plan at once, each other one so much later."""

PATIENCE = 4
"""A scan goes to another member after so many retry intervals without progress."""


class Plan(Struct, frozen=True, array_like=True):
    """A compaction. Without a `digest` it drops nothing: the exempt keys were too many for one value."""

    horizon: Horizon
    digest: int | None = None
    exempt: tuple[str, ...] = ()


_plans = msgspec.msgpack.Decoder(Plan)


def imposed(generation: int, horizon: Horizon, by: NodeId) -> Decision:
    """A compaction without a vote, for a cluster that begins with a horizon. No member has its digest, so all scan."""
    value = msgspec.msgpack.encode(Plan(horizon, digest=-1))
    return Decision(generation, Proposal("compaction-imposed", COMPACTION_KEY, value, by, 0, 1), 0, (), ())


class Scanning:
    """What one member has told of its keys so far. `missing` are its decisions that may not be here yet."""

    def __init__(self, source: NodeId, page: ScanPage) -> None:
        self.source = source
        self.boot, self.generation, self.horizon = page.boot, page.generation, page.horizon
        self.upto = 0
        self.is_complete = False
        self.held: dict[str, Held] = {}
        self.missing: list[Held] = []
        self.progress_ns = 0


class Compaction:
    """This member's part. `resume(now_ns)` is called when a compaction has taken effect here."""

    def __init__(self, desk: Desk, proposer: Proposer, reader: Reader, resume: Callable[[int], None]) -> None:
        self._desk = desk
        self._proposer = proposer
        self._reader = reader
        self._resume = resume
        self._scan: Scanning | None = None
        self._cluster: Cluster = NO_CLUSTER  # whose keys are scanned
        self._since_ns: int | None = None
        self._tries = self._looks = 0
        desk.agrees_to_compact = self._agrees

    @property
    def horizon(self) -> Horizon:
        """That of the ledger. Before the first compaction, the cluster's memory begins when it was founded."""
        ledger = self._desk.ledger
        horizon = ledger.horizon
        return horizon if horizon.floor else begun_at(horizon, ledger.seat.cluster.founded_ms)

    @property
    def is_open(self) -> bool:
        """True if a compaction has begun that has not taken effect here."""
        desk = self._desk
        return desk.is_paused or desk.ledger.known(COMPACTION_KEY) > desk.ledger.generation

    def on_change(self, now_ns: int) -> None:
        """This member knows another decision, or other voters. Finish the compaction, or propose it, if it can."""
        desk, ledger = self._desk, self._desk.ledger
        if not self.is_open or desk.is_held:
            return
        if self._cluster != ledger.seat.cluster:
            self._cluster, self._scan = ledger.seat.cluster, None
        if self._since_ns is None:
            self._since_ns, self._looks = now_ns, 0
        if TIMER not in desk.timers:
            desk.timers.set(TIMER, now_ns + desk.wait_ns(LOOK_NS * min(self._looks + 1, 5), self._looks))
        last = slot.decided if (slot := ledger.slots.get(COMPACTION_KEY)) else None
        if last is not None and last.instance == ledger.generation + 1:
            plan = _read(last.proposal)
            if plan is not None and self._has_digest(plan):
                self._rebase(now_ns, self._by_plan(plan), knows_all=True)
                return
        if self._scan is not None and self._has_fetched(now_ns, self._scan):
            self._rebase(now_ns, self._by_scan(self._scan), knows_all=False)
        elif ledger.known(COMPACTION_KEY) == ledger.generation:
            self._propose(now_ns)

    def on_timer(self, now_ns: int) -> None:
        """The compaction takes long here: ask for decisions, and for the keys of a member that has finished it."""
        desk, scan = self._desk, self._scan
        if not self.is_open:
            self._since_ns = None
            return
        self._looks += 1
        self._reader.look_around()
        if scan is not None and now_ns - scan.progress_ns > PATIENCE * desk.retry_ns:
            self._scan = scan = None
        if scan is not None and not scan.is_complete:
            self._ask(scan.source, scan.boot, scan.upto)
        elif scan is None and (others := sorted({*desk.electorate.others, *desk.ledger.seat.before} - {desk.me})):
            self._ask(others[self._looks % len(others)], 0, 0)
        self.on_change(now_ns)

    def force(self, now_ns: int, wall_ms: int) -> None:
        """This member is the only voter that is left. Its keys count, whatever compactions it has missed.

        It may lack keys that the lost voters decided, and that other nodes still hold. So its memory begins now.
        """
        ledger = self._desk.ledger
        if self.is_open or (ledger.seat.cluster != NO_CLUSTER and not self._desk.electorate.cannot_compact):
            horizon = begun_at(ledger.horizon, wall_ms)
            decision = imposed(max(ledger.generation, ledger.known(COMPACTION_KEY)) + 1, horizon, self._desk.me)
            ledger.apply(decision)
            self._desk.out.persist(decision)
            self._rebase(now_ns, Rebased(decision.instance, horizon), knows_all=False)

    # the plan

    def _propose(self, now_ns: int) -> None:
        desk, ledger = self._desk, self._desk.ledger
        assert self._since_ns is not None
        if not desk.electorate.ready or not desk.is_voter or self._proposer.is_deciding(COMPACTION_KEY):
            return
        if now_ns < self._since_ns + sorted(desk.electorate.ids).index(desk.me) * TURN_NS:
            return
        exempt = tuple(key for key in ledger.open_keys() if not is_own(key))
        horizon = next_horizon(self.horizon, ledger.tombstones.values())
        value = msgspec.msgpack.encode(Plan(horizon, ledger.digest_without(exempt), exempt))
        if len(value) > ITEM_BYTES_MAX or horizon.floor == ledger.horizon.floor:
            value = msgspec.msgpack.encode(Plan(ledger.horizon))
            self._proposer.doubt(exempt)
        self._tries += 1
        name = f"compaction-{desk.me}-{desk.boot:x}-{self._tries}"
        self._proposer.decide(now_ns, Proposal(name, COMPACTION_KEY, value, desk.me, 0, ns(1)))

    def _agrees(self, proposal: Proposal) -> bool:
        desk, plan = self._desk, _read(proposal)
        is_next = desk.is_paused and desk.ledger.known(COMPACTION_KEY) == desk.ledger.generation
        if plan is None or not is_next or plan.horizon.floor < desk.ledger.horizon.floor:
            return False
        return (proposal.proposer == desk.me or plan.horizon.floor <= desk.number_max) and self._has_digest(plan)

    def _has_digest(self, plan: Plan) -> bool:
        return plan.digest is None or plan.digest == self._desk.ledger.digest_without(plan.exempt)

    def _by_plan(self, plan: Plan) -> Rebased:
        ledger, exempt = self._desk.ledger, set(plan.exempt)
        if plan.digest is None:
            return Rebased(ledger.generation + 1, ledger.horizon)
        dropped = [key for key, index in ledger.tombstones.items() if index < plan.horizon.floor]
        dropped += (key for key, slot in ledger.slots.items() if slot.decided is None and not is_own(key))
        bases = tuple((key, ledger.known(key)) for key in plan.exempt if not ledger.newest(key))
        return Rebased(ledger.generation + 1, plan.horizon, tuple(key for key in dropped if key not in exempt), bases)

    # the scan

    def on_scan(self, sender: NodeId, message: Scan) -> None:
        """Tell a member of an earlier generation which keys are held here."""
        desk, ledger = self._desk, self._desk.ledger
        if message.generation >= ledger.generation:
            return
        since = message.since if message.boot == desk.boot else 0
        changed, upto, more = ledger.inventory(since)
        held = tuple(Held(each.key, each.decided, ledger.newest(each.key) > 0) for each in changed)
        page = ScanPage(message.cluster, ledger.generation, ledger.horizon, desk.boot, since, upto, more, held)
        desk.out.answer(sender, page)

    def on_page(self, now_ns: int, sender: NodeId, page: ScanPage) -> None:
        """Some keys of the member that is scanned."""
        desk, scan = self._desk, self._scan
        numbers = (page.generation, page.horizon.floor, *(each.known for each in page.entries))
        if not all(0 <= n <= desk.number_max for n in numbers) or not all(is_key(each.key) for each in page.entries):
            desk.drop("malformed")
            return
        if scan is not None and scan.source == sender and (scan.boot, scan.generation) != (page.boot, page.generation):
            self._scan = scan = None
        is_source = sender in desk.electorate.ids or sender in desk.ledger.seat.before
        if scan is None and is_source and not page.since and self.is_open and page.generation > desk.ledger.generation:
            self._cluster = page.cluster
            self._scan = scan = Scanning(sender, page)
        if scan is None or scan.source != sender or scan.is_complete or page.since != scan.upto:
            desk.drop("stale")
            return
        scan.upto, scan.is_complete, scan.progress_ns = page.upto, not page.more, now_ns
        for each in page.entries:
            scan.held[each.key] = each
            if each.is_decided and each.key != VOTERS_KEY and each.known > desk.ledger.known(each.key):
                scan.missing.append(each)
                self._reader.on_gap(each.key, each.known, sender)
        if page.more:
            self._ask(sender, scan.boot, scan.upto)
        self.on_change(now_ns)

    def _ask(self, source: NodeId, boot: int, since: int) -> None:
        ledger = self._desk.ledger
        self._desk.out.answer(source, Scan(ledger.seat.cluster, ledger.generation, boot, since))

    def _has_fetched(self, now_ns: int, scan: Scanning) -> bool:
        while scan.missing and self._desk.ledger.known(scan.missing[-1].key) >= scan.missing[-1].known:
            scan.missing.pop()
            scan.progress_ns = now_ns
        return scan.is_complete and not scan.missing

    def _by_scan(self, scan: Scanning) -> Rebased:
        ledger, floor = self._desk.ledger, scan.horizon.floor
        dropped = [key for key, slot in ledger.slots.items() if key not in scan.held and slot.known <= floor]
        undecided = [each for each in scan.held.values() if not each.is_decided and not is_own(each.key)]
        dropped += (each.key for each in undecided if ledger.known(each.key) < each.known)
        bases = tuple((each.key, each.known) for each in undecided if ledger.known(each.key) <= each.known)
        return Rebased(scan.generation, scan.horizon, tuple(key for key in dropped if not is_own(key)), bases)

    def _rebase(self, now_ns: int, record: Rebased, *, knows_all: bool) -> None:
        """The record is written before any promise or vote of the new generation, or with it."""
        desk = self._desk
        desk.ledger.apply(record)
        desk.out.persist(record)
        desk.timers.cancel(TIMER)
        self._scan = self._since_ns = None
        desk.out.emit(Compacted(record.horizon.floor))
        self._proposer.on_rebased(now_ns, knows_all=knows_all)
        self._reader.on_rebased()
        self._resume(now_ns)
        self.on_change(now_ns)


def _read(proposal: Proposal) -> Plan | None:
    try:
        plan = _plans.decode(proposal.value)
    except msgspec.MsgspecError:
        return None
    return plan if all(is_key(key) and not is_own(key) for key in plan.exempt) else None
