"""Deadlines by key, against a plain table."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from mpreg_core.toolbox import Timers
from mpreg_core.units import NEVER_NS

STEPS = st.tuples(st.sampled_from("abcde"), st.sampled_from(["set", "set", "cancel", "pop"]), st.integers(0, 9))


def test_a_moved_deadline_comes_up_once_at_its_new_time() -> None:
    due = Timers[str]()
    for name, at_ns in (("a", 30), ("b", 10), ("c", 20), ("d", 5), ("b", 40), ("c", 50), ("c", 20)):
        due.set(name, at_ns)
    due.cancel("d")
    assert ("d" in due, "c" in due, due.next(), due.pop(19)) == (False, True, 20, None)
    assert [due.pop(100) for _ in range(4)] == ["c", "a", "b", None]
    assert due.next() is None


def test_of_two_keys_with_the_same_deadline_the_one_that_got_it_first_comes_first() -> None:
    due = Timers[str]()
    for name, at_ns in (("first", 1), ("a", 30), ("b", 30), ("a", 40), ("a", 30), ("b", 30)):
        due.set(name, at_ns)
    assert [due.pop(30) for _ in range(4)] == ["first", "b", "a", None]


@pytest.mark.slow
@settings(max_examples=200)
@given(st.lists(STEPS, max_size=40))
def test_timers_do_what_a_table_of_deadlines_does_and_take_no_more_room(steps: list[tuple[str, str, int]]) -> None:
    due, table = Timers[str](), dict[str, tuple[int, int]]()
    for number, (name, act, at_ns) in enumerate(steps):
        if act == "set":
            due.set(name, at_ns)
            if table.get(name, (None, 0))[0] != at_ns:
                table[name] = (at_ns, number)  # of two for the same time, the one that was set first
        elif act == "cancel":
            due.cancel(name)
            table.pop(name, None)
        else:
            first = min(table, key=lambda each: table[each], default=None)
            expected = first if first is not None and table[first][0] <= at_ns else None
            assert due.pop(at_ns) == expected
            if expected is not None:
                del table[expected]
        earliest_ns = min((at for at, _ in table.values()), default=NEVER_NS)
        assert due.due_ns <= earliest_ns
        assert due.next() == min((at for at, _ in table.values()), default=None)
        assert (len(due), [each for each in "abcde" if each in due]) == (len(table), sorted(table))
    due.clear()
    assert (len(due), due.next()) == (0, None)


def test_deadlines_that_move_for_ever_take_no_more_room() -> None:
    due = Timers[str]()
    due.set("first", 1)
    for number in range(10_000):
        due.set("abc"[number % 3], 1000 + number)
    assert len(due._heap) <= 2 * 4
    assert [due.pop(99_999) for _ in range(5)] == ["first", "b", "c", "a", None]
