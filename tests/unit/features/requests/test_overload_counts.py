"""The rates of refused requests, and when a service counts as overloaded."""

import pytest

from mpreg_core.units import ns
from mpreg_node.features.requests.capacity.overload_counts import CALM_NS, OVERLOADED_MIN, WINDOW_NS, ServiceCounts


def counted(times_s, outcome="refused"):
    counts = ServiceCounts(0)
    for at_s in times_s:
        counts.add(ns(at_s), outcome)
    return counts


def test_a_rate_follows_the_last_minute_and_the_total_only_grows():
    counts = counted([*range(60), *(60 + number / 4 for number in range(240))])
    assert (counts.rate(ns(119.9), "refused"), counts.rate(ns(119.9), "moved")) == (pytest.approx(4, 0.01), 0)
    assert (counts.rate(ns(120) + WINDOW_NS, "refused"), counts.totals["refused"]) == (0, 300)


def test_a_first_burst_counts_as_that_of_one_second():
    assert counted([0.001] * 3).rate(ns(0.002), "refused") == 3


@pytest.mark.parametrize(
    ("times_s", "outcome", "is_overloaded"),
    [
        (range(OVERLOADED_MIN), "refused", True),
        (range(OVERLOADED_MIN), "cross_region", True),
        (range(OVERLOADED_MIN), "moved", False),
        (range(OVERLOADED_MIN - 1), "refused", False),
        ([3 + number / 100 for number in range(100)], "refused", False),
        ([*range(OVERLOADED_MIN), *range(20, 19 + OVERLOADED_MIN)], "refused", False),
    ],
    ids=["refused", "spilled far", "moved nearby", "too few", "one burst", "after a calm"],
)
def test_a_service_is_overloaded_if_it_sheds_enough_for_long_enough(times_s, outcome, is_overloaded):
    counts, last_ns = counted(times_s, outcome), ns(times_s[-1])
    assert counts.is_overloaded(last_ns + CALM_NS - 1) == is_overloaded
    assert not counts.is_overloaded(last_ns + CALM_NS)
