"""`mpreg top`: the whole federation on one screen, which redraws itself."""

import sys
import threading
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import chain
from math import ceil, inf
from typing import TYPE_CHECKING

from mpreg_cli.common.federation import TIERS, members_of
from mpreg_cli.common.http import Answer, NodeHttp, Unreachable, reaching
from mpreg_cli.common.options import API_URL, ApiOption, TokenOption
from mpreg_cli.common.output import Asked, console
from mpreg_cli.common.poll import STALE_S, show
from mpreg_cli.common.render import age, cell, clock, millis, standing
from mpreg_cli.inspect.keyboard import key_presses
from mpreg_cli.program.options import OutputOption
from mpreg_cli.program.text import clean

if TYPE_CHECKING:
    from rich.console import Console, ConsoleOptions, RenderResult
    from rich.text import Text

EVERY_S = 2.0
REDRAW_S = 1.0
STEPS_SHOWN = 60
"""Points in the chart of requests, ten seconds each."""

_BARS = " ▁▂▃▄▅▆▇█"
_WORST_FIRST = ("failed", "unknown", "suspect", "draining", "alive")


def command(api: ApiOption = API_URL, token: TokenOption = "", output: OutputOption = None) -> None:
    """Show nodes, requests and findings on one screen until q or Ctrl-C. In a pipe, print them once.

    Example: mpreg top --api http://127.0.0.1:8180
    """
    asked = Asked(api, token, output)
    if asked.json or not sys.stdout.isatty():
        show(read, Picture, asked)
        return
    from rich.live import Live

    with reaching(api, token) as node:
        poller = Poller(node)
        poller.picture()  # raises an early error before the screen is switched
        with key_presses() as pressed, Live(console=console(), screen=True, auto_refresh=False) as live:
            while True:
                live.update(poller.picture(), refresh=True)
                if b"q" in pressed(REDRAW_S).lower():
                    return


class Poller:
    """Polls the node in a thread, so that a hung node blocks neither the screen nor the keyboard."""

    def __init__(self, node: NodeHttp) -> None:
        self._node = node
        self._answer: Answer = None
        self._fresh_until = -inf
        self._error: Exception | None = None
        self._polled = threading.Event()
        threading.Thread(target=self._poll, name="mpreg top", daemon=True).start()
        self._polled.wait(REDRAW_S)

    def picture(self) -> Picture | str:
        """Return the latest data. Raises the error that ended the polling, such as a refused token."""
        if self._error is not None:
            raise self._error
        if self._answer is None:
            return f"Waiting for {clean(self._node.url)}; q quits."
        return Picture(self._answer, is_stale=time.monotonic() > self._fresh_until)

    def _poll(self) -> None:
        while self._error is None:
            try:
                answer = read(self._node)
                self._fresh_until = time.monotonic() + EVERY_S + STALE_S
                self._answer = answer
            except Unreachable as error:
                self._fresh_until = -inf
                if self._answer is None:  # the address may be wrong: do not retry
                    self._error = error
            except Exception as error:
                self._error = error
            self._polled.set()
            time.sleep(EVERY_S)


def read(node: NodeHttp) -> Answer:
    """Read the node's view of itself and of the federation."""
    status, traffic = node.get("/api/status")["node"], node.get("/api/traffic")
    return {
        "node": status["id"],
        "federation": status["federation"],
        "at": time.time(),
        "nodes": [*members_of(node.get("/api/federation")["pools"]).values()],
        "findings": [each for each in node.get("/api/doctor")["findings"] if "cause" not in each],
        "requests": {name: each[-STEPS_SHOWN:] if isinstance(each, list) else each for name, each in traffic.items()},
    }


