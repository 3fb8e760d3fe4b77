"""A node that does its work late is found, whether its machine is busy or a plugin blocks it."""

from random import Random
from types import SimpleNamespace

import pytest

from mpreg_core.units import NS_PER_S
from mpreg_node.features.operations.scheduling_lag import SAMPLES, SchedulingLag

STEP_NS = NS_PER_S // 2


@pytest.mark.parametrize(("blocked_s", "is_late"), [(0.0, False), (0.1, False), (0.4, True)])
def test_a_node_is_late_if_a_strategy_blocks_it_in_most_of_each_half_second(blocked_s, is_late):
    state = SimpleNamespace(id="a", now_ns=1, wall_ms=0, stream=lambda name: Random(name))
    lateness, blocked_ns = SchedulingLag(state), int(blocked_s * NS_PER_S)
    for _ in range(10 * SAMPLES):
        lateness.on_deadline()
        due_ns = lateness.due_ns
        state.now_ns = max(due_ns, due_ns // STEP_NS * STEP_NS + blocked_ns)  # the call waits for the end of the step
    assert [(each.kind, each.where) for each in lateness.found()] == [("late_work", "a")] * is_late


def test_a_single_pause_does_no_harm():
    state = SimpleNamespace(id="a", now_ns=1, wall_ms=0, stream=lambda name: Random(name))
    lateness = SchedulingLag(state)
    for late_s in (0, 0, 60, 0, 0):
        lateness.on_deadline()
        state.now_ns = lateness.due_ns + late_s * NS_PER_S
    lateness.on_deadline()
    assert [*lateness.found()] == []
