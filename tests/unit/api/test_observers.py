"""Observers get every event, and none can harm the node or another observer."""

import logging
from types import SimpleNamespace

import anyio
import pytest

from mpreg_core import Occurrence, PoolLeft
from mpreg_node.api.events.streams import Broadcast
from mpreg_node.api.node import OBSERVED_MAX, observe
from mpreg_node.plugins.registry import Found, Loaded

pytestmark = pytest.mark.anyio


def event(number):
    return Occurrence(at_ns=number, node="n", pool="", event=PoolLeft(reason="test"))


async def shown(numbers, **observers):
    """Publish events at once to observers by name; gives them a turn and ends them."""
    events = Broadcast()
    async with anyio.create_task_group() as tasks:
        for name, see in observers.items():
            plugin = Loaded(Found(name, "mpreg.v1", f"dist-{name}", "0.1.0", object), observe=see)
            await tasks.start(observe, plugin, events)
        for number in numbers:
            events.put(event(number))
        await anyio.wait_all_tasks_blocked()
        listening = len(events)
        tasks.cancel_scope.cancel()
    return listening


async def test_every_observer_gets_every_event_in_order():
    first, second = [], []
    await shown(range(3), first=lambda one: first.append(one.at_ns), second=lambda one: second.append(one.at_ns))
    assert (first, second) == ([0, 1, 2], [0, 1, 2])


async def test_a_flood_of_events_lets_others_have_their_turn():
    seen, turns, events = [], set(), Broadcast()
    plugin = Loaded(Found("busy", "mpreg.v1", "dist-busy", "0.1.0", object), observe=seen.append)
    async with anyio.create_task_group() as tasks:
        await tasks.start(observe, plugin, events)
        for number in range(3 * OBSERVED_MAX):
            events.put(event(number))
        while len(seen) < 3 * OBSERVED_MAX:
            turns.add(len(seen))
            await anyio.lowlevel.checkpoint()
        tasks.cancel_scope.cancel()
    assert {0} < turns <= {0, OBSERVED_MAX, 2 * OBSERVED_MAX}


@pytest.mark.parametrize("error", [ValueError("boom"), SystemExit(1)])
async def test_an_observer_that_raises_is_logged_once_and_switched_off_alone(error, caplog):
    seen, calls = [], []

    def raising(occurrence):
        calls.append(occurrence.at_ns)
        raise error

    with caplog.at_level(logging.ERROR):
        listening = await shown(range(4), bad=raising, good=lambda one: seen.append(one.at_ns))
    assert (calls, seen, listening) == ([0], [0, 1, 2, 3], 1)
    assert [record.getMessage() for record in caplog.records] == [
        "observer bad (dist-bad 0.1.0) raised and is disabled"
    ]


async def test_an_interrupt_passes_through():
    def interrupted(occurrence):
        raise KeyboardInterrupt

    events = Broadcast()
    plugin = Loaded(Found("bad", "mpreg.v1", "dist-bad", "0.1.0", object), observe=interrupted)
    with pytest.raises(KeyboardInterrupt):
        await observe(plugin, events, task_status=SimpleNamespace(started=lambda: events.put(event(0))))


@pytest.mark.slow
async def test_a_fault_in_showing_one_event_hides_no_other_of_its_turn(node, monkeypatch):
    async with (hub := node("g", "global", "us")) as g:
        seen = []
        monkeypatch.setattr(g, "on_occurrence", lambda it: seen.append(1 // it.at_ns))
        monkeypatch.setattr(hub.driver.core.state.core_errors, "add", lambda work, error: seen.append(work))
        hub._on_occurrences([event(0), event(1)])
        assert seen == ["showing PoolLeft", 1]
