"""What is planned comes up once, when it is due, and leaves nothing behind."""

from hypothesis import given
from hypothesis import strategies as st

from mpreg_core.units import NEVER_NS
from mpreg_node.features.agenda import QUEUE_SLACK, Agenda

Steps = st.lists(st.tuples(st.sampled_from("abc"), st.sampled_from(["plan", "drop", "wait"]), st.integers(0, 9)))


@given(Steps)
def test_an_agenda_agrees_with_a_plain_table(steps: list[tuple[str, str, int]]) -> None:
    agenda, table, now = Agenda[str](list), dict[str, int](), 0
    for name, action, in_ns in steps:
        if action == "wait":
            now += in_ns
            due = sorted((at, each) for each, at in table.items() if at <= now)
            assert sorted(agenda.due(now)) == sorted(each for _, each in due)
            table = {each: at for each, at in table.items() if at > now}
        elif action == "plan":
            agenda.plan(name, now + in_ns)
            table[name] = now + in_ns
        else:
            agenda.drop(name)
            table.pop(name, None)
        assert agenda.due_ns <= min(table.values(), default=NEVER_NS)


def test_the_longest_overdue_comes_first_and_equals_come_in_the_order_in_which_they_were_planned() -> None:
    agenda = Agenda[str](list)
    for name, at_ns in (("late", 9), ("b", 5), ("a", 5), ("moved", 1), ("moved", 6), ("far", 10)):
        agenda.plan(name, at_ns)
    assert list(agenda.due(9)) == ["b", "a", "moved", "late"]
    assert agenda.due_ns == 10


def test_what_is_due_may_be_planned_again_or_drop_others() -> None:
    agenda, seen = Agenda[str](list), []
    agenda.plan("a", 1)
    agenda.plan("b", 1)
    for name in agenda.due(1):
        seen.append(name)
        agenda.drop("b")
        agenda.plan(name, 2)
    assert (seen, agenda.due_ns) == (["a"], 2)


def test_what_was_dropped_is_looked_at_once_in_vain_at_most() -> None:
    agenda = Agenda[str](list)
    agenda.plan("a", 1)
    agenda.plan("b", 3)
    agenda.drop("a")
    assert list(agenda.due(1)) == []
    assert agenda.due_ns == 3
    agenda.drop("b")
    assert agenda.due_ns == NEVER_NS


def test_plans_that_change_all_the_time_take_no_more_room() -> None:
    agenda = Agenda[int](list)
    for turn in range(10_000):
        agenda.plan(turn % 10, 10**6 - turn)
    assert len(agenda._queue) <= 2 * 10 + QUEUE_SLACK
    assert len(list(agenda.due(10**6))) == 10
