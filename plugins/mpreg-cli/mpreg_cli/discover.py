"""`mpreg discover`: where a service is, best first."""

from typing import Annotated

import typer

from mpreg_cli import completing
from mpreg_cli.drawing import Rows, duration, millis
from mpreg_cli.http import Answer, NodeHttp
from mpreg_cli.options import API_URL, ApiOption, TokenOption, place
from mpreg_cli.output import Asked
from mpreg_cli.program.exits import NO, say
from mpreg_cli.program.options import OutputOption
from mpreg_cli.program.text import clean
from mpreg_cli.reading import show
from mpreg_cli.watching import WatchOption, watchable


@watchable
def command(
    service: Annotated[
        str | None,
        typer.Argument(
            metavar="SERVICE",
            help="The service's name. Without it, the names of all services are listed.",
            show_default=False,
            autocompletion=completing.services,
        ),
    ] = None,
    near: Annotated[
        str | None,
        typer.Option(metavar="LAT,LON", help="As seen from this place, not from the node.", show_default=False),
    ] = None,
    limit: Annotated[int, typer.Option(min=1, max=1000, help="Show at most this many.")] = 10,
    api: ApiOption = API_URL,
    token: TokenOption = "",
    output: OutputOption = None,
    watch: WatchOption = None,
) -> None:
    """List who serves a service, in the order in which requests try them. Exit code 1: nobody can be reached.

    Example: mpreg discover payments --near 51.5,-0.1
    """
    if near is not None:
        place(near, "--near")
    asked = Asked(api, token, output, watch)
    if service is None:
        _list(asked)
        return
    answer = show(
        lambda node: node.get("/api/registry/discover", service=service, near=near, limit=limit),
        draw,
        asked,
    )
    if not answer["candidates"]:
        say(f"mpreg: no cluster that serves {clean(service)!r} is known here")
        raise SystemExit(NO)
    if all(found["status"] == "unknown" for found in answer["candidates"]):
        say(f"mpreg: no way leads to a cluster that serves {clean(service)!r} now; `mpreg status` says why")
        raise SystemExit(NO)


def _list(asked: Asked) -> None:
    """Print the names that the node knows. A hub tells nobody below it what its own programs and clusters serve."""
    seen: list[Answer] = []

    def names(node: NodeHttp) -> Answer:
        seen[:] = [node.get("/api/status")]
        return {"services": node.get("/api/registry/status")["services"]}

    show(names, draw_names, asked)
    if seen and seen[0]["node"]["hub_tier"] == "cluster":
        hub = clean(seen[0]["parent_hub"] or "its hub")
        say(f"mpreg: this list may lack services of {hub}, the hub of this node: name the hub's API by --api")


def draw_names(answer: Answer) -> Rows:
    """A row per service."""
    return Rows(("SERVICE",), ((name,) for name in answer["services"]))


def draw(answer: Answer) -> Rows:
    """A row per candidate."""
    return Rows(
        ("CLUSTER", "STATUS", "REGION", "HUB", "LOAD", "DISTANCE", "RTT", "AGE", "WHY"),
        (
            (
                found["cluster"] or found.get("node"),
                found["status"],
                found["region"],
                found["hub"],
                f"{found['load']:.2f}",
                "-" if found.get("distance_km") is None else f"{found['distance_km']:.0f} km",
                millis(found.get("rtt_ms")),
                "-" if found.get("age_seconds") is None else duration(found["age_seconds"]),
                found["why"],
            )
            for found in answer["candidates"]
        ),
        right=("LOAD", "DISTANCE", "RTT", "AGE"),
        fold=("WHY",),
        drop=("DISTANCE", "RTT", "LOAD", "REGION"),
    )