class Picture:
    """Renders a result of `read`, worst first, as far as it fits. If it is stale, every status is unknown."""

    def __init__(self, answer: Answer, *, is_stale: bool = False) -> None:
        self.answer, self.is_stale = answer, is_stale
        unknown = {"status": "unknown", "since": answer["at"], "draining": False}
        self.nodes = [each | unknown for each in answer["nodes"]] if is_stale else answer["nodes"]

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        height = options.height or sys.maxsize  # in a pipe, there is room for all
        summary = self._unreachable() if self.is_stale else chain(self._requests(), self._findings(height // 3))
        above = [*self._head(), *summary]
        for line in [*above, *self._nodes(height - len(above))]:
            line.no_wrap, line.overflow = True, "ellipsis"
            yield line

    def _head(self) -> Iterator[Text]:
        from rich.text import Text

        answer = self.answer
        seen = f", as {clean(answer['node'])} {'saw' if self.is_stale else 'sees'} it at {clock(answer['at'])}: "
        yield Text.assemble((clean(answer["federation"]), "bold"), seen, _tally(self.nodes))

    def _unreachable(self) -> Iterator[Text]:
        from rich.text import Text

        yield Text()
        node, at = clean(self.answer["node"]), self.answer["at"]
        yield Text(f"{node} is unreachable: no response for {age(at)}; retrying", style="bold red")
        yield Text("The state of the federation is unknown. Try another node with --api.")

    def _requests(self) -> Iterator[Text]:
        from rich.text import Text

        told = self.answer["requests"]
        ended = [ok + failed for ok, failed in zip(told["ok"], told["failed"], strict=True)]
        yield Text()
        if not any(ended):
            yield Text(f"No recent requests from {clean(self.answer['node'])}.")
            return
        step, most = told["step"], max(ended)
        if ended[-1]:
            share = f"{100 * told['failed'][-1] / ended[-1]:.1f} % errors" if told["failed"][-1] else "no errors"
            yield Text(f"{ended[-1] / step:.1f} requests/s from {clean(self.answer['node'])}, {share}")
            yield Text(f"p50 {millis(told['half_ms'][-1])}, p99 {millis(told['most_ms'][-1])}")
        else:
            yield Text(f"No requests from {clean(self.answer['node'])} in the last {step:.0f} s.")
        bars = "".join(_BARS[ceil((len(_BARS) - 1) * each / most)] for each in ended)
        yield Text.assemble((bars, "cyan"), f" {len(ended) * step / 60:.0f} minutes")

    def _findings(self, room: int) -> Iterator[Text]:
        from rich.text import Text

        findings: Sequence[Answer] = self.answer["findings"]
        yield Text()
        doubtful = [each for each in self.nodes if standing(each) != "alive"]
        if not findings and doubtful:
            yield Text.assemble("No findings yet, but not all nodes are healthy: ", _tally(doubtful))
        elif not findings:
            yield Text("No problems found, as far as this node knows.", style="green")
        shown = findings if len(findings) <= room else findings[: max(room - 1, 0)]
        for each in shown:
            yield Text.assemble(cell(each["severity"]), f"  {clean(each['what'])} (for {age(each['since'])})")
        if len(shown) < len(findings):
            yield Text(f"and {len(findings) - len(shown)} more; `mpreg doctor` shows all, and what to do", style="dim")

    def _nodes(self, room: int) -> Iterator[Text]:
        from rich.text import Text

        def order(node: Answer) -> tuple[int, int, str]:
            return _WORST_FIRST.index(standing(node)), TIERS.index(node["tier"]), node["id"]

        nodes = sorted(self.nodes, key=order)
        rows = [("NODE", "TIER", "REGION", "VERSION", "STATUS", "FOR")]
        rows += [
            (each["id"], each["tier"], each["region"], each["version"], standing(each), age(each["since"]))
            for each in nodes
        ]
        shown = [[*map(cell, row)] for row in (rows if len(rows) < room else rows[: max(room - 2, 1)])]
        widths = [max(each.cell_len for each in column) + 2 for column in zip(*shown, strict=True)]
        yield Text()
        for row in shown:
            for each, width in zip(row, widths, strict=True):
                each.align("left", width)
            yield Text("", style="" if row is not shown[0] else "bold").join(row)
        if len(shown) < len(rows):
            yield Text.assemble("and ", _tally(nodes[len(shown) - 1 :]))


def _tally(nodes: Sequence[Answer]) -> Text:
    """Count the nodes by status, the worst first."""
    from rich.text import Text

    counts = Counter(map(standing, nodes))
    return Text(", ").join(Text.assemble(f"{counts[each]} ", cell(each)) for each in _WORST_FIRST if counts[each])
