"""`mpreg doctor`: what is wrong anywhere in the federation, and what to do."""

from itertools import groupby
from typing import TYPE_CHECKING

from mpreg_cli.http import Answer
from mpreg_cli.options import API_URL, ApiOption, TokenOption
from mpreg_cli.output import Asked
from mpreg_cli.poll import show
from mpreg_cli.program.exits import DONE, NO
from mpreg_cli.program.options import OutputOption
from mpreg_cli.program.text import clean
from mpreg_cli.render import age, cell, stack
from mpreg_cli.watch_option import WatchOption, watchable

if TYPE_CHECKING:
    from rich.console import RenderableType
    from rich.table import Table

MANY, NAMED_MAX = 3, 10


@watchable
def command(
    api: ApiOption = API_URL, token: TokenOption = "", output: OutputOption = None, watch: WatchOption = None
) -> None:
    """Diagnose the federation: list findings by severity, each with a fix. Exit code 1: a finding is critical.

    Example: mpreg doctor --watch 10
    """
    answer = show(lambda node: node.get("/api/doctor"), draw, Asked(api, token, output, watch))
    raise SystemExit(NO if any(each["severity"] == "critical" for each in answer["findings"]) else DONE)


def draw(answer: Answer) -> "RenderableType":
    """A paragraph for each finding. If there are many, the first line names the dead nodes: it is always in sight."""
    from rich.text import Text

    findings = answer["findings"]
    if not findings:
        return Text("No problems found, as far as this node knows.", style="green")
    dead = [clean(each["where"]) for each in findings if each["kind"] in ("dead_hub", "dead_node")]
    more = f" and {len(dead) - NAMED_MAX} more" if len(dead) > NAMED_MAX else ""
    head = f"{len(findings)} findings." + (f" No response from {', '.join(dead[:NAMED_MAX])}{more}." if dead else "")
    alike = groupby(findings, lambda each: (each["severity"], each["affects"], each["do"]))
    paragraphs = [_paragraph(list(same)) for _, same in alike]
    return stack(*([Text(head, style="bold")] if len(findings) >= MANY else []), *paragraphs)


def _paragraph(findings: list[Answer]) -> "Table":
    """Render findings of one kind: each with its start, then their common effect and advice."""
    from rich.table import Table
    from rich.text import Text

    made = Table(box=None, pad_edge=False, padding=(0, 2, 0, 0), show_header=False)
    made.add_column(no_wrap=True)
    made.add_column(overflow="fold")
    for finding in findings:
        what = Text(clean(finding["what"]), style="bold")
        what.append(f" (for {age(finding['since'])})", style="dim")
        made.add_row(cell(finding["severity"]), what)
    made.add_row("", clean(finding["affects"]))
    made.add_row("", Text.assemble(("What to do: ", "bold"), clean(finding["do"])))
    return made
