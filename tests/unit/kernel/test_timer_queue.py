"""What is planned comes up once, when it is due, and leaves nothing behind."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from mpreg_core.units import NEVER_NS
from mpreg_node.kernel.timers import STALE_MAX, TimerQueue

Steps = st.lists(st.tuples(st.sampled_from("abc"), st.sampled_from(["plan", "drop", "wait"]), st.integers(0, 9)))


@pytest.mark.slow
@given(Steps)
def test_a_timer_queue_agrees_with_a_plain_table(steps: list[tuple[str, str, int]]) -> None:
    timers, table, now = TimerQueue[str](list), dict[str, int](), 0
    for name, action, in_ns in steps:
        if action == "wait":
            now += in_ns
            due = sorted((at, each) for each, at in table.items() if at <= now)
            assert sorted(timers.pop_due(now)) == sorted(each for _, each in due)
            table = {each: at for each, at in table.items() if at > now}
        elif action == "plan":
            timers.set(name, now + in_ns)
            table[name] = now + in_ns
        else:
            timers.cancel(name)
            table.pop(name, None)
        assert timers.due_ns <= min(table.values(), default=NEVER_NS)


@pytest.mark.slow
def test_the_longest_overdue_comes_first_and_equals_come_in_the_order_in_which_they_were_planned() -> None:
    timers = TimerQueue[str](list)
    for name, at_ns in (("late", 9), ("b", 5), ("a", 5), ("moved", 1), ("moved", 6), ("far", 10)):
        timers.set(name, at_ns)
    assert list(timers.pop_due(9)) == ["b", "a", "moved", "late"]
    assert timers.due_ns == 10


def test_what_is_due_may_be_planned_again_or_drop_others() -> None:
    timers, seen = TimerQueue[str](list), []
    timers.set("a", 1)
    timers.set("b", 1)
    for name in timers.pop_due(1):
        seen.append(name)
        timers.cancel("b")
        timers.set(name, 2)
    assert (seen, timers.due_ns) == (["a"], 2)


def test_what_was_dropped_is_looked_at_once_in_vain_at_most() -> None:
    timers = TimerQueue[str](list)
    timers.set("a", 1)
    timers.set("b", 3)
    timers.cancel("a")
    assert list(timers.pop_due(1)) == []
    assert timers.due_ns == 3
    timers.cancel("b")
    assert timers.due_ns == NEVER_NS


@pytest.mark.slow
def test_plans_that_change_all_the_time_take_no_more_room() -> None:
    timers = TimerQueue[int](list)
    for turn in range(10_000):
        timers.set(turn % 10, 10**6 - turn)
    assert len(timers._heap) <= 2 * 10 + STALE_MAX
    assert len(list(timers.pop_due(10**6))) == 10
