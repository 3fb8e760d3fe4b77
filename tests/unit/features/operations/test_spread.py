"""Test messages: each member that should get one is counted once, and answers of others are not."""

import pytest
from fleets import formed

from mpreg_core.contracts.events import Occurrence, SpreadMeasured
from mpreg_core.units import NS_PER_MS
from mpreg_node.features.operations import spread
from mpreg_node.features.operations.spread import Received


def test_the_answers_to_a_test_message_are_counted_and_timed(desk, monkeypatch):
    monkeypatch.setattr(spread, "PROBES_MAX", 2)
    core, now_ns = desk.core, desk.now_ns
    core.step(now_ns)
    (forgotten, _), (id, members), _ = (core.plugin_features["operations"].spread.measure() for _ in range(3))
    core.finish()
    assert members == 3, "a, b and the hub above"
    told = []
    for source, probe in (("a", id), ("a", id), ("stranger", id), ("b", forgotten), ("b", "none"), ("r-us", id)):
        now_ns += 10 * NS_PER_MS
        core.step(now_ns)
        core.plugin_features["operations"].spread.on_received(source, Received(probe, source))
        told += [action.event for action in core.finish() if isinstance(action, Occurrence)]
    assert told == [SpreadMeasured(id, 1, 3, 10 * NS_PER_MS), SpreadMeasured(id, 2, 3, 60 * NS_PER_MS)]


@pytest.mark.slow
def test_a_test_message_counts_the_members_it_reached(federation):
    fed = formed(federation)
    seen = []
    fed.world.command("r-us", lambda core: seen.append(core.plugin_features["operations"].spread.measure()))
    fed.world.run(1)
    reached = [o.event for o in fed.world.nodes["r-us"].events if type(o.event).__name__ == "SpreadMeasured"]
    assert seen[0][1] == 4, "g, r-eu, l-us-1, l-us-2"
    assert reached[-1].reached == 4
