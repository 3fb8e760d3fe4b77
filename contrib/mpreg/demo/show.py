"""Running the demo: start the fleet, play the tour, show both, until the time is over or somebody ends it."""

import math
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from time import perf_counter

import anyio
from rich.console import Console
from rich.live import Live

from mpreg.demo.fleet import Fleet
from mpreg.demo.shape import Shape
from mpreg.demo.tour import Step, Tour
from mpreg.demo.view import View, steps_table
from mpreg_client import until_stopped
from mpreg_node.plugins.registry import Plugins

FRAMES_PER_S = 4


@dataclass(frozen=True, slots=True)
class Wanted:
    """Settings of a run. It lasts `duration_s` seconds, and at least for the tour; with None, until it is stopped."""

    shape: Shape
    plugins: Plugins
    specs: tuple[str, ...] = ()
    api_port: int = 0
    duration_s: float | None = None


async def show(wanted: Wanted, console: Console) -> Step | None:
    """Run the demo, and return the step that failed, if any. Raises the errors of starting a `Node`."""
    begun_s = perf_counter()
    with TemporaryDirectory(prefix="mpreg-demo-") as data:
        async with anyio.create_task_group() as tasks:
            fleet = Fleet(wanted.shape, wanted.plugins, wanted.specs, Path(data), wanted.api_port, tasks)
            tour = Tour(fleet, begun_s)
            hint = "Ctrl-C to stop" if wanted.duration_s is None else f"ends after {wanted.duration_s:g} s"
            with Screen(View(fleet, tour, hint), console) as say:
                fleet.on_event = lambda line: say(f"{_at(begun_s)}    {line}")
                with anyio.CancelScope() as wanted_on:
                    tasks.start_soon(_until_signal, wanted_on)
                    await fleet.start_all()
                    await _play(tour, fleet, wanted, begun_s, say)
            fleet.on_event = lambda line: None  # do not report the departures at shutdown
            _summary(tour, console)
            with anyio.CancelScope(shield=True):
                await fleet.stop_all()
            tasks.cancel_scope.cancel()
    return tour.failed


async def _play(tour: Tour, fleet: Fleet, wanted: Wanted, begun_s: float, say: Callable[[str], None]) -> None:
    def on_change(step: Step) -> None:
        if step.state != "runs":
            say(f"{_at(begun_s)}  {step.name}: {step.seen}")

    say(f"{_at(begun_s)}  {len(fleet.running)} nodes running; API http://{fleet.served.get('http')}")
    for command in filter(None, (fleet.dig, fleet.curl)):
        say(f"{_at(begun_s)}  try: {command}")
    end_s = math.inf if wanted.duration_s is None else begun_s + wanted.duration_s
    await tour.play(on_change, end_s)
    if tour.failed is not None:
        return
    if wanted.duration_s is not None:
        await anyio.sleep(max(0.0, end_s - perf_counter()))
        return
    say(f"{_at(begun_s)}  the tour is over; the federation keeps running until Ctrl-C")
    await anyio.sleep_forever()


def _at(begun_s: float) -> str:
    return f"{perf_counter() - begun_s:6.2f} s"


async def _until_signal(scope: anyio.CancelScope) -> None:
    await until_stopped()
    scope.cancel()


class Screen:
    """Show a live display on a terminal, and plain lines elsewhere."""

    def __init__(self, view: View, console: Console) -> None:
        self._console = console
        live = Live(view, console=console, refresh_per_second=FRAMES_PER_S, transient=True)
        self._context: AbstractContextManager[object] = live if console.is_terminal else nullcontext()

    def __enter__(self) -> Callable[[str], None]:
        self._context.__enter__()
        return self._ignore if self._console.is_terminal else self._print

    def __exit__(self, *error: object) -> None:
        self._context.__exit__(None, None, None)

    def _ignore(self, line: str) -> None:
        """The picture shows it already."""

    def _print(self, line: str) -> None:
        self._console.print(line, soft_wrap=True)


def _summary(tour: Tour, console: Console) -> None:
    with console.capture() as drawn:
        console.print(steps_table(tour.steps, fold=True))
    console.file.write("\n" + "".join(f"{line.rstrip()}\n" for line in drawn.get().splitlines()))
