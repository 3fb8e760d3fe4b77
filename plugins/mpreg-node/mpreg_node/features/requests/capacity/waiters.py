"""The requests that wait for one service, in their order: by rank, and within a rank by the turns of their callers."""

from bisect import bisect_left, insort
from collections import Counter
from collections.abc import Callable, Container, Hashable, Iterator, Sequence
from itertools import groupby
from typing import Any, Literal

from msgspec import Struct

from mpreg_client.flow_control.fair_queue import SCANNED_MAX, FairQueue
from mpreg_node.features.requests.capacity.limiter import Limiter

Refusal = Literal["busy", "full", "expired"]
"""`busy`: its sender is to keep the request. `full`: it would be late. `expired`: too little time is left."""


class Wait(Struct, frozen=True):
    """A request waits for any of these `limiters`, or if it `is_bound`, for the first.

    If it `is_common`, no request of the same kind can start either.
    """

    limiters: Sequence[Limiter]
    is_bound: bool = False
    is_common: bool = False


class Waiter(Struct, eq=False):
    """A request that needs a slot. Those of one `kind` have the same candidates.

    `search` returns a `Wait`, or anything else to end the wait. `resume` then gets that, and must begin its attempt at
    once, or it gets a `Refusal`. After `stay_ns`, unless that is 0, the request goes back to its sender. One that
    `has_waited` was admitted to a queue before, here or at its sender. `deadline_ns` is the last moment at which a
    reply from this node reaches the caller in time.
    """

    wait: Wait
    caller: tuple[str, str]
    kind: Hashable
    since_ns: int
    deadline_ns: int
    search: Callable[[], object]
    resume: Callable[[Any], None]
    rank: float = 0
    stay_ns: int = 0
    has_waited: bool = False
    wait_for_ready: bool = False
    others: int | None = None
    """As in `recalls.py`, if its sender had no other choice."""
    queued_ns: int = 0

    @property
    def lane(self) -> Hashable:
        """The unit of fair queueing. A caller's requests for one kind of instance do not block those for another."""
        return self.caller, self.kind


class Waiters:
    """The waiters in order. `kinds` counts them by kind."""

    def __init__(self) -> None:
        self.kinds: Counter[Hashable] = Counter()
        self.waits: dict[Hashable, Wait] = {}  # the latest of each kind
        self._by_rank: dict[float, FairQueue[Waiter]] = {}
        self._ranks: list[float] = []  # one for each waiter, sorted
        self._served: Hashable = None  # the lane that had the last turn

    def of_rank(self, rank: float) -> FairQueue[Waiter]:
        return self._by_rank.get(rank) or FairQueue()

    def heads(self) -> list[Waiter]:
        """Return the first waiter of each lane in the lowest rank."""
        return self._by_rank[self._ranks[0]].heads() if self._ranks else []

    def in_order(self, skipped: Container[Hashable] = ()) -> Iterator[Waiter]:
        """Yield the waiters, without those of some kinds. The kinds may change meanwhile, but not the waiters."""
        for rank, _ in groupby(self._ranks):
            yield from self._by_rank[rank].in_turns(lambda it: it.kind in skipped)

    def position(self, lane: Hashable, rank: float, limiters: Sequence[Limiter]) -> int:
        """Return the turn of a new waiter for these limiters. The next turn is 1."""
        position = bisect_left(self._ranks, rank) + self.of_rank(rank).position(lane)
        if position == 1 or (len(self.kinds) == 1 and self.of_rank(rank).count(lane)) or len(self.kinds) > SCANNED_MAX:
            return position
        own = set(limiters)
        rivals = (count for kind, count in self.kinds.items() if not own.isdisjoint(self.waits[kind].limiters))
        return min(position, 1 + sum(rivals))

    def add(self, waiter: Waiter) -> None:
        """Add a waiter. One that has been at another node meanwhile keeps the place of its age."""
        queue, lane = self._by_rank.setdefault(waiter.rank, FairQueue()), waiter.lane
        queue.insert(lane, waiter, lambda it: it.since_ns <= waiter.since_ns)
        if waiter.has_waited and lane != self._served and waiter.since_ns < queue.heads()[0].since_ns:
            queue.set_turn(lane, is_next=True)
        insort(self._ranks, waiter.rank)
        self.kinds[waiter.kind] += 1
        self.waits[waiter.kind] = waiter.wait

    def end_turn(self, waiter: Waiter) -> None:
        """Note that a waiter has had its turn."""
        self._served = waiter.lane
        self.of_rank(waiter.rank).set_turn(self._served, is_next=False)

    def remove(self, waiter: Waiter) -> bool:
        """Return False if the waiter is not there."""
        queue = self.of_rank(waiter.rank)
        before = len(queue)
        queue.discard(waiter.lane, waiter)
        if len(queue) == before:
            return False
        if not queue:
            del self._by_rank[waiter.rank]
        del self._ranks[bisect_left(self._ranks, waiter.rank)]
        self.kinds[waiter.kind] -= 1
        if not self.kinds[waiter.kind]:
            del self.kinds[waiter.kind], self.waits[waiter.kind]
        return True
