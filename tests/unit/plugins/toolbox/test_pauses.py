"""A node that was away blames nobody for what it missed."""

from mpreg_core import NS_PER_S, ns
from mpreg_core.toolbox import PauseGuard


def test_a_pause_is_seen_when_something_was_due_long_ago_and_no_step_came_since() -> None:
    guard = PauseGuard(NS_PER_S, 0)
    assert not guard.pause_ended(ns(1), ns(1))
    assert not guard.pause_ended(ns(4), ns(2))  # two seconds late is not later than two intervals
    assert not guard.pause_ended(ns(60), ns(59))  # nothing was due meanwhile
    assert guard.pause_ended(ns(70), ns(61))
    assert guard.quiet(ns(70.9))
    assert not guard.pause_ended(ns(70.1), ns(61))  # the backlog is being worked off
    assert not guard.quiet(ns(71))


def test_an_answer_to_a_probe_sent_after_the_pause_ends_the_silence_and_an_older_one_does_not() -> None:
    guard = PauseGuard(NS_PER_S, 0)
    guard.pause_ended(ns(70), ns(61))
    guard.answered(ns(60))
    assert guard.quiet(ns(70.1))
    guard.answered(ns(70))
    assert not guard.quiet(ns(70.1))


def test_lateness_is_remembered_for_four_times_its_length_and_a_pause_is_none() -> None:
    guard = PauseGuard(NS_PER_S, 0)
    guard.pause_ended(ns(1.8), ns(1))
    assert guard.late_ns == ns(0.8)
    guard.pause_ended(ns(2.8), ns(3))
    assert guard.late_ns == ns(0.55)
    guard.pause_ended(ns(5.0), ns(5))
    assert guard.late_ns == 0
    guard.pause_ended(ns(90), ns(6))
    assert guard.late_ns == 0  # that was a pause: the guard begins anew
