"""A pool's membership list, and the rule that merges member records (SWIM, section 4.2).

The higher incarnation wins, and then the graver status. The table refutes false records of this node itself, and
returns each change. It does not decide when to probe or gossip.
"""

from collections import Counter
from collections.abc import Callable, Container, Iterator
from functools import lru_cache
from itertools import islice
from sys import intern

from msgspec import Struct, field, structs

from mpreg_core.api.members import Status
from mpreg_core.contracts.events import MemberChange, MemberChanged, NameConflict, Verdict
from mpreg_core.contracts.members import GRAVITY, Address, Member, incarnation_limit
from mpreg_core.ids import NodeId
from mpreg_core.limits import (
    INCARNATION_MAX,
    MEMBERS_PER_POOL_MAX,
    MEMBERS_TOLD_MAX,
    REAP_AFTER_NS,
    TAG_BYTES_MAX,
    TAGS_MAX,
    WORD_CHARACTERS_MAX,
)
from mpreg_core.names import Endpoint, is_id
from mpreg_node.kernel.record_trust import PROOF_BYTES, ProofVerifier, as_believed

LATE_MAX = 64
"""Newest members examined for eviction when a full table gets a `Hello`."""


def version(member: Member) -> tuple[int, int]:
    """Return the sort key of a member's records: incarnation, then status precedence."""
    return member.incarnation, GRAVITY[member.status]


def supersedes(new: Member, held: Member | None) -> bool:
    """True if `new` replaces `held`."""
    return held is None or version(new) > version(held)


def listens_at(address: Address) -> str:
    """Format an address as the host and the port of the membership plane."""
    return str(Endpoint(address.host, address.membership))


def is_credible(member: Member) -> bool:
    """True if a record from the network has a usable id, address and size."""
    return (
        is_id(member.id)
        and is_id(member.region)
        and 0 <= member.incarnation < INCARNATION_MAX
        and 0 < len(member.address.host) <= 255
        and all(0 <= port <= 65_535 for port in (member.address.gossip, member.address.membership))
        and len(member.tags) <= TAGS_MAX
        and all(len(key) + len(value) <= TAG_BYTES_MAX for key, value in member.tags.items())
        and len(member.speaks) <= 8
        and all(len(speaks.strategy) <= WORD_CHARACTERS_MAX for speaks in member.speaks)
        and len(member.version) <= WORD_CHARACTERS_MAX
        and all(hub is None or is_id(hub) for hub in (member.parent, member.home, member.stands_by_for))
        and len(member.proof) <= PROOF_BYTES
    )


_NO_TAGS: dict[str, str] = {}


@lru_cache(maxsize=1024, typed=True)
def _shared[ValueT](value: ValueT) -> ValueT:
    return value


def compact(member: Member) -> Member:
    """Return an equal record whose values are shared with other records.

    Most members of a pool differ in little. This saves a third of the memory, for each node of the process.
    """
    return structs.replace(
        member,
        id=intern(member.id),
        region=intern(member.region),
        address=Address(intern(member.address.host), *map(_shared, structs.astuple(member.address)[1:])),
        coordinates=_shared(member.coordinates),
        parent=None if member.parent is None else intern(member.parent),
        speaks=_shared(member.speaks),
        version=intern(member.version),
        tags=member.tags or _NO_TAGS,
        network=_shared(member.network),
    )


class MemberEntry(Struct, gc=False):
    """A member's record, and this node's local state about the member. Times are monotonic ns.

    - `since_ns`: when its status last changed.
    - `lock`: verifies its proofs that it drains or leaves.
    - `rtt_ns`, `rtt_before_ns`: the last two measured round trips.
    - `heard_ns`: when its last frame came. Negative if none has.
    - `reporter`: the connection that gossiped the record. None once the member itself has sent a frame.
    - `former_ms`: `started_ms` of its previous process run, if one was seen.
    - `reported_failed`: the last incarnation that another member has reported as failed.
    """

    member: Member
    since_ns: int
    lock: ProofVerifier = field(default_factory=ProofVerifier)
    rtt_ns: int | None = None
    rtt_before_ns: int | None = None
    heard_ns: int = -(1 << 62)
    reporter: Endpoint | None = None
    former_ms: int | None = None
    reported_failed: int = -1

    @property
    def usual_rtt_ns(self) -> int:
        """The lower of the last two round trips, which skips a delayed one. 0 if none was measured."""
        return min(self.rtt_ns or 0, self.rtt_before_ns or self.rtt_ns or 0)


