"""Counts finished requests in batches. One at a time, their histograms cost more than their routing."""

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Callable, Sequence
from typing import NamedTuple, cast

import anyio

from mpreg_client.messages.feeds import Feed
from mpreg_core import NodeApi, Occurrence, RequestDone

BATCH_S, BATCH_SIZE = 1.0, 512


class Batch(NamedTuple):
    """Requests that ended alike. `durations_ns` is sorted."""

    service: str
    outcome: str
    hops: int
    durations_ns: list[int]


def batches_of(occurrences: list[Occurrence]) -> list[Batch]:
    """Group the events `RequestDone`."""
    groups: dict[tuple[str, str, int], list[int]] = defaultdict(list)
    for occurrence in occurrences:
        done = occurrence.event
        if type(done) is RequestDone:
            groups[done.service, done.outcome, done.hops].append(done.duration_ns)
    return [Batch(*key, sorted(durations)) for key, durations in groups.items()]


def add_to_buckets(counts: list[int], bounds: Sequence[float], values: Sequence[int], per_unit: int) -> None:
    """Count sorted values in the buckets with these upper bounds, and one more for the rest."""
    begin = 0
    for bucket, bound in enumerate(bounds):
        if begin == len(values):
            return
        end = bisect_right(values, round(bound * per_unit), begin)
        counts[bucket] += end - begin
        begin = end
    counts[-1] += len(values) - begin


class RequestBatches:
    """Passes a node's finished requests to `count`, after `BATCH_S` or `BATCH_SIZE` of them, and at `flush`.

    `run` must be running.
    """

    def __init__(self, node: NodeApi, count: Callable[[Batch], None]) -> None:
        self._node = node
        self._count = count
        self._feed: Feed[Occurrence] = Feed()

    async def run(self) -> None:
        """Count until cancelled."""
        async with self._node.events(RequestDone) as events:
            self._feed = feed = cast("Feed[Occurrence]", events)
            async for first in feed:
                self._count_all([first, *feed.take_all()])
                feed.batch_size = BATCH_SIZE
                with anyio.move_on_after(BATCH_S):
                    async for oldest in feed:
                        self._count_all([oldest, *feed.take_all()])
                feed.batch_size = 1
                self.flush()

    def flush(self) -> None:
        """Count the requests that have ended by now."""
        self._count_all(self._feed.take_all())

    def _count_all(self, occurrences: list[Occurrence]) -> None:
        for batch in batches_of(occurrences):
            self._count(batch)
