"""Draws docs/dashboard.png from a real run: what the page of a node shows just after a hub died. It needs Chromium."""

import sys
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from time import perf_counter

import anyio

from mpreg.demo.fleet import Fleet
from mpreg.demo.shape import FIRST, shape_of
from mpreg.demo.tour import Step, Tour
from mpreg_node.api.running_node import RunningNode
from mpreg_node.plugins.discovery import load_plugins

ROOT = Path(__file__).resolve().parents[2]
PICTURE = ROOT / "docs" / "dashboard.png"
SIZE = {"width": 1200, "height": 1300, "deviceScaleFactor": 1, "mobile": False}
BUSY_S = 65.0


def draw(url: str) -> None:
    """Take the picture."""
    sys.path.insert(0, str(ROOT / "tests" / "support"))
    from browser import browser

    with browser() as window:
        window.emulate("Emulation.setDeviceMetricsOverride", **SIZE)
        window.emulate("Emulation.setScrollbarsHidden", hidden=True)
        window.open(url)
        window.wait("document.body.innerText.includes('is unreachable')")
        window.run("await new Promise(done => setTimeout(done, 2000))")
        window.picture(PICTURE)


async def ask(node: RunningNode) -> None:
    """Requests for the chart."""
    until = perf_counter() + BUSY_S
    while perf_counter() < until:
        await node.request("prices", {"item": "tea"}, idempotent=True)
        await anyio.sleep(0.02)


async def main() -> None:
    """Play the tour up to the loss of a hub."""
    with TemporaryDirectory() as data:
        async with anyio.create_task_group() as tasks:
            fleet = Fleet(shape_of("1x3x2"), load_plugins(), (), Path(data), 18080, tasks)
            tour = Tour(fleet, perf_counter())
            await fleet.start_all()
            for name in ("formation", "discovery", "proposal"):
                await _step(tour, name).play()
            await ask(fleet[FIRST])
            await _step(tour, "hub loss").play()
            await anyio.to_thread.run_sync(partial(draw, f"http://{fleet.served['http']}/"))
            await fleet.stop_all()
            tasks.cancel_scope.cancel()


def _step(tour: Tour, name: str) -> Step:
    return next(step for step in tour.steps if step.name == name)


anyio.run(main)
