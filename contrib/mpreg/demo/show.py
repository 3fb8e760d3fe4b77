"""Runs the demo: starts the fleet, plays the tour, and keeps the load until the time is over or somebody ends it."""

import math
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory
from time import perf_counter

import anyio
from rich.console import Console, RenderableType
from rich.live import Live

from mpreg.demo.fleet import Fleet
from mpreg.demo.load import PEAK_S, Load, serve_in
from mpreg.demo.load_view import INTRODUCTION, LoadView
from mpreg.demo.outages import Outages
from mpreg.demo.shape import Shape
from mpreg.demo.tour import Step, Tour
from mpreg.demo.view import TourView, steps_table
from mpreg_client import until_stopped
from mpreg_node.plugins.registry import Plugins

FRAMES_PER_S = 2


@dataclass(frozen=True, slots=True)
class Wanted:
    """Settings of a run. It lasts `duration_s` seconds, and at least for the tour; with None, until it is stopped."""

    shape: Shape
    plugins: Plugins
    specs: tuple[str, ...] = ()
    api_port: int = 0
    duration_s: float | None = None


class Screen:
    """Shows a live picture on a terminal, and plain lines elsewhere."""

    def __init__(self, console: Console, picture: RenderableType, begun_s: float) -> None:
        self.picture = picture
        self._console, self._begun_s = console, begun_s

    async def draw(self) -> None:
        """Redraw until cancelled. This runs in the event loop, because the picture reads the nodes."""
        if self._console.is_interactive:
            with Live(console=self._console, auto_refresh=False, transient=True) as live:
                while True:
                    live.update(self.picture, refresh=True)
                    await anyio.sleep(1 / FRAMES_PER_S)

    def say(self, line: str) -> None:
        """Print a line that stays, above the picture."""
        self._console.print(f"{perf_counter() - self._begun_s:6.2f} s  {line}", soft_wrap=True)

    def narrate(self, line: str) -> None:
        """Print what the picture shows, if there is no terminal to draw it on."""
        if not self._console.is_interactive:
            self.say(line)

    def keep(self, part: RenderableType) -> None:
        """Leave a part of the picture on the terminal, above the next one."""
        if self._console.is_interactive:
            self._console.print(part, "")


async def show(wanted: Wanted, console: Console) -> Step | None:
    """Run the demo, and return the step that failed, if any. Raises the errors of starting a `Node`."""
    begun_s = perf_counter()
    end_s = math.inf if wanted.duration_s is None else begun_s + wanted.duration_s
    with TemporaryDirectory(prefix="mpreg-demo-") as data:
        async with anyio.create_task_group() as nodes:
            fleet = Fleet(wanted.shape, wanted.plugins, wanted.specs, Path(data), wanted.api_port, nodes)
            tour = Tour(fleet, begun_s)
            screen = Screen(console, TourView(fleet, tour), begun_s)
            fleet.on_problem = screen.say
            async with anyio.create_task_group() as showing:
                nodes.start_soon(_until_signal, showing.cancel_scope)
                showing.start_soon(screen.draw)
                await fleet.start_all()
                await _play_tour(tour, fleet, screen, end_s)
                if tour.failed is None and perf_counter() < end_s:
                    with anyio.move_on_after(end_s - perf_counter()):
                        await _keep_load(tour, fleet, screen, wanted)
                showing.cancel_scope.cancel()
            if not console.is_interactive or isinstance(screen.picture, TourView):  # else the steps are there already
                _summary(tour, console)
            screen.keep("Stopping the nodes")
            with anyio.CancelScope(shield=True):
                await fleet.stop_all()
            nodes.cancel_scope.cancel()
    return tour.failed


async def _play_tour(tour: Tour, fleet: Fleet, screen: Screen, end_s: float) -> None:
    def on_change(step: Step) -> None:
        if step.state != "runs":
            screen.narrate(f"{step.name}: {step.seen}")

    screen.narrate(f"{len(fleet.running)} nodes running; API http://{fleet.served.get('http')}")
    for command in filter(None, (fleet.dig, fleet.curl)):
        screen.say(f"try: {command}")
    await tour.play(on_change, end_s)


async def prepare_load(fleet: Fleet) -> Load:
    """Start the services, and return the load for them."""
    for region in fleet.shape.region_names:
        await serve_in(fleet, region)
    await Outages(fleet).serve()
    return Load(fleet)


async def _keep_load(tour: Tour, fleet: Fleet, screen: Screen, wanted: Wanted) -> None:
    load = await prepare_load(fleet)
    hint = "Ctrl-C to stop" if wanted.duration_s is None else f"ends after {wanted.duration_s:g} s"
    screen.picture = view = LoadView(fleet, load, hint)
    screen.keep(steps_table(tour.steps, fold=True))
    screen.say(f"the tour is over; a load runs in {', '.join(fleet.shape.region_names)}")
    dashboard = [f"The dashboard is at http://{fleet.served['http']}"] if "http" in fleet.served else []
    screen.narrate("\n".join([INTRODUCTION, "", *dashboard, *map(str, view.advice), ""]))
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(load.run)
        for due_s in count(anyio.current_time() + PEAK_S / 4, PEAK_S / 2):  # twice in each peak
            await anyio.sleep_until(due_s)
            screen.narrate(view.news())


async def _until_signal(scope: anyio.CancelScope) -> None:
    await until_stopped()
    scope.cancel()


def _summary(tour: Tour, console: Console) -> None:
    with console.capture() as drawn:
        console.print(steps_table(tour.steps, fold=True))
    console.file.write("\n" + "".join(f"{line.rstrip()}\n" for line in drawn.get().splitlines()))
