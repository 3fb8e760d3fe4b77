"""`mpreg strategy`: what the pools of a node run, and another strategy for a pool that serves."""

import signal
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from mpreg_cli.common import interruptible
from mpreg_cli.common.http import Answer, NodeHttp, reaching
from mpreg_cli.common.options import API_URL, ApiOption, TokenOption
from mpreg_cli.common.output import Asked, write
from mpreg_cli.common.poll import show
from mpreg_cli.common.render import Rows, facts, stack
from mpreg_cli.program.exits import REFUSED, fail
from mpreg_cli.program.groups import group
from mpreg_cli.program.options import OutputOption, VerbCommand
from mpreg_cli.program.progress_bar import waiting

if TYPE_CHECKING:
    from rich.console import RenderableType

app = group("List the strategies of pools, and swap them without downtime.", "mpreg strategy list")

DAY_S = 86_000
PATIENCE_S = 15.0
"""The command waits for a response this much longer than the swap may take."""


@app.command("list", cls=VerbCommand)
def list_(api: ApiOption = API_URL, token: TokenOption = "", output: OutputOption = None) -> None:
    """List the strategies of a node's pools. BESIDE is the second strategy that runs during a swap.

    Example: mpreg strategy list
    """
    show(lambda node: node.get("/api/strategies"), draw_all, Asked(api, token, output))


@app.command("swap", cls=VerbCommand)
def swap(
    choice: Annotated[str, typer.Argument(metavar="FAMILY=NAME", help="Such as gossip=plumtree.", show_default=False)],
    pool: Annotated[str, typer.Option(metavar="POOL", help="A pool of the node.", show_default=False)],
    options: Annotated[
        Path | None, typer.Option(metavar="FILE", help="The strategy's options, as YAML or JSON.", show_default=False)
    ] = None,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only check that all members can run it.")] = False,
    timeout: Annotated[
        float, typer.Option(min=1, max=300, metavar="SECONDS", help="Roll back if the swap takes longer.")
    ] = 30.0,
    shadow: Annotated[
        str | None,
        typer.Option(
            metavar="TIME",
            help="Only run it in shadow mode for this long, such as 10m, and compare.",
            show_default=False,
        ),
    ] = None,
    api: ApiOption = API_URL,
    token: TokenOption = "",
    output: OutputOption = None,
) -> None:
    """Swap a strategy of a pool without downtime. All members run both until the new one takes over.

    Example: mpreg strategy swap --pool local:hub-1 failure_detector=phi
    """
    family, equals, name = choice.partition("=")
    if not (family and equals and name):
        raise typer.BadParameter(f"expected FAMILY=NAME, such as gossip=plumtree, got {choice!r}")
    body = {
        "pool": pool,
        "family": "failure_detector" if family == "membership" else family,
        "strategy": name,
        "options": _read(options) if options is not None else {},
        "dry_run": dry_run,
        "timeout": timeout,
    }
    shadow_s = _seconds(shadow) if shadow is not None else 0.0
    if shadow_s:
        body["shadow"] = shadow_s + PATIENCE_S
    with reaching(api, token) as node:
        with waiting(f"checking the members of {pool}"):
            answer = node.call("PUT", "/admin/strategies", body=body, timeout_s=timeout + PATIENCE_S)
        if answer["shadow"]:
            with waiting(f"{name} runs in shadow mode for {shadow}", takes_s=shadow_s):
                seen = _watch(node, pool, answer["shadow"], shadow_s)
            write(seen, draw_shadow, Asked(api, token, output))
            return
    write(answer, draw, Asked(api, token, output))


def _watch(node: NodeHttp, pool: str, shadow: str, shadow_s: float) -> Answer:
    """Run a strategy in shadow mode, and return its results. The shadow ends with the command, also on a signal."""
    for number in (signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) == signal.SIG_DFL:
            signal.signal(number, signal.default_int_handler)
    try:
        interruptible.sleep(shadow_s)
        seen = node.get("/api/strategies/shadow", pool=pool)
    finally:
        is_whole = node.call("DELETE", "/admin/strategies/shadow", pool=pool, shadow=shadow)["ended"]
    if not is_whole:
        fail(f"another swap in {pool} ended this shadow run early")
    return seen


def _seconds(text: str) -> float:
    from mpreg_node.config.quantities import parse_quantity

    seconds = parse_quantity(text, "seconds") if text[-1:].isalpha() else None
    if seconds is None or not 1 <= seconds < DAY_S:
        raise typer.BadParameter(f"expected a duration such as 30s, 10m or 2h, got {text!r}", param_hint="--shadow")
    return float(seconds)


def _read(file: Path) -> Answer:
    from mpreg_core import ConfigError
    from mpreg_node.config.yaml import read_file

    try:
        data, _ = read_file(file)
    except ConfigError as error:
        fail(str(error), REFUSED)
    if not isinstance(data, dict):
        fail(f"{file}: expected options by name, such as `interval: 0.5`", REFUSED)
    return data


def draw(answer: Answer) -> RenderableType:
    """Render the strategies that the pool runs, or could run."""
    can = "runs it" if answer["done"] else "can run it; nothing was changed"
    told = {answer["family"]: answer["strategy"], "pool": f"{answer['pool']} {can}", "members": answer["members"]}
    if answer["away"]:
        told["unreachable"] = f"{', '.join(answer['away'])}; they switch when they return"
    return facts(told)


def draw_shadow(answer: Answer) -> Rows:
    """A row for each member."""
    return Rows(
        ("NODE", "SECONDS", "BYTES SENT", "WOULD SEND", "DIFFERENCES"),
        (
            (each["node"], round(each["seconds"]), each["sent_bytes"], each["shadow_bytes"],
             "; ".join(each["differences"]) or ("none" if each["seconds"] else "it does not run there"))
            for each in answer["members"]
        ),
        right=("SECONDS", "BYTES SENT", "WOULD SEND"),
        fold=("DIFFERENCES",),
    )  # fmt: skip


def draw_all(answer: Answer) -> RenderableType:
    """A row for each family in each pool. If services differ in their balancers, a row for each of those, too."""
    pools = Rows(
        ("POOL", "FAMILY", "STRATEGY", "BESIDE", "CONFIGURED", "EPOCH"),
        (
            (each["pool"], each["family"], each["strategy"], each["beside"], each["configured"], each["epoch"])
            for each in answer["strategies"]
        ),
        right=("EPOCH",),
    )
    services = [(each["service"], each["strategy"], each["selected"]) for each in answer["balancers"]]
    return stack(pools, Rows(("SERVICE", "BALANCER", "SELECTED"), services)) if len(services) > 1 else pools
