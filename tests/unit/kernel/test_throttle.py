"""A flood of bad frames does not become a flood of events, and each frame of it is counted."""

from mpreg_core.contracts.events import FrameDropped, Occurrence
from mpreg_core.limits import REPEATS_MAX
from mpreg_core.names import Endpoint
from mpreg_core.units import NS_PER_S
from mpreg_node.kernel.frames import question_frame
from mpreg_node.kernel.throttle import EventThrottle

SOURCE = Endpoint("10.0.0.9", 1)


def test_the_first_drop_is_told_at_once_and_the_others_once_a_second_with_their_number(federation):
    fed = federation()
    core = fed.add("g", "global", "us", None).core
    begun_ns, told = fed.world.now_ns + NS_PER_S, []
    for tenth in range(25):
        for reason, count in (("not_sealed", 3), ("oversized", 1))[: 1 + (tenth == 5)]:
            actions = core.on_dropped(begun_ns + tenth * NS_PER_S // 10, "gossip", reason, SOURCE, count)
            told += [(tenth, action.event) for action in actions if isinstance(action, Occurrence)]
    expected = [(0, "not_sealed", 3), (5, "oversized", 1), (10, "not_sealed", 30), (20, "not_sealed", 30)]
    assert told == [(tenth, FrameDropped("gossip", reason, str(SOURCE), n)) for tenth, reason, n in expected]
    key = ("mpreg_frames_dropped_total", (("plane", "gossip"), ("reason", "not_sealed")))
    assert core.state.counters[key] == 75


def test_a_step_tells_if_all_its_frames_were_dropped(federation):
    """Then its driver need not look at the deadlines: a flood of forged frames must cost little."""
    fed = federation()
    core = fed.add("g", "global", "us", None).core
    good = question_frame(1)
    for frames, was_refused in (((b"x",), True), ((b"x", good), False), ((good,), False), ((b"x", b"y"), True)):
        core.on_frames(fed.world.now_ns, "membership", SOURCE, frames, "stream")
        assert core.was_refused is was_refused, frames


def test_kinds_of_drops_are_told_apart_up_to_a_bound():
    throttle = EventThrottle()
    assert [throttle.add(0, number) for number in range(2 * REPEATS_MAX)] == [1] * 2 * REPEATS_MAX
    assert len(throttle._reported) == REPEATS_MAX
    assert throttle.add(0, 2 * REPEATS_MAX - 1) == 0
