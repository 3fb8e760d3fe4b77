"""`mpreg status`: one node, its pools and its place in the hierarchy."""

from typing import TYPE_CHECKING

from mpreg_cli.common.http import Answer
from mpreg_cli.common.options import API_URL, ApiOption, TokenOption
from mpreg_cli.common.output import Asked
from mpreg_cli.common.poll import show
from mpreg_cli.common.render import Rows, duration, facts, stack
from mpreg_cli.common.watch_option import WatchOption, watchable
from mpreg_cli.program.options import OutputOption

if TYPE_CHECKING:
    from rich.console import RenderableType

_FAMILIES = ("gossip", "failure_detector", "consensus", "routing", "transport")
_COUNTS = ("members", "alive", "suspect", "failed", "left")


@watchable
def command(
    api: ApiOption = API_URL, token: TokenOption = "", output: OutputOption = None, watch: WatchOption = None
) -> None:
    """Show the node, its pools and their strategies, and the hubs above and below it.

    Example: mpreg status --watch
    """
    show(lambda node: node.get("/api/status"), draw, Asked(api, token, output, watch))


def draw(answer: Answer) -> RenderableType:
    """The node's facts, then a row per pool."""
    node, pools = answer["node"], answer["pools"]
    behind = [
        f"{pool['id']}: {lag['done']:,} of {lag['total']:,} {lag['unit']}"
        for pool in pools
        if (lag := pool.get("catch_up"))
    ]
    about = {
        "node": node["id"],
        "state": node["state"],
        "tier": node["hub_tier"],
        "region": node["region"],
        "federation": node["federation"],
        "parent hub": answer["parent_hub"],
        **({"no hub because": "; ".join(answer["hub_trouble"])} if answer["hub_trouble"] else {}),
        **({"standby for": node["stands_by_for"]} if node["stands_by_for"] else {}),
        **({"catching up": "; ".join(behind)} if behind else {}),
        "children": answer["children"],
        "up": duration(node["uptime_seconds"]),
        "incarnation": node["incarnation"],
        "version": node["version"],
    }
    counts = Rows(
        ("POOL", "HUB", *(name.upper() for name in _COUNTS)),
        ((pool["id"], pool.get("hub"), *(pool.get(name) for name in _COUNTS)) for pool in pools),
        right=[name.upper() for name in _COUNTS],
        drop=("LEFT", "HUB"),
    )
    strategies = Rows(
        ("POOL", "GOSSIP", "DETECTOR", "CONSENSUS", "ROUTING", "TRANSPORT"),
        ((pool["id"], *(pool["strategies"].get(family) for family in _FAMILIES)) for pool in pools),
        drop=("TRANSPORT", "ROUTING"),
    )
    return stack(facts(about), counts, strategies)
