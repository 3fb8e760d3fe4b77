"""The share of its weight that an instance, or a hub with new instances, has after it has joined."""

import pytest

from mpreg_core.units import ns
from mpreg_node.features.requests.routing.slow_start import SLOW_START_SHARE, Size, SlowStart

ONE = Size(1, 1.0)


def after(*changes):
    """Each change is a time in seconds, and the sizes from then on."""
    start = SlowStart(0)
    for at_s, sizes in changes:
        start.update(sizes, ns(at_s))
    return start


def test_the_weight_of_a_new_instance_rises_linearly():
    start = after((0, {"old": ONE}), (60, {"old": ONE, "new": ONE}))
    assert [start.share("new", ns(it)) for it in (60, 65, 70, 99)] == pytest.approx([SLOW_START_SHARE, 0.5, 1, 1])
    assert start.share("old", ns(60)) == 1


@pytest.mark.parametrize(
    ("size", "share"),
    [(Size(4, 2.0), 0.875), (Size(3, 9.0), 1), (Size(4, 1.0), 1), (Size(2, 1.0), 1)],
    ids=["one more", "heavier", "more but lighter", "fewer"],
)
def test_of_a_hub_only_the_capacity_of_added_instances_starts_slowly(size, share):
    assert after((0, {"hub": Size(3, 1.5)}), (60, {"hub": size})).share("hub", ns(65)) == pytest.approx(share)


def test_a_later_change_does_not_end_a_slow_start():
    start = after((0, {"hub": ONE}), (60, {"hub": Size(2, 2.0)}), (64, {"hub": Size(3, 3.0)}))
    assert start.share("hub", ns(66)) == pytest.approx((1 + 0.6 + 0.2) / 3)


def test_the_first_instances_and_those_that_replace_all_others_have_their_full_weight():
    assert after((0, {"a": ONE}), (1, {"a": ONE, "b": ONE})).share("b", ns(1)) == 1
    assert after((0, {"a": ONE}), (60, {"b": ONE}), (61, {"b": ONE, "c": ONE})).share("c", ns(61)) == 1
