"""Tombstone compaction: all members drop the same deleted keys, at the same point in each key's instances.

For a key that a member does not hold, all instances up to the floor of its horizon count as decided. The floor is above
every instance of the dropped keys, so a late message about one of them changes nothing.

Members must not vote on one key with different floors. So the floor moves while voting is paused:

1. A new configuration starts the next generation (`reconfiguration`). After the usual state transfer, its voters
   neither propose nor vote on keys until the compaction is applied.
2. One of them proposes the `Plan` as the next decision of `COMPACTION_KEY`. Keys with an undecided accepted value are
   exempt. An acceptor votes for the plan if its decisions of all other keys have the plan's digest.
3. A member that knows the plan and has the digest drops the tombstones below the new floor, and resumes.

Any other member, such as one that was down for long, scans the keys of a member in a later generation. It fetches the
decisions that it lacks, and drops the keys that the other does not hold. It never voted in that generation, so it
breaks no promise.
"""

from collections.abc import Callable

import msgspec
from msgspec import Struct

from mpreg_consensus_quorum.fetcher import Fetcher
from mpreg_consensus_quorum.messages import (
    NO_CLUSTER,
    VOTERS_KEY,
    ClusterId,
    Decision,
    Scan,
    ScanEntry,
    ScanPage,
    is_internal,
    is_key,
)
from mpreg_consensus_quorum.pings import PageRequests
from mpreg_consensus_quorum.proposer import Proposer
from mpreg_consensus_quorum.reader import Reader
from mpreg_consensus_quorum.records import Rebased
from mpreg_consensus_quorum.state import PaxosState
from mpreg_core import DECODE_ERRORS, ITEM_BYTES_MAX, Compacted, Horizon, NodeId, Proposal, ns
from mpreg_core.toolbox import COMPACTION_KEY, begun_at, next_horizon

TIMER = ("compaction", "")
POLL_NS = ns(0.02)
"""Initial interval at which a paused member checks its progress and syncs with the voters. It backs off."""

STAGGER_NS = ns(0.1)
"""The voter with the lowest id proposes the plan at once, and each next one this much later."""

SCAN_RETRIES_MAX = 4
"""A scan goes to another member after so many retry intervals without progress."""


class Plan(Struct, frozen=True, array_like=True):
    """A compaction. Without a `digest` it drops nothing: the exempt keys were too many for one value."""

    horizon: Horizon
    digest: int | None = None
    exempt: tuple[str, ...] = ()


_plans = msgspec.msgpack.Decoder(Plan)


def imposed(generation: int, horizon: Horizon, by: NodeId) -> Decision:
    """Return a compaction decided without a vote, for a new cluster. No member has its digest, so all scan."""
    value = msgspec.msgpack.encode(Plan(horizon, digest=-1))
    return Decision(generation, Proposal("compaction-imposed", COMPACTION_KEY, value, by, 0, 1), 0, (), ())


class ScanProgress:
    """The keys that `source` has reported so far. `missing` are its decisions that may not be here yet."""

    def __init__(self, source: NodeId, page: ScanPage) -> None:
        self.source = source
        self.boot, self.generation, self.horizon = page.boot, page.generation, page.horizon
        self.upto = 0
        self.is_complete = False
        self.held: dict[str, ScanEntry] = {}
        self.missing: list[ScanEntry] = []
        self.progress_ns = 0


