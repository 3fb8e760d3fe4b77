"""Takes the pictures in docs anew from a run of the demo: `python contrib/tools/pictures.py [PORT]`.

It needs Chromium and its driver, and about a minute.
"""

import sys
from collections.abc import Callable
from io import StringIO
from pathlib import Path
from tempfile import TemporaryDirectory

import anyio
from rich.console import Console

from mpreg.demo.fleet import Fleet
from mpreg.demo.load import PEAK_PER_S, SERVICE, Load
from mpreg.demo.load_view import LoadView
from mpreg.demo.shape import shape_of
from mpreg.demo.show import prepare_load
from mpreg_node.plugins.discovery import load_plugins

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
SHAPE, WIDTH, WAIT_S = "1x3x2", 1200, 120

sys.path.insert(0, str(ROOT / "tests" / "support"))
from browser import Browser, browser, is_installed  # noqa: E402

SPILLS = "document.querySelector('#map .flow') && document.querySelector('#services tbody tr')"
AT_PEAK = "parseFloat(document.querySelector('#tiles div:last-child dd').innerText) > 20"
CHARTS = "document.querySelectorAll('#charts canvas').length && document.querySelector('#callers tbody tr')"


def photograph(window: Browser, url: str, ready: str, last: str, file: Path) -> None:
    """Save a page down to the element `last`, once the expression `ready` is true."""
    screen = {"width": WIDTH, "deviceScaleFactor": 1.5, "mobile": False}
    window.emulate("Emulation.setScrollbarsHidden", hidden=True)
    window.emulate("Emulation.setDeviceMetricsOverride", height=900, **screen)
    window.open(url)
    window.wait(f"Boolean({ready} && document.querySelector('.land').getAttribute('d'))")
    bottom = window.run("return document.querySelector(arguments[0]).getBoundingClientRect().bottom", last)
    window.emulate("Emulation.setDeviceMetricsOverride", height=round(bottom) + 14, **screen)
    window.picture(file)


def spills(load: Load, region: str) -> bool:
    """True if a region has its full peak, and others serve a good part of it."""
    flow = load.flow(region)
    served = sum(flow.served.values())
    return not flow.failed and served > 0.9 * PEAK_PER_S and flow.served.get(region, 0) < 0.75 * served


async def until(condition: Callable[[], bool], what: str) -> None:
    with anyio.move_on_after(WAIT_S):
        while not condition():
            await anyio.sleep(0.2)
        return
    raise TimeoutError(f"waited {WAIT_S} s for {what}")


async def main(window: Browser, data: Path, port: int) -> None:
    """Wait for the peak of the last region, so that the charts have a history."""
    async with anyio.create_task_group() as nodes:
        fleet = Fleet(shape_of(SHAPE), load_plugins(), (), data, port, nodes)
        await fleet.start_all()
        await until(lambda: all(fleet[name].ready() for name in fleet.seats), "the nodes to join")
        load, url = await prepare_load(fleet), f"http://{fleet.served['http']}/"
        async with anyio.create_task_group() as loading:
            loading.start_soon(load.run)
            await until(lambda: spills(load, fleet.shape.region_names[-1]), "requests to spill")
            console = Console(record=True, width=80, file=StringIO(), force_terminal=True, color_system="truecolor")
            console.print(LoadView(fleet, load, "Ctrl-C to stop"))
            console.save_svg(str(DOCS / "demo.svg"), title="mpreg demo")
            for page, ready, file in (
                (url, f"{SPILLS} && {AT_PEAK}", "dashboard.png"),
                (f"{url}#services/{SERVICE}", CHARTS, "service.png"),
            ):
                await anyio.to_thread.run_sync(photograph, window, page, ready, ".pair", DOCS / file)
            loading.cancel_scope.cancel()
        await fleet.stop_all()
        nodes.cancel_scope.cancel()


if __name__ == "__main__":
    if not is_installed():
        sys.exit("expected chromium and chromedriver on the PATH; install the packages chromium and chromium-driver")
    with browser() as opened, TemporaryDirectory() as folder:
        anyio.run(main, opened, Path(folder), int(sys.argv[1]) if sys.argv[1:] else 8080)