class MergeResult(Struct, frozen=True):
    """The result of a merge, which the caller acts on.

    - `change`: the member's record changed.
    - `conflict`: two live processes have one id.
    - `refute`: raise this node's incarnation above this one.
    - `twin`: a record gives this node's id to an older process at another address. Query that address, and refute the
      record if it is false.
    - `forgotten`: the member that was evicted for the new one.
    - `moved`: a record moves a present member. Query the member.
    """

    change: MemberChanged | None = None
    conflict: NameConflict | None = None
    refute: int | None = None
    twin: Member | None = None
    forgotten: Member | None = None
    moved: Member | None = None


UNCHANGED = MergeResult()
_GONE: frozenset[Status] = frozenset(("failed", "left"))


class MemberTable:
    """The members of a pool, this node included.

    If the table is full, a present member evicts the one that is gone for longest. If none is gone, a node that sends
    `Hello` evicts a recent member that never sent this node a frame. One connection may report at most
    `limits.MEMBERS_TOLD_MAX` such members, so a lying peer cannot fill the pool.

    - `understands`: returns whether this node shares a protocol with a member in each family.
    - `rejected`: counts records that were invalid, over the bound, or ahead of the wall clock `wall_ms`.
    - `forgets`: true once `reap` has removed a member. Until then old records count: a new node must know all voters.
    """

    def __init__(self, me: NodeId, wall_ms: Callable[[], int] = lambda: 0) -> None:
        self._me = me
        self._wall_ms = wall_ms
        self.understands: Callable[[Member], bool] = lambda member: False
        self._entries: dict[NodeId, MemberEntry] = {}
        self.get = self._entries.get  # called for each frame
        self._gone: dict[NodeId, None] = {}  # failed or left, the oldest first
        self._reported: dict[Endpoint, dict[NodeId, None]] = {}  # reporter -> members, the oldest first
        self.rejected = 0
        self.forgets = False

    def __len__(self) -> int:
        return len(self._entries)

    def __iter__(self) -> Iterator[MemberEntry]:
        return iter(self._entries.values())

    def member(self, node: NodeId) -> Member | None:
        entry = self._entries.get(node)
        return entry.member if entry is not None else None

    def present(self) -> list[Member]:
        """Alive and suspect members, by id."""
        return sorted((e.member for e in self if e.member.status not in _GONE), key=lambda member: member.id)

    def has_restarted(self, node: NodeId, started_ms: int) -> bool:
        """True if a later run has replaced this run of a member. Start times are no order: clocks may go back."""
        entry = self._entries.get(node)
        if entry is None or entry.member.started_ms == started_ms:
            return False
        return node == self._me or entry.former_ms == started_ms

    def gone_ns(self, now_ns: int, node: NodeId) -> int:
        """Return how long ago a member failed or left, or 0 if it is present."""
        return max(0, now_ns - self._entries[node].since_ns) if node in self._gone else 0

    def counts(self) -> Counter[Status]:
        """Count the members by status."""
        return Counter(entry.member.status for entry in self)

    def set_own(self, now_ns: int, me: Member) -> None:
        """Store this node's own record."""
        held = self._entries.get(me.id)
        since_ns = held.since_ns if held and held.member.status == me.status else now_ns
        self._entries[me.id] = MemberEntry(me, since_ns, ProofVerifier(now_ns, me.proof))

    def mark_heard(self, now_ns: int, entry: MemberEntry) -> None:
        """Note a frame from a member, which verifies that it exists."""
        entry.heard_ns = now_ns
        self._forget_reporter(entry)

    def is_news(self, now_ns: int, member: Member, reporter: Endpoint | None = None) -> bool:
        """True if merging the record would change the table or require a reaction."""
        if not self._is_possible(member.incarnation):
            return False
        entry = self._entries.get(member.id)
        if entry is None:
            return not self._is_over_quota(reporter)
        if member.id == self._me:
            return version(member) >= version(entry.member) and member != entry.member
        believed = self._believed(now_ns, entry, member)
        return believed is None or supersedes(believed, entry.member)

    def merge(
        self, now_ns: int, member: Member, cause: str, *, is_proven: bool = False, reporter: Endpoint | None = None
    ) -> MergeResult:
        """Merge a record from the network. `is_proven`: a query of the member has confirmed it."""
        held = self.member(member.id)
        if member == held:  # most records of a `Welcome` are known
            return UNCHANGED
        if not is_credible(member) or not self._is_possible(member.incarnation):
            self.rejected += 1
            return UNCHANGED
        if member.id == self._me and held is not None:
            return self._about_myself(held, member)
        if not supersedes(member, held):
            return UNCHANGED
        forgotten = None
        reported = self._reported_by(reporter)
        if held is None and (len(self._entries) >= MEMBERS_PER_POOL_MAX or len(reported) >= MEMBERS_TOLD_MAX):
            forgotten = self._least_useful(cause, reporter) if member.status not in _GONE else None
            if forgotten is None:
                self.rejected += 1
                return UNCHANGED
            self._remove(forgotten.id)
        conflict = _conflict(held, member) if held is not None else None
        if held is not None and not is_proven:
            believed = self._believed(now_ns, self._entries[member.id], member)
            if believed is None:
                return MergeResult(conflict=conflict, moved=member)
            if not supersedes(believed, held):
                return UNCHANGED
            member = believed
        change = self._put(now_ns, held, member, cause)
        if held is None and reporter is not None:
            self._entries[member.id].reporter = reporter
            self._reported.setdefault(reporter, {})[member.id] = None
        return MergeResult(change=change, conflict=conflict, forgotten=forgotten)

    def _reported_by(self, reporter: Endpoint | None) -> dict[NodeId, None]:
        return self._reported.get(reporter, {}) if reporter is not None else {}

    def _is_over_quota(self, reporter: Endpoint | None) -> bool:
        """True if a connection has used up its quota, and its oldest member cannot be evicted."""
        reported = self._reported_by(reporter)
        return len(reported) >= MEMBERS_TOLD_MAX and next(iter(reported)) not in self._gone

    def _forget_reporter(self, entry: MemberEntry) -> None:
        if entry.reporter is not None:
            reported = self._reported[entry.reporter]
            del reported[entry.member.id]
            if not reported:
                del self._reported[entry.reporter]
            entry.reporter = None

    def _least_useful(self, cause: str, reporter: Endpoint | None) -> Member | None:
        reported = self._reported_by(reporter)
        if len(reported) >= MEMBERS_TOLD_MAX:
            return None if self._is_over_quota(reporter) else self.member(next(iter(reported)))
        for node in self._gone:
            return self.member(node)
        if cause == "hello":
            for entry in islice(reversed(self._entries.values()), LATE_MAX):
                if entry.heard_ns < 0 and entry.member.id != self._me:
                    return entry.member
        return None

    def _remove(self, node: NodeId) -> None:
        self._forget_reporter(self._entries.pop(node))
        self._gone.pop(node, None)

    def conclude(self, now_ns: int, verdict: Verdict) -> MergeResult:
        """Apply a detector's verdict about the incarnation that the table has.

        For a higher incarnation, the record must come first: it has the other changes. `alive` changes nothing here,
        because only the member itself can refute a suspicion. `PoolStack.on_verdict` notifies the member.
        """
        held = self.member(verdict.peer)
        if held is None or held.status == "left":
            return UNCHANGED
        if verdict.peer == self._me:
            accused = verdict.status != "alive" and verdict.incarnation >= held.incarnation
            is_refuted = accused and self._is_possible(verdict.incarnation)
            return MergeResult(refute=verdict.incarnation) if is_refuted else UNCHANGED
        if verdict.incarnation != held.incarnation:
            return UNCHANGED
        if GRAVITY[verdict.status] <= GRAVITY[held.status]:
            return UNCHANGED
        member = structs.replace(held, status=verdict.status)
        return MergeResult(change=self._put(now_ns, held, member, verdict.cause, verdict.by))

    def reap(self, now_ns: int, kept: Container[NodeId] = ()) -> list[NodeId]:
        """Forget members that have been failed or left for `REAP_AFTER_NS`, unless they are to be `kept`."""
        old = [node for node in self._gone if node not in kept and self.gone_ns(now_ns, node) >= REAP_AFTER_NS]
        for node in old:
            self._remove(node)
        self.forgets = not kept and (self.forgets or bool(old))
        return sorted(old)

    def _about_myself(self, mine: Member, member: Member) -> MergeResult:
        """Handle a foreign record of this node: a suspicion, an earlier run, or another process with this id."""
        if mine.status == "left" or version(member) < version(mine) or member == mine:
            return UNCHANGED
        conflict = _conflict(mine, member)
        if conflict is not None and conflict.kept == listens_at(member.address):
            return MergeResult(twin=member)
        return MergeResult(refute=member.incarnation, conflict=conflict)

    def _believed(self, now_ns: int, entry: MemberEntry, member: Member) -> Member | None:
        """Return the trusted part of a second-hand record, or None if the member must confirm it."""
        if entry.member.status in _GONE or not supersedes(member, entry.member):
            return member
        held = entry.member
        if member.speaks != held.speaks and self.understands(member):  # a pool may change its strategies
            held = structs.replace(held, speaks=member.speaks)
        return as_believed(now_ns, member, held, entry.since_ns, entry.lock)

    def _is_possible(self, incarnation: int) -> bool:
        return incarnation <= incarnation_limit(self._wall_ms())

    def _put(self, now_ns: int, held: Member | None, member: Member, cause: str, by: NodeId = "") -> MemberChanged:
        member = compact(member)
        entry = self._entries.get(member.id)
        changed = held is None or held.status != member.status
        if changed:
            self._gone.pop(member.id, None)
            if member.status in _GONE:
                self._gone[member.id] = None
        if entry is None:
            self._entries[member.id] = MemberEntry(member, now_ns, ProofVerifier(now_ns, member.proof))
        else:
            if entry.member.status in _GONE:  # it has started anew, and may leave at once
                entry.lock = ProofVerifier()
            entry.lock.show(now_ns, member.proof)
            if entry.member.started_ms != member.started_ms:
                entry.former_ms = entry.member.started_ms
            entry.member = member
            entry.since_ns = now_ns if changed else entry.since_ns
        return MemberChanged(_name_of(held, member), member, held.status if held else None, cause, by)


def _name_of(held: Member | None, member: Member) -> MemberChange:
    if held is None:
        return "joined"
    if held.status == member.status:
        return "updated"
    if member.status == "alive":
        names: dict[Status, MemberChange] = {"failed": "recovered", "suspect": "refuted", "left": "joined"}
        return names[held.status]
    return member.status


def _conflict(held: Member, new: Member) -> NameConflict | None:
    """Detect two live processes with one id. The one that started later yields; in a tie, the higher address."""
    if held.address == new.address or held.started_ms == new.started_ms or held.status != "alive":
        return None
    if new.status != "alive":
        return None
    older, younger = sorted((held, new), key=lambda member: (member.started_ms, listens_at(member.address)))
    return NameConflict(held.id, listens_at(older.address), listens_at(younger.address), ours=False)
