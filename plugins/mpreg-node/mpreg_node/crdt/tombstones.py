"""Tombstone retention: the newest of each domain stay active, and dormant ones cover replicas that are offline.

An **active** tombstone is replicated like a value. Each domain keeps those with the highest stamps, so all replicas
come to the same set. A replica that has forgotten one does not take it again from a replica that forgets it later.

A **dormant** tombstone is not replicated (Demers et al. 1987, "Epidemic Algorithms for Replicated Database
Maintenance", section 2.1). If an older version of its key arrives, it becomes active again, and removes that version
where it came from. A replica that is away can hold only keys that lived when it left. So only those get a dormant
tombstone, however many other keys are created and removed meanwhile.
"""

from collections import OrderedDict, deque
from collections.abc import Callable
from heapq import heappop, heappush
from typing import Literal

from msgspec import Struct

from mpreg_core import limits
from mpreg_core.api.state import Scope
from mpreg_node.crdt.keys import FullKey
from mpreg_node.crdt.registers import Decision, LWWRegister
from mpreg_node.crdt.version import Version

type Kind = Literal["decided", "last", "merging"]
"""`decided` and `last` totally order a key's writes. With `merging`, a replica cannot tell an old write from a new one
once the tombstone is collected elsewhere. So that kind has no dormant tombstones, and keeps more active ones.
"""

SHARES: dict[Kind, int] = {"decided": 20, "last": 20, "merging": 4}
"""A domain keeps this part of `limits.STATE_KEYS_MAX` as active tombstones of each kind."""

DORMANT_SHARE = 10

ROUNDS_MIN = 8
"""Minimum number of `trim` calls for which a tombstone is active. An offline replica is noticed within them."""


SKIPPED_MAX = 1_000
"""Maximum number of old tombstones that a round skips because they are still needed. The next round resumes there."""


class ActiveTombstone(Struct, frozen=True, order=True, gc=False):
    """`rank` is the stamp or the index of the removal. The tombstone stays active at least until the round `until`."""

    rank: int
    full: FullKey
    until: int = 0


class TombstoneGroup:
    """The active tombstones of one kind in one domain, by key and in a heap. The heap may have outdated entries.

    `horizon` is the highest one that was forgotten for room. `lowest` is the lowest one that has room, if it is full.
    """

    def __init__(self, kind: Kind) -> None:
        self.kind = kind
        self.active: dict[FullKey, ActiveTombstone] = {}
        self._heap: list[ActiveTombstone] = []
        self._skipped: list[ActiveTombstone] = []  # out of the heap until `trim` has come through all that have no room
        self.horizon = self.lowest = ActiveTombstone(-1, FullKey("pool", ""))

    @property
    def room(self) -> int:
        return limits.STATE_KEYS_MAX // SHARES[self.kind]

    def add(self, active: ActiveTombstone) -> None:
        self.active[active.full] = active
        heappush(self._heap, active)
        if len(self._heap) > 2 * len(self.active) + SKIPPED_MAX:
            self._heap, self._skipped = sorted(self.active.values()), []

    def trim(self, is_due: Callable[[ActiveTombstone], bool]) -> list[FullKey]:
        """The keys of the lowest tombstones beyond the room, but for those that are not due."""
        heap, skipped, due = self._heap, self._skipped, list[FullKey]()
        excess, most = len(self.active) - self.room - len(skipped), len(skipped) + SKIPPED_MAX
        while heap and excess >= 0:
            if len(skipped) == most:
                return due
            lowest = heappop(heap)
            if self.active.get(lowest.full) is not lowest:
                continue
            if excess and is_due(lowest):
                self.horizon = max(self.horizon, lowest)
                due.append(lowest.full)
            else:
                self.lowest = lowest
                skipped.append(lowest)
            excess -= 1
        while skipped:
            heappush(heap, skipped.pop())
        return due


class Tombstones:
    """A store's tombstones. `absences` counts replica outages, `dropped` the evicted dormant tombstones."""

    def __init__(self) -> None:
        self._groups: dict[tuple[Scope, str, Kind], TombstoneGroup] = {}
        self._round = self._busy_until = 0
        self._recent: deque[tuple[int, FullKey]] = deque()  # removals since the last absence, with their rounds
        self.dormant: OrderedDict[FullKey, bytes] = OrderedDict()
        self.absences = 0
        self.dropped = 0

    @property
    def is_busy(self) -> bool:
        """True while `trim` has to be called."""
        return self._round < self._busy_until

    @property
    def count(self) -> int:
        """The active tombstones that are within their bounds. They take no room from live keys."""
        return sum(min(len(group.active), group.room) for group in self._groups.values())

    def add(self, full: FullKey, version: Version, kind: Kind, rounds: int = ROUNDS_MIN) -> None:
        """Add the active tombstone of a removed key."""
        name = full.scope, full.domain, kind
        group = self._groups.get(name) or self._groups.setdefault(name, TombstoneGroup(kind))
        group.add(ActiveTombstone(_rank(version), full, self._round + rounds))
        self._busy_until = max(self._busy_until, self._round + rounds)
        if kind != "merging":
            self._recent.append((self._round, full))

    def discard(self, full: FullKey) -> None:
        """Drop the active tombstone of a key."""
        for group in self._groups.values():
            group.active.pop(full, None)

    def is_forgotten(self, full: FullKey, version: Version, kind: Kind) -> bool:
        """True for a tombstone that is no newer than one that was forgotten here for room."""
        group = self._groups.get((full.scope, full.domain, kind))
        return group is not None and ActiveTombstone(_rank(version), full) <= group.horizon

    def has_no_room(self, full: FullKey, version: Version, kind: Kind) -> bool:
        """True for a tombstone that would be the first to be forgotten."""
        group = self._groups.get((full.scope, full.domain, kind))
        return (
            group is not None
            and len(group.active) >= group.room
            and ActiveTombstone(_rank(version), full) < group.lowest
        )

    def trim(self, may_forget: Callable[[FullKey], bool]) -> list[FullKey]:
        """Start the next round, and return the tombstones to drop. One of a decision also needs `may_forget`."""
        self._round += 1
        while self._recent and self._recent[0][0] + ROUNDS_MIN <= self._round:
            self._recent.popleft()
        due: list[FullKey] = []
        for group in self._groups.values():
            if group.kind == "decided":
                due += group.trim(lambda active: active.until <= self._round and may_forget(active.full))
            else:
                due += group.trim(lambda active: active.until <= self._round)
        return due

    def on_absence(self) -> list[FullKey]:
        """Record that a replica may be offline. Return the recent removals that it may have missed."""
        self.absences += 1
        recent, self._recent = self._recent, deque()
        return [full for _, full in recent]

    def keep_dormant(self, full: FullKey, payload: bytes) -> None:
        """Keep a tombstone also after it was active. The oldest one makes room."""
        self.dormant.pop(full, None)
        self.dormant[full] = payload
        if len(self.dormant) > limits.STATE_KEYS_MAX // DORMANT_SHARE:
            self.dormant.popitem(last=False)
            self.dropped += 1


def kind_of(version: Version, first_epoch: int) -> Kind:
    """The kind of a version. A key that the store does not hold begins in `first_epoch`."""
    if isinstance(version.state, Decision):
        return "decided"
    return "last" if isinstance(version.state, LWWRegister) and version.epoch == first_epoch else "merging"


def _rank(version: Version) -> int:
    return version.state.newest if isinstance(version.state, Decision) else version.stamp()
