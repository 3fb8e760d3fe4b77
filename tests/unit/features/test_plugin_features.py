"""A distribution brings a feature. It works as those of the core do, and if it raises, the others go on."""

from dataclasses import replace

import pytest

from mpreg_core.contracts.events import CoreFailed, MemberChanged
from mpreg_core.units import NS_PER_S
from mpreg_node import Feature, FeatureSpec
from mpreg_node.kernel.timers import Round


class Counting(Feature):
    """Counts the members that it hears of, and its rounds."""

    def __init__(self, context):
        self.members = self.rounds = 0
        self.events = {MemberChanged: self._on_member}
        self.timed = (Round(context.state, lambda: NS_PER_S, self._on_round),)

    def _on_member(self, stack, event):
        self.members += 1

    def _on_round(self):
        self.rounds += 1


def raising(*_):
    raise ValueError("broken")


class CannotStart(Counting):
    start = raising


class CannotHear(Counting):
    _on_member = raising


class CannotCount(Counting):
    _on_round = raising


class NoDeadline(Counting):
    due_ns = property(raising)

    def __init__(self, context):
        super().__init__(context)
        self.timed = (self,)


class NoWork(Counting):
    due_ns = 0

    def __init__(self, context):
        super().__init__(context)
        self.timed = (self,)


COUNTING = FeatureSpec(name="counting", summary="counts", create=Counting, api=lambda feature, access: feature)


@pytest.mark.slow
def test_a_brought_feature_hears_events_and_has_deadlines(federation):
    fed = federation(features=[COUNTING])
    fed.grow()
    fed.world.run(10)
    assert fed.complete()
    for node in fed.world.nodes.values():
        assert (node.core.plugin_features["counting"].members > 0, node.core.plugin_features["counting"].rounds) == (
            True,
            10,
        )


@pytest.mark.slow
@pytest.mark.parametrize("broken", [raising, CannotStart, CannotHear, CannotCount, NoDeadline])
def test_a_feature_that_raises_stops_neither_the_node_nor_other_features(federation, broken):
    fed = federation(features=[replace(COUNTING, name="broken", create=broken), COUNTING])
    fed.world.allows_core_errors = True
    fed.grow()
    fed.world.run(10)
    assert fed.complete()
    for node in fed.world.nodes.values():
        assert node.core.plugin_features["counting"].members > 0
        assert ("broken" in node.core.plugin_features) == (broken not in (raising, CannotStart))
        failed = [event.event for event in node.events if isinstance(event.event, CoreFailed)]
        assert failed
        assert all("broken (features/test_plugin_features.py:" in event.error for event in failed)


def test_a_timed_part_that_cannot_be_called_stops_no_node(federation):
    fed = federation(features=[replace(COUNTING, name="broken", create=NoWork), COUNTING])
    fed.world.allows_core_errors = True
    fed.grow()
    fed.world.run(10)
    assert fed.complete()
    for node in fed.world.nodes.values():
        assert node.core.plugin_features["counting"].rounds == 10
        failed = [event.event for event in node.events if isinstance(event.event, CoreFailed)]
        assert {event.work for event in failed} == {"the timer NoWork"}
