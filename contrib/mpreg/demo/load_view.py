"""The display of the load: where each region's requests run, and what to try next."""

import shlex
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

from rich.console import Group, RenderableType
from rich.constrain import Constrain
from rich.table import Table
from rich.text import Text

from mpreg.demo.fleet import Fleet
from mpreg.demo.load import CAPACITY_PER_S, POLICY, SERVICE, Flow, Load
from mpreg.demo.view import title
from mpreg_cli.common.http import API_URL

INTRODUCTION = f"Each region can serve {CAPACITY_PER_S:g} requests a second of the service `{SERVICE}`."
_HOME, _ELSEWHERE, _FAILED = ("█", "green"), ("▒", "yellow"), ("x", "red")


class LoadView:
    """The picture of a load. `hint` says how the demo ends."""

    def __init__(self, fleet: Fleet, load: Load, hint: str) -> None:
        self._fleet, self._load = fleet, load
        self.advice = [*_advice(fleet), Text(f"Read next: docs/model-serving.md   ({hint})")]

    def __rich__(self) -> RenderableType:
        """The whole picture as it is now."""
        balancer = Text(f"Its balancer is now `{name}`." if (name := self._load.balancer) else "")
        table, news = Constrain(self._table(), 79), Text(self.news(), "bold")
        return Group(title(self._fleet), INTRODUCTION, balancer, table, "", news, "", *self.advice)

    def news(self) -> str:
        """Say where the requests of the region at its peak run."""
        peak = self._load.peak
        home = self._load.hub_for(peak).region
        if home in self._fleet.stopped:
            return "No region is running, so all requests fail"
        flow = self._load.flow(home)
        parts = [f"{rate:.0f}/s to {it}" for it, rate in flow.served.items() if it != home and round(rate)]
        failed = f"; {flow.failed:.0f}/s fail" if round(flow.failed) else ""
        subject = f"Peak in {peak}: it" if home == peak else f"Peak in {peak} (stopped): {home}"
        return f"{subject} serves {flow.served.get(home, 0):.0f}/s, and spills {', '.join(parts) or 'nothing'}{failed}"

    def _table(self) -> Table:
        table = Table(box=None, pad_edge=False, padding=(0, 1), collapse_padding=True, header_style="", expand=True)
        table.add_column("callers in", width=17, no_wrap=True)
        table.add_column("requests a second", ratio=1, no_wrap=True, overflow="crop")
        for heading, (mark, colour) in (("home", _HOME), ("spilled", _ELSEWHERE), ("failed", _FAILED)):
            table.add_column(Text(f" {mark} {heading}", colour), justify="right", no_wrap=True)
        table.add_column("p50", justify="right", width=6)
        for region in self._fleet.shape.region_names:
            name = Text(region, "bold" if region == self._load.peak else "")
            if region in self._fleet.stopped:
                name.append(" stopped", "red")
            home = self._load.hub_for(region).region
            table.add_row(
                name, *(_cells(region, self._load.flow(region)) if home == region else [f"they moved to {home}"])
            )
        return table


def _cells(region: str, flow: Flow) -> list[RenderableType]:
    home = round(flow.served.get(region, 0))
    elsewhere = sum(round(rate) for it, rate in flow.served.items() if it != region)
    rates = {_HOME: home, _ELSEWHERE: elsewhere, _FAILED: round(flow.failed)}
    bar = Text.assemble(*((2 * rate * mark, colour) for (mark, colour), rate in rates.items()))
    return [bar, *map(str, rates.values()), "" if flow.p50_s is None else f"{flow.p50_s:.1f} s"]


def _advice(fleet: Fleet) -> Iterator[Text]:
    """The commands to try, as they work in another terminal."""
    api = fleet.served.get("http")
    if api is None:
        return
    preparation = []
    activate = Path(sys.prefix, "bin/activate")
    if shutil.which("mpreg") is None and activate.exists():
        near = activate.relative_to(Path.cwd()) if activate.is_relative_to(Path.cwd()) else activate
        preparation.append(f". {shlex.quote(str(near))}")
    if f"http://{api}" != API_URL:
        preparation.append(f"export MPREG_API=http://{api}")
    region = fleet.shape.region_names[:2][-1]
    advice = {
        "In another terminal, stop a region, and start it again:": [
            *preparation,
            f"mpreg request demo.stop {region}",
            f"mpreg request demo.start {region} --timeout 30",
        ],
        "Or swap the balancer for one that never spills, and swap back:": [
            f"""mpreg state put {POLICY} '{{"balancer":"{name}"}}' --scope federation""" for name in ("home", "nearest")
        ],
    }
    for task, commands in advice.items():
        yield Text(task)
        yield from (Text(f"  {command}", "cyan") for command in commands)
