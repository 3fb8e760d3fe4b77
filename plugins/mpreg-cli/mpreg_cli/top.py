"""`mpreg top`: the whole federation on one screen, which redraws itself."""

import sys
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from math import ceil
from typing import TYPE_CHECKING

from mpreg_cli.federation import TIERS, members_of
from mpreg_cli.http import Answer, NodeHttp, Unreachable, reaching
from mpreg_cli.options import API_URL, ApiOption, TokenOption
from mpreg_cli.output import Asked, console
from mpreg_cli.poll import show
from mpreg_cli.program.options import OutputOption
from mpreg_cli.program.text import clean
from mpreg_cli.render import age, cell, clock, millis, standing

if TYPE_CHECKING:
    from rich.console import Console, ConsoleOptions, RenderResult
    from rich.text import Text

EVERY_S = 2.0
STEPS_SHOWN = 60
"""Points in the chart of requests, ten seconds each."""

_BARS = " ▁▂▃▄▅▆▇█"
_WORST_FIRST = ("failed", "unknown", "suspect", "draining", "alive")


def command(api: ApiOption = API_URL, token: TokenOption = "", output: OutputOption = None) -> None:
    """Show nodes, requests and findings on one screen until Ctrl-C. In a pipe, print them once.

    Example: mpreg top --api http://127.0.0.1:8180
    """
    asked = Asked(api, token, output)
    if asked.json or not sys.stdout.isatty():
        show(read, Picture, asked)
        return
    from rich.live import Live

    with reaching(api, token) as node:
        picture = Picture(read(node))
        with Live(picture, console=console(), screen=True, auto_refresh=False) as live:
            while True:
                live.update(picture, refresh=True)
                time.sleep(EVERY_S)
                picture = _next(node, picture)


def _next(node: NodeHttp, before: "Picture") -> "Picture":
    """Return the current picture; if the node does not respond, the last one and its age."""
    try:
        return Picture(read(node))
    except Unreachable:
        return Picture(before.answer, before.lost_at or time.time())


def read(node: NodeHttp) -> Answer:
    """Read the node's view of itself and of the federation."""
    status, traffic = node.get("/api/status")["node"], node.get("/api/traffic")
    return {
        "node": status["id"],
        "federation": status["federation"],
        "at": time.time(),
        "nodes": [*members_of(node.get("/api/federation")["pools"]).values()],
        "findings": node.get("/api/doctor")["findings"],
        "requests": {name: each[-STEPS_SHOWN:] if isinstance(each, list) else each for name, each in traffic.items()},
    }


class Picture:
    """An answer of `read` as lines: the worst first, as many as there is room for. `lost_at`: since when it is old."""

    def __init__(self, answer: Answer, lost_at: float | None = None) -> None:
        self.answer, self.lost_at = answer, lost_at

    def __rich_console__(self, console: "Console", options: "ConsoleOptions") -> "RenderResult":
        height = options.height or sys.maxsize  # in a pipe, there is room for all
        above = [*self._head(), *self._requests(), *self._findings(height // 3)]
        for line in [*above, *self._nodes(height - len(above))]:
            line.no_wrap, line.overflow = True, "ellipsis"
            yield line

    def _head(self) -> "Iterator[Text]":
        from rich.text import Text

        answer = self.answer
        seen = f", as {clean(answer['node'])} sees it at {clock(answer['at'])}: "
        yield Text.assemble((clean(answer["federation"]), "bold"), seen, _tally(answer["nodes"]))
        if self.lost_at is not None:
            text = f"{answer['node']} does not answer since {clock(self.lost_at)}; this is from before; trying again"
            yield Text(clean(text), style="bold red")

    def _requests(self) -> "Iterator[Text]":
        from rich.text import Text

        told = self.answer["requests"]
        ended = [ok + failed for ok, failed in zip(told["ok"], told["failed"], strict=True)]
        yield Text()
        if not any(ended):
            yield Text(f"No requests began at {clean(self.answer['node'])} of late.")
            return
        step, most = told["step"], max(ended)
        if ended[-1]:
            share = f"{100 * told['failed'][-1] / ended[-1]:.1f} % fail" if told["failed"][-1] else "none fails"
            yield Text(f"{ended[-1] / step:.1f} requests a second began at {clean(self.answer['node'])}, {share}")
            yield Text(f"half took up to {millis(told['half_ms'][-1])}, 99 of 100 up to {millis(told['most_ms'][-1])}")
        else:
            yield Text(f"No requests began at {clean(self.answer['node'])} in the last {step:.0f} s.")
        bars = "".join(_BARS[ceil((len(_BARS) - 1) * each / most)] for each in ended)
        yield Text.assemble((bars, "cyan"), f" {len(ended) * step / 60:.0f} minutes")

    def _findings(self, room: int) -> "Iterator[Text]":
        from rich.text import Text

        findings: Sequence[Answer] = self.answer["findings"]
        yield Text()
        if not findings:
            yield Text("Nothing is wrong, as far as this node knows.", style="green")
        shown = findings if len(findings) <= room else findings[: room - 1]
        for each in shown:
            yield Text.assemble(cell(each["severity"]), f"  {clean(each['what'])} (for {age(each['since'])})")
        if len(shown) < len(findings):
            yield Text(f"and {len(findings) - len(shown)} more; `mpreg doctor` shows all, and what to do", style="dim")

    def _nodes(self, room: int) -> "Iterator[Text]":
        from rich.text import Text

        def order(node: Answer) -> tuple[int, int, str]:
            return _WORST_FIRST.index(standing(node)), TIERS.index(node["tier"]), node["id"]

        nodes = sorted(self.answer["nodes"], key=order)
        rows = [("NODE", "TIER", "REGION", "VERSION", "STATUS", "FOR")]
        rows += [
            (each["id"], each["tier"], each["region"], each["version"], standing(each), age(each["since"]))
            for each in nodes
        ]
        shown = [[*map(cell, row)] for row in (rows if len(rows) < room else rows[: room - 2])]
        widths = [max(each.cell_len for each in column) + 2 for column in zip(*shown, strict=True)]
        yield Text()
        for row in shown:
            for each, width in zip(row, widths, strict=True):
                each.align("left", width)
            yield Text("", style="" if row is not shown[0] else "bold").join(row)
        if len(shown) < len(rows):
            yield Text.assemble("and ", _tally(nodes[len(shown) - 1 :]))


def _tally(nodes: Sequence[Answer]) -> "Text":
    """Count the nodes by status, the worst first."""
    from rich.text import Text

    counts = Counter(map(standing, nodes))
    return Text(", ").join(Text.assemble(f"{counts[each]} ", cell(each)) for each in _WORST_FIRST if counts[each])
