"""The curves and axes of a report."""

import re

from mpreg_testkit.sim.plots import lines


def test_equal_curves_do_not_hide_each_other():
    assert len(set(re.findall(r'dasharray="(.*?)"', lines([[(0, 1), (1, 1)]] * 4, "s", "%")))) == 4


def test_a_lone_point_shows_at_its_time_between_labelled_axes():
    drawn = lines([[(30, 1234)]], "s", "ms", x_end=60)
    assert '<circle cx="320.0"' in drawn
    assert re.findall(r">([^<]+)</text>", drawn) == ["0", "500", "1k", "0 s", "60 s", "1,234 ms"]
