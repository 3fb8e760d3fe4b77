"""A replay tells the events that the node logged."""

from mpreg_core import NS_PER_S, FrameDropped, Occurrence
from mpreg_recorder.event_search import EventSearch
from mpreg_recorder.replay import Step


def test_a_replay_tells_no_event_that_the_log_leaves_out():
    search = EventSearch()
    for at_s, reason in enumerate(("unknown_channel", "bad_body", "bad_body")):  # usual; told; told a second ago
        event = Occurrence(at_s * NS_PER_S, "a", "", FrameDropped("gossip", reason, "x:1", 1))
        search.observe(Step(event.at_ns, "on_deadline", (), [event]))
    assert [(line.at_ns, line.says[-8:]) for line in search.lines] == [(NS_PER_S, "bad_body")]
