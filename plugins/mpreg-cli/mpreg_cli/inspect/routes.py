"""`mpreg routes`: the route that a request would take from the node, and why."""

from collections import Counter
from typing import TYPE_CHECKING, Annotated

import typer

from mpreg_cli.common import completion
from mpreg_cli.common.http import Answer
from mpreg_cli.common.options import API_URL, ApiOption, RoutePolicy, TokenOption
from mpreg_cli.common.output import Asked
from mpreg_cli.common.poll import show
from mpreg_cli.common.render import facts, millis
from mpreg_cli.common.watch_option import WatchOption, watchable
from mpreg_cli.program.options import OutputOption

if TYPE_CHECKING:
    from rich.table import Table


@watchable
def command(
    target: Annotated[
        str,
        typer.Argument(
            metavar="TARGET",
            help="A node, instance, service or region.",
            show_default=False,
            autocompletion=completion.targets,
        ),
    ],
    policy: Annotated[
        RoutePolicy, typer.Option(help="The metric to minimize: latency, hops, load or distance.")
    ] = "optimal",
    api: ApiOption = API_URL,
    token: TokenOption = "",
    output: OutputOption = None,
    watch: WatchOption = None,
) -> None:
    """Show the route of a request from this node to a target, and why. Exit code 1: there is no route.

    Example: mpreg routes payments --policy geographic
    """
    asked = Asked(api, token, output, watch)
    show(lambda node: node.get("/api/routes", to=target, policy=policy), draw, asked)


def draw(answer: Answer) -> Table:
    """Render a route. Without a shortcut, each hop decides the next one, so the path ends at the next hop."""
    rows = {
        "to": answer["to"],
        "path": " -> ".join(answer["path"]),
        "pool": answer["pool"],
        "cost": millis(answer["cost_ms"]),
        "alternatives": answer["alternatives"],
        "why": answer["reason"],
    }
    if shortcuts := answer["shortcuts"]:
        is_direct = not answer["no_shortcut"]
        rows["shortcuts" if is_direct else "with standbys"] = "; ".join(
            f"{each['share']:.0%} {' -> '.join(each['path'])}"
            + (f", instead of {' -> '.join(each['tree'])}" if is_direct and each["tree"] != each["path"] else "")
            for each in shortcuts
        )
    if answer["no_shortcut"]:
        rows["not direct"] = answer["no_shortcut"]
    if clients := answer["clients"]:
        by_reason = Counter(f"through this hub: {why}" if why else "direct" for why in clients.values())
        rows["clients"] = "; ".join(f"{count} {how}" for how, count in by_reason.most_common())
    return facts(rows)
