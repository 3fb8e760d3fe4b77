"""The index of job ids, while pages come and go."""

from itertools import count, permutations
from random import Random

import pytest
from msgspec.structs import replace

from mpreg_client.wire.jobs import FOREVER
from mpreg_queues.deduplication import DeduplicationIndex
from mpreg_queues.job_index import JobIndex
from mpreg_queues.records import DeliveryState, DeliveryStates, Job, Page
from mpreg_queues.slot import PageSlot


@pytest.mark.parametrize("order", list(permutations(range(3))))
def test_each_of_three_copies_is_known_until_its_page_is_replaced(order):
    index, slots = DeduplicationIndex(), {number: PageSlot(number) for number in range(3)}
    for slot in slots.values():
        slot.page = Page(1, "mail", (Job(7, b"", 0),))
        index.add(7, slot)
    for number in order:
        assert {slot.number for slot, _ in index.copies(7)} == slots.keys()
        index.replace(slots.pop(number), Page(2, "mail"))
    assert 7 not in index


@pytest.mark.slow
@pytest.mark.parametrize("large_share", [0, 0.01, 0.2, 1])
def test_the_last_16000_ids_are_remembered_whatever_the_sizes_of_the_batches(large_share):
    index, rng, decisions, finished = JobIndex(), Random(1), count(1), 0
    while finished < 40_000:
        size = rng.randint(100, 256) if rng.random() < large_share else rng.randint(1, 8)
        slot = index.slots[rng.choice(index.vacant_slots())]
        jobs = tuple(Job(number, b"", 0) for number in range(finished, finished + size))
        page = replace(index.next_page(slot, "mail", 0), jobs=jobs)
        index.learn_page(slot, next(decisions), page, 0, 0)
        acknowledged = DeliveryStates(page.number, dict.fromkeys(range(size), DeliveryState(2, 1, FOREVER)))
        index.learn_deliveries(slot, next(decisions), acknowledged, 0)
        finished += size
    assert sum(number not in index.ids for number in range(finished - 16_000, finished)) == 0
    if large_share < 1:
        assert sum(number in index.ids for number in range(finished)) < 32_000
