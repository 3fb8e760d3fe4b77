"""`mpreg health`: the node's checks and the worst of them."""

from typing import TYPE_CHECKING

from mpreg_cli.common.http import Answer
from mpreg_cli.common.options import API_URL, ApiOption, TokenOption
from mpreg_cli.common.output import Asked
from mpreg_cli.common.poll import show
from mpreg_cli.common.render import Rows, facts, stack
from mpreg_cli.common.watch_option import WatchOption, watchable
from mpreg_cli.program.exits import DONE, NO
from mpreg_cli.program.options import OutputOption
from mpreg_cli.program.text import shown

if TYPE_CHECKING:
    from rich.console import RenderableType


@watchable
def command(
    api: ApiOption = API_URL, token: TokenOption = "", output: OutputOption = None, watch: WatchOption = None
) -> None:
    """Show the node's health checks. Exit code 1: it is unhealthy, or draining.

    Example: mpreg health --api http://127.0.0.1:8180
    """
    answer = show(lambda node: node.get("/health", also=(503,)), draw, Asked(api, token, output, watch))
    raise SystemExit(NO if answer["status"] in ("unhealthy", "draining") else DONE)


def draw(answer: Answer) -> RenderableType:
    """The verdict, then a row per check."""
    checks = Rows(
        ("CHECK", "STATUS", "DETAILS"),
        ((name, check["status"], details(check["details"])) for name, check in answer["checks"].items()),
        fold=("DETAILS",),
    )
    return stack(facts({"status": answer["status"]}), checks)


def details(found: Answer) -> str:
    """The reasons why a check fails, then `pool: alive 2, failed 0; ...`, or `name value, ...` if it has no pools."""
    found = dict(found)
    reasons = found.pop("reasons", [])
    plain = [f"{name} {shown(value)}" for name, value in found.items() if not isinstance(value, dict)]
    pools = [
        f"{name}: {', '.join(f'{key} {shown(value)}' for key, value in inner.items())}"
        for name, inner in found.items()
        if isinstance(inner, dict)
    ]
    return "; ".join(
        [
            *map(shown, reasons if isinstance(reasons, list) else [reasons]),
            *pools,
            *([", ".join(plain)] if plain else []),
        ]
    )
