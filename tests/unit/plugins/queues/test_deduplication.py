"""The index of job ids, while pages come and go."""

from itertools import permutations

import pytest

from mpreg_queues.deduplication import DeduplicationIndex
from mpreg_queues.records import Job, Page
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
