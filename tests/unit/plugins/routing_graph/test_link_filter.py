"""The cost of a link follows real changes, and neither jitter nor spikes."""

import random

import pytest

from mpreg_core import NS_PER_S
from mpreg_routing_graph.links import RESAMPLE_NS, LinkFilter

CALM = [100.0, 100.1, 100.2, 100.1, 100.3, 100.2, 100.1, 100.2]
JITTERY = [110, 100, 109, 111, 110, 109, 111, 110]


def costs(samples_ms):
    """The cost in ms after each sample; one comes each second."""
    link, found = LinkFilter(0, round(samples_ms[0] * 1000), 0.05), []
    for second, sample_ms in enumerate(samples_ms):
        link.add(second * NS_PER_S, round(sample_ms * 1000))
        found.append(link.cost / 1000)
    return found


@pytest.mark.parametrize(
    ("before", "samples", "wanted"),
    [
        (CALM, [90], [90]),
        (CALM, [96], [100]),
        (CALM, [300, 100, 300, 100], [100] * 4),
        (CALM, [300, 300, 300], [100] * 3),  # one sample, shown three times
        (CALM, [112, 113], [100, 112]),
        (JITTERY, [118, 119, 104], [100] * 3),
        (JITTERY, [160, 161], [100, 160]),
        (JITTERY, [120, 121] * 4, [100] * 7 + [120]),
        ([100], [200], [200]),
    ],
)
def test_a_cost_falls_at_once_and_rises_when_that_is_confirmed(before, samples, wanted):
    assert costs([*before, *samples])[len(before) :] == wanted


def test_a_high_sample_that_nothing_replaces_counts_after_a_while():
    link = LinkFilter(0, 100_000, 0.05)
    for now_ns, sample in ((1, 100_100), (2, 200_000), (RESAMPLE_NS, 200_000)):
        link.add(now_ns, sample)
    assert link.cost == 100_000
    link.add(RESAMPLE_NS + 2, 200_000)
    assert link.cost == 200_000


def test_under_jitter_a_cost_settles_near_the_floor():
    rng = random.Random(1)
    found = costs([50 + rng.uniform(0, 10) + rng.uniform(0, 10) for _ in range(300)])
    assert len({*found[100:]}) == 1
    assert 50 <= found[-1] < 54


def test_a_fall_within_the_hysteresis_counts_once_the_cost_has_stood():
    link, costs = LinkFilter(0, 100_000, 0.2, settle_ns=10), []
    for now_ns, sample in ((1, 90_000), (9, 99_000), (10, 99_000), (30, 87_000)):
        link.add(now_ns, sample)
        costs.append(link.cost)
    assert costs == [100_000, 100_000, 90_000, 90_000]
