"""The rules of compaction that all engines share."""

import pytest

from mpreg_core import Horizon, Proposal
from mpreg_core.toolbox import next_horizon, overtaken_at


def test_a_few_indexes_from_a_wrong_clock_do_not_move_the_floor():
    assert next_horizon(Horizon(5, 8, 5), [10, 11, 12, 10**12, 10**12]) == Horizon(5, 13, 5)


@pytest.mark.parametrize(
    ("after", "or_absent", "newest", "index"),
    [(None, False, 30, 0), (29, True, 30, 30), (30, False, 30, 0),
     (0, False, 0, 0), (9, False, 0, 0), (10, False, 0, 20), (19, False, 0, 20), (19, True, 0, 0), (20, False, 0, 0)],
)  # fmt: skip
def test_a_swap_is_rejected_if_its_value_was_replaced_or_removed_and_forgotten(after, or_absent, newest, index):
    proposal = Proposal("a-1", "k", b"", "a", 0, 1, after, or_absent=or_absent)
    assert overtaken_at(proposal, newest, Horizon(10, 20)) == index
