"""The scheduler alone, against a model that asks every part at every step."""

from random import Random

import pytest
from registered import Registered

from mpreg_core.units import NEVER_NS
from mpreg_node import Round, Timer
from mpreg_node.kernel.timers import REST_NS, Scheduled, Scheduler


@pytest.fixture
def state():
    return Registered().state


def scheduler_of(state, *parts):
    scheduler = Scheduler(state)
    scheduler.add(parts)
    return scheduler


class Plain:
    """A plugin's part, which only has the attribute."""

    due_ns = NEVER_NS

    def move(self, due_ns):
        self.due_ns = due_ns


class Setting(Timer):
    move = Plain.move


class Shadowing(Timer):
    due_ns = NEVER_NS
    move = Plain.move


class WithOwnMethod(Timer):
    """A timer with a `reschedule` of its own."""

    move = reschedule = Plain.move


class Computing(Scheduled):
    at_ns, reads = NEVER_NS, 0

    @property
    def due_ns(self):
        self.reads += 1
        return self.at_ns

    def move(self, due_ns):
        if due_ns < self.at_ns:
            self.reschedule()
        self.at_ns = due_ns


def play(seed, state, next_deadline, on_deadline):
    """Parts of each kind move their own and each other's deadlines. Return who was called when."""
    rng, calls = Random(seed), []
    parts = [rng.choice((Plain, Setting, Shadowing, WithOwnMethod, Computing))() for _ in range(12)]

    def move_any():
        rng.choice(parts).move(rng.choice((NEVER_NS, state.now_ns, state.now_ns + rng.randrange(20))))

    def called(part):
        calls.append((state.now_ns, parts.index(part)))
        part.move(rng.choice((NEVER_NS, state.now_ns + 1 + rng.randrange(20))))
        move_any()

    for part in parts:
        part.on_deadline = lambda part=part: called(part)
    scheduler = scheduler_of(state, *parts)
    for state.now_ns in range(300):
        move_any()
        assert next_deadline(scheduler, parts) <= min(part.due_ns for part in parts)
        on_deadline(scheduler, parts)
    assert state.core_errors.last is None
    return calls


@pytest.mark.parametrize("seed", range(5))
def test_parts_are_called_as_if_each_step_asked_them_all(state, seed):
    def ask_all(_, parts):
        for part in parts:
            if part.due_ns <= state.now_ns:
                part.on_deadline()

    expected = play(seed, state, lambda *_: 0, ask_all)
    assert len(expected) > 100
    assert play(seed, state, lambda it, _: it.next_deadline(), lambda it, _: it.on_deadline()) == expected


def test_a_step_reads_no_part_that_it_does_not_touch(state):
    idle, busy = [Computing() for _ in range(100)], Round(state, lambda: 10, lambda: None)
    scheduler = scheduler_of(state, *idle, busy)
    for state.now_ns in range(0, 100, 10):
        scheduler.on_deadline()
        assert scheduler.next_deadline() == state.now_ns + 10
    assert {part.reads for part in idle} == {1}


def test_a_deadline_that_became_later_in_silence_costs_one_needless_step(state):
    part = Computing()
    part.move(5)
    scheduler = scheduler_of(state, part)
    scheduler.next_deadline()
    part.move(9)
    state.now_ns = scheduler.next_deadline()
    scheduler.on_deadline()
    assert (state.now_ns, scheduler.next_deadline(), state.core_errors.last) == (5, 9, None)


def test_a_part_that_two_features_name_is_called_once(state):
    calls = []
    part = Round(state, lambda: 10, lambda: calls.append(state.now_ns))
    scheduler = scheduler_of(state, part, part)
    for state.now_ns in range(21):
        scheduler.on_deadline()
    assert calls == [0, 10, 20]


def test_a_timer_that_raises_rests_even_if_it_is_hurried(state):
    part = Round(state, lambda: 10, lambda: 1 / 0)
    scheduler = scheduler_of(state, part)
    scheduler.on_deadline()
    part.hurry()
    assert (type(state.core_errors.last), scheduler.next_deadline()) == (ZeroDivisionError, REST_NS)
