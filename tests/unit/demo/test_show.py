"""The demo tells the truth: what a step could not show ends the tour, by name."""

import io
import signal

import anyio
import pytest
from rich.console import Console
from rich.live import Live

from mpreg.demo import tour
from mpreg.demo.fleet import Fleet
from mpreg.demo.load import Load
from mpreg.demo.load_view import LoadView
from mpreg.demo.shape import shape_of
from mpreg.demo.show import Wanted, show
from mpreg.demo.view import TourView
from mpreg_node.plugins.discovery import load_plugins


@pytest.fixture(autouse=True)
def at_once(monkeypatch):
    monkeypatch.setattr(tour, "PAUSE_S", 0.0)


def played(shape):
    """The step that failed, if any, and what was printed."""
    out = io.StringIO()
    console = Console(file=out, width=80, force_terminal=False, height=24, color_system=None)
    wanted = Wanted(shape_of(shape), load_plugins(), duration_s=0.0)
    return anyio.run(show, wanted, console), out.getvalue()


@pytest.mark.slow
def test_a_hub_that_does_not_die_fails_the_step_of_its_loss_and_ends_the_tour(monkeypatch):
    async def lives_on(self, node):
        """Kill nobody."""

    def hasty(self, fleet, begun_s, init=tour.Tour.__init__):
        init(self, fleet, begun_s)
        self.steps[6].within_s = 0.3

    monkeypatch.setattr(Fleet, "kill", lives_on)
    monkeypatch.setattr(tour.Tour, "__init__", hasty)
    failed, printed = played("1x1x2")
    assert failed.name == "hub loss"
    assert failed.seen == "timed out after 0.3 s, waiting for us-east to declare us-east-2 failed"
    lines = printed.splitlines()
    assert "✗ hub loss  timed out after 0.3 s, waiting for us-east" in printed
    assert "· failback  the hub returns, its child fails back" in lines, "later steps are not played"


def test_a_step_that_the_shape_cannot_show_is_skipped_and_says_why():
    failed, printed = played("1x1x1")
    assert failed is None
    assert "- hub loss  skipped: needs two local hubs in a region, like 1x1x2" in printed.splitlines()


@pytest.mark.slow
def test_on_a_terminal_the_pictures_fit_a_screen_of_80_by_24(monkeypatch):
    heights = {}

    def draw(live, picture, refresh):
        heights[type(picture)] = len(live.console.render_lines(picture))

    async def until_drawn(load):
        while LoadView not in heights:
            await anyio.sleep(0.01)
        signal.raise_signal(signal.SIGINT)

    monkeypatch.setattr(Live, "update", draw)
    monkeypatch.setattr(Load, "run", until_drawn)
    console = Console(file=io.StringIO(), width=80, force_terminal=True, force_interactive=True, height=24)
    assert anyio.run(show, Wanted(shape_of("1x3x2"), load_plugins()), console) is None
    assert heights.keys() == {TourView, LoadView}
    assert max(heights.values()) <= 24
