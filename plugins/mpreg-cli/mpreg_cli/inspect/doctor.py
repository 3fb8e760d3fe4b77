"""`mpreg doctor`: what is wrong anywhere in the federation, what to do, and what a failure would cost."""

from itertools import groupby
from typing import TYPE_CHECKING, Annotated

import typer

from mpreg_cli.common.http import Answer, NodeHttp
from mpreg_cli.common.options import API_URL, ApiOption, TokenOption
from mpreg_cli.common.output import Asked
from mpreg_cli.common.poll import show
from mpreg_cli.common.render import age, cell, stack
from mpreg_cli.common.watch_option import WatchOption, watchable
from mpreg_cli.program.exits import DONE, NO
from mpreg_cli.program.options import OutputOption
from mpreg_cli.program.text import clean

if TYPE_CHECKING:
    from rich.console import RenderableType
    from rich.table import Table

MANY, NAMED_MAX = 3, 10

COSTS = {"pools": "no quorum in", "services": "no instance of", "nodes": "no hub for"}

WithoutOption = Annotated[
    list[str] | None,  # with `str`, the last of several would win, and seem to be the answer for all
    typer.Option(metavar="NAME", help="Show only what the loss of this node, zone or region would cost."),
]


@watchable
def command(
    api: ApiOption = API_URL,
    token: TokenOption = "",
    output: OutputOption = None,
    watch: WatchOption = None,
    without: WithoutOption = None,
) -> None:
    """Diagnose the federation: list causes by severity, each with a fix. Exit code 1: a finding is critical.

    It also shows what the loss of a node, zone or region would cost. That does not change the exit code.

    Example: mpreg doctor --watch 10
    """
    asked = Asked(api, token, output, watch)
    if without:
        if len(without) > 1 or not without[0]:
            got = ", ".join(map(repr, without))
            raise typer.BadParameter(f"expected one node, zone or region at a time, got {got}", param_hint="--without")
        show(lambda node: node.get("/api/doctor/tolerance", without=without[0]), draw_tolerance, asked)
        return
    answer = show(_fetch, draw, asked)
    raise SystemExit(NO if _is_critical(answer) else DONE)


def _fetch(node: NodeHttp) -> Answer:
    return node.get("/api/doctor") | {"tolerance": node.get("/api/doctor/tolerance")}


def draw(answer: Answer) -> RenderableType:
    """The causes, and then the failure tolerance."""
    return stack(draw_causes(answer), draw_tolerance(answer["tolerance"], is_critical=_is_critical(answer)))


def _is_critical(answer: Answer) -> bool:
    return any(each["severity"] == "critical" for each in answer["findings"])


def draw_tolerance(answer: Answer, *, is_critical: bool = False) -> RenderableType:
    """The failures that are tolerated, and a line for each loss. The losses leave out what has failed already."""
    from rich.text import Text

    counts = ", ".join(f"{count} {domain}{'s' * (count != 1)}" for domain, count in answer["tolerated"].items())
    lines = [f"Failures that the global pool tolerates: {counts}."] if counts else []
    for loss in answer["losses"][:NAMED_MAX]:
        cost = "; ".join(f"{words} {_listed(loss[field])}" for field, words in COSTS.items() if loss[field])
        own = f" Pools that end with it: {_listed(loss['own_pools'])}." if loss["own_pools"] else ""
        lines.append(f"Without {loss['domain']} {loss['name']}: {cost or 'the rest keeps working'}.{own}")
    if (more := len(answer["losses"]) - NAMED_MAX) > 0:
        lines.append(f"And {more} more: `--output json` lists all.")
    if answer["unchecked"]:
        hubs = _listed(answer["unchecked"])
        lines.append(f"Not checked: the pools and instances of {hubs} (no response).")
    elif not (answer["losses"] or is_critical):
        lines.append("No loss of one node, zone or region costs the rest a quorum, a service or a hub.")
    return Text("\n".join(map(clean, lines)))


def _listed(names: list[str]) -> str:
    return ", ".join(names[:NAMED_MAX]) + (f" and {len(names) - NAMED_MAX} more" if len(names) > NAMED_MAX else "")


def draw_causes(answer: Answer) -> RenderableType:
    """A paragraph for each cause. If there are many, the first line names the dead nodes: it is always in sight."""
    from rich.text import Text

    findings = [each for each in answer["findings"] if "cause" not in each]
    if not findings:
        return Text("No problems found, as far as this node knows.", style="green")
    dead = [clean(each["where"]) for each in findings if each["kind"] in ("dead_hub", "dead_node")]
    head = f"{len(findings)} findings." + (f" No response from {_listed(dead)}." if dead else "")
    alike = groupby(findings, lambda each: (each["severity"], each["affects"], each["do"]))
    paragraphs = [_paragraph(list(same)) for _, same in alike]
    return stack(*([Text(head, style="bold")] if len(findings) >= MANY else []), *paragraphs)


def _paragraph(findings: list[Answer]) -> Table:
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
    symptoms = [symptom for each in findings for symptom in each.get("symptoms", ())]
    for symptom in symptoms[:NAMED_MAX]:
        made.add_row("", Text(f"Symptom: {clean(symptom['what'])}", style="dim"))
        if symptom["severity"] == "critical" and symptom["do"] != finding["do"]:
            made.add_row("", Text(clean(symptom["do"]), style="dim"))
    if len(symptoms) > NAMED_MAX:
        made.add_row("", Text(f"And {len(symptoms) - NAMED_MAX} more: `--output json` lists all.", style="dim"))
    return made
