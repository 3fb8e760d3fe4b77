"""The statistics of a pool's queues, and their problems: dead letters, and backlogs that grow or lack a worker.

A hub knows only the workers that wait at itself. But it learns of every delivery in its pool, and a worker that waits
anywhere gets a free job at once. So a queue has no worker if a job has long been free, and none was with a worker.
"""

from collections import Counter
from collections.abc import Iterable, Iterator

from mpreg_client.wire.jobs import DEAD_LETTER_SUFFIX, QueueSeen
from mpreg_core import NS_PER_S
from mpreg_node.features.messages.bound_queues import Binding
from mpreg_node.features.operations.finding import listed
from mpreg_node.kernel.feature import Problem
from mpreg_queues.broker import QueueBroker
from mpreg_queues.job_index import JobIndex, QueueIndex
from mpreg_queues.room import Limits, Use, uses_of
from mpreg_queues.slot import PageSlot

IDLE_NS = 15 * NS_PER_S
"""A backlog is reported after this time without a worker, which is enough to restart one."""


def statistics(broker: QueueBroker, wall_ms: int, bindings: Iterable[Binding] = ()) -> Iterator[QueueSeen]:
    """Yield the statistics of a pool's queues, sorted by name."""
    index, workers = broker.job_index, broker.workers()
    invisible, delayed, oldest = Counter[str](), Counter[str](), dict[str, int]()
    for slot in index.slots.values():
        if slot.unfinished:
            name = slot.page.queue
            invisible[name] += len(slot.invisible)
            delayed[name] += sum(slot.state(position) == "delayed" for position in slot.invisible)
            born_ms = min(slot.page.jobs[position].born_ms for position in slot.unfinished)
            oldest[name] = min(born_ms, oldest.get(name, born_ms))
    patterns: dict[str, list[str]] = {}
    for binding in bindings:
        patterns.setdefault(binding.queue, []).append(binding.pattern)
    for name in sorted({*index.queues, *workers, *patterns}):
        yield QueueSeen(
            name=name,
            pool=broker.consensus.pool,
            waiting=index.queue(name).count - invisible[name],
            working=invisible[name] - delayed[name],
            delayed=delayed[name],
            bytes=index.queue(name).bytes,
            workers=workers.get(name, 0),
            oldest_s=max(0, wall_ms - oldest.get(name, wall_ms)) / 1000,
            bindings=tuple(sorted(patterns.get(name, ()))),
        )


def problems(broker: QueueBroker, now_ns: int) -> Iterator[Problem]:
    """Yield at most one problem of each kind, so that many queues cannot crowd out other findings."""
    pool, index = broker.consensus.pool, broker.job_index
    for kind, what, counts in (
        ("dead_letters", "dead letters", dead_letters(index)),
        ("queue_without_worker", "a backlog without a worker", without_worker(index, now_ns)),
    ):
        if counts:
            queues = [f"{count} in {name!r:.60}" for name, count in counts.most_common()]
            yield Problem(kind, pool, f"pool {pool} has {what}: {listed(queues)}")
    if filling := [f"{name!r:.60} with {use}" for name, use in half_full(index, Limits.of(broker.options()))]:
        yield Problem("queue_filling", pool, f"pool {pool} has queues that are half full or more: {listed(filling)}")


def half_full(index: JobIndex, limits: Limits) -> list[tuple[str, Use]]:
    """Return each queue that uses half of one of its bounds, with that use, the fullest first."""
    names = {name.removesuffix(DEAD_LETTER_SUFFIX) for name in index.queues}
    found = [(name, max(uses_of(index, name, limits), key=_share)) for name in sorted(names)]
    return sorted((each for each in found if _share(each[1]) >= 0.5), key=lambda each: -_share(each[1]))


def _share(use: Use) -> float:
    return use.used / max(1, use.limit)


def dead_letters(index: JobIndex) -> Counter[str]:
    """Return the number of dead letters, by the name of their queue."""
    return Counter({name: it.count for name, it in index.queues.items() if name.endswith(DEAD_LETTER_SUFFIX)})


def without_worker(index: JobIndex, now_ns: int) -> Counter[str]:
    """Return the number of waiting jobs of each queue that has no worker."""
    since_ns = now_ns - IDLE_NS
    idle: dict[str, list[PageSlot]] = {
        name: []
        for name, it in index.queues.items()
        if it.active_ns <= since_ns and not name.endswith(DEAD_LETTER_SUFFIX)
    }
    for slot in index.slots.values() if idle else ():
        if slot.unfinished and slot.page.queue in idle:
            idle[slot.page.queue].append(slot)
    found = Counter[str]()
    for name, slots in idle.items():
        if any(_has_free_job(index.queues[name], it, since_ns) for it in slots) and not any(map(_has_worker, slots)):
            found[name] = sum(len(it.unfinished) - len(it.invisible) for it in slots)
    return found


def _has_free_job(queue: QueueIndex, slot: PageSlot, since_ns: int) -> bool:
    """True if a job has been due since that time, and waits for no other job of its key."""
    for position in slot.unfinished.difference(slot.invisible):
        key, ref = slot.page.jobs[position].key, (slot.page.number, slot.number, position)
        if slot.learned_ns[position] <= since_ns and (not key or queue.by_key[key][0] == ref):
            return True
    return False


def _has_worker(slot: PageSlot) -> bool:
    return any(slot.state(position) == "working" for position in slot.all_deliveries())