class Compaction:
    """Drives compaction on this member. `resume(now_ns)` is called when one has been applied."""

    def __init__(
        self, state: PaxosState, proposer: Proposer, reader: Reader, fetcher: Fetcher, resume: Callable[[int], None]
    ) -> None:
        self._state = state
        self._proposer = proposer
        self._reader = reader
        self._fetcher = fetcher
        self.pages = PageRequests[Scan](state.out, state.pings)
        self._resume = resume
        self._scan: ScanProgress | None = None
        self._cluster: ClusterId = NO_CLUSTER  # whose keys are scanned
        self._since_ns: int | None = None
        self._tries = self._polls = 0
        state.accepts_compaction = self._accepts

    @property
    def horizon(self) -> Horizon:
        """The ledger's horizon. Before the first compaction, the cluster's history begins at its bootstrap."""
        ledger = self._state.ledger
        horizon = ledger.horizon
        return horizon if horizon.floor else begun_at(horizon, ledger.config.cluster.founded_ms)

    @property
    def is_open(self) -> bool:
        """True if a compaction has begun that has not taken effect here."""
        state = self._state
        return state.is_paused or state.ledger.known(COMPACTION_KEY) > state.ledger.generation

    def on_change(self, now_ns: int) -> None:
        """Finish or propose the compaction if possible. Called after each decision or new configuration."""
        state, ledger = self._state, self._state.ledger
        if not self.is_open or state.is_replaying:
            return
        if self._cluster != ledger.config.cluster:
            self._cluster, self._scan = ledger.config.cluster, None
        if self._since_ns is None:
            self._since_ns, self._polls = now_ns, 0
        if TIMER not in state.timers:
            state.timers.set(TIMER, now_ns + state.backoff_ns(POLL_NS * min(self._polls + 1, 5), self._polls))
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
        """Sync with the voters, and scan a member that has finished the compaction."""
        state, scan = self._state, self._scan
        if not self.is_open:
            self._since_ns = None
            return
        self._polls += 1
        self._reader.sync_with_voters()
        if scan is not None and scan.missing and self._fetcher.is_coming(scan.missing[-1].key):
            scan.progress_ns = now_ns
        if scan is not None and now_ns - scan.progress_ns > SCAN_RETRIES_MAX * state.retry_ns:
            self._scan = scan = None
        if scan is not None and not scan.is_complete:
            self._request_page(scan.source, scan.boot, scan.upto)
        elif scan is None and (others := sorted({*state.voter_set.others, *state.ledger.config.before} - {state.me})):
            self._request_page(others[self._polls % len(others)], 0, 0)
        self.on_change(now_ns)

    def force(self, now_ns: int, wall_ms: int) -> None:
        """Impose a compaction in a forced recovery: this member's keys count, whatever compactions it missed.

        It may lack keys that the lost voters decided and other nodes still hold. So the history restarts now.
        """
        ledger = self._state.ledger
        if self.is_open or ledger.config.cluster != NO_CLUSTER:
            horizon = begun_at(ledger.horizon, wall_ms)
            decision = imposed(max(ledger.generation, ledger.known(COMPACTION_KEY)) + 1, horizon, self._state.me)
            ledger.apply(decision)
            self._state.out.persist(decision)
            self._rebase(now_ns, Rebased(decision.instance, horizon), knows_all=False)

    # the plan

    def _propose(self, now_ns: int) -> None:
        state, ledger = self._state, self._state.ledger
        assert self._since_ns is not None
        if not state.voter_set.ready or not state.is_voter or self._proposer.is_deciding(COMPACTION_KEY):
            return
        if now_ns < self._since_ns + sorted(state.voter_set.ids).index(state.me) * STAGGER_NS:
            return
        exempt = tuple(key for key in ledger.open_keys() if not is_internal(key))
        horizon = next_horizon(self.horizon, ledger.tombstones.values())
        value = msgspec.msgpack.encode(Plan(horizon, ledger.digest_without(exempt), exempt))
        if len(value) > ITEM_BYTES_MAX or horizon.floor == ledger.horizon.floor:
            value = msgspec.msgpack.encode(Plan(ledger.horizon))
            self._proposer.mark_in_doubt(exempt)
        self._tries += 1
        name = f"compaction-{state.me}-{state.boot:x}-{self._tries}"
        self._proposer.decide(now_ns, Proposal(name, COMPACTION_KEY, value, state.me, 0, ns(1)))

    def _accepts(self, proposal: Proposal) -> bool:
        state, plan = self._state, _read(proposal)
        is_next = state.is_paused and state.ledger.known(COMPACTION_KEY) == state.ledger.generation
        if plan is None or not is_next or plan.horizon.floor < state.ledger.horizon.floor:
            return False
        return (proposal.proposer == state.me or plan.horizon.floor <= state.number_max) and self._has_digest(plan)

    def _has_digest(self, plan: Plan) -> bool:
        return plan.digest is None or plan.digest == self._state.ledger.digest_without(plan.exempt)

    def _by_plan(self, plan: Plan) -> Rebased:
        ledger, exempt = self._state.ledger, set(plan.exempt)
        if plan.digest is None:
            return Rebased(ledger.generation + 1, ledger.horizon)
        dropped = [key for key, index in ledger.tombstones.items() if index < plan.horizon.floor]
        dropped += (key for key, slot in ledger.slots.items() if slot.decided is None and not is_internal(key))
        bases = tuple((key, ledger.known(key)) for key in plan.exempt if not ledger.newest(key))
        return Rebased(ledger.generation + 1, plan.horizon, tuple(key for key in dropped if key not in exempt), bases)

    # the scan

    def on_scan(self, sender: NodeId, message: Scan) -> None:
        """Send a page of this member's keys to a member of an earlier generation."""
        state, ledger = self._state, self._state.ledger
        if message.generation >= ledger.generation:
            return
        since = message.since if message.boot == state.boot else 0
        changed, upto, more = ledger.inventory(since, message.page_bytes)
        held = tuple(ScanEntry(each.key, each.decided, ledger.newest(each.key) > 0, each.size) for each in changed)
        page = ScanPage(message.cluster, ledger.generation, ledger.horizon, state.boot, since, upto, more, held)
        state.out.send_to(sender, page)

    def on_page(self, now_ns: int, sender: NodeId, page: ScanPage) -> None:
        """Record a page of the scan, and fetch the decisions in it that are missing here."""
        state, scan = self._state, self._scan
        self.pages.end(sender)
        numbers = (page.generation, page.horizon.floor, *(each.known for each in page.entries))
        if not all(0 <= n <= state.number_max for n in numbers) or not all(is_key(each.key) for each in page.entries):
            state.drop("malformed")
            return
        if scan is not None and scan.source == sender and (scan.boot, scan.generation) != (page.boot, page.generation):
            self._scan = scan = None
        is_source = sender in state.voter_set.ids or sender in state.ledger.config.before
        if scan is None and is_source and not page.since and self.is_open and page.generation > state.ledger.generation:
            self._cluster = page.cluster
            self._scan = scan = ScanProgress(sender, page)
        if scan is None or scan.source != sender or scan.is_complete or page.since != scan.upto:
            state.drop("stale")
            return
        scan.upto, scan.is_complete, scan.progress_ns = page.upto, not page.more, now_ns
        for each in page.entries:
            scan.held[each.key] = each
            if each.is_decided and each.key != VOTERS_KEY and each.known > state.ledger.known(each.key):
                scan.missing.append(each)
                self._fetcher.on_gap(each.key, each.known, sender, each.size)
        if page.more:
            self._request_page(sender, scan.boot, scan.upto)
        self.on_change(now_ns)

    def _request_page(self, source: NodeId, boot: int, since: int) -> None:
        ledger, page_bytes = self._state.ledger, self._fetcher.page_bytes(source) if since else 0
        self.pages.send(source, Scan(ledger.config.cluster, ledger.generation, boot, since, page_bytes))

    def _has_fetched(self, now_ns: int, scan: ScanProgress) -> bool:
        while scan.missing and self._state.ledger.known(scan.missing[-1].key) >= scan.missing[-1].known:
            scan.missing.pop()
            scan.progress_ns = now_ns
        return scan.is_complete and not scan.missing

    def _by_scan(self, scan: ScanProgress) -> Rebased:
        ledger, floor = self._state.ledger, scan.horizon.floor
        dropped = [key for key, slot in ledger.slots.items() if key not in scan.held and slot.known <= floor]
        undecided = [each for each in scan.held.values() if not each.is_decided and not is_internal(each.key)]
        dropped += (each.key for each in undecided if ledger.known(each.key) < each.known)
        bases = tuple((each.key, each.known) for each in undecided if ledger.known(each.key) <= each.known)
        return Rebased(scan.generation, scan.horizon, tuple(key for key in dropped if not is_internal(key)), bases)

    def _rebase(self, now_ns: int, record: Rebased, *, knows_all: bool) -> None:
        """Apply a compaction. Its record is durable no later than any promise or vote of the new generation."""
        state = self._state
        state.ledger.apply(record)
        state.out.persist(record)
        state.timers.cancel(TIMER)
        self._scan = self._since_ns = None
        self.pages.clear()
        state.out.emit(Compacted(record.horizon.floor))
        self._proposer.on_rebased(now_ns, knows_all=knows_all)
        self._reader.on_rebased(now_ns)
        self._resume(now_ns)
        self.on_change(now_ns)


def _read(proposal: Proposal) -> Plan | None:
    try:
        plan = _plans.decode(proposal.value)
    except DECODE_ERRORS:
        return None
    return plan if all(is_key(key) and not is_internal(key) for key in plan.exempt) else None
