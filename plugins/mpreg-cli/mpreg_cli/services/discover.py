"""`mpreg discover`: where a service is, best first."""

from typing import Annotated

import typer

from mpreg_cli.common import completion
from mpreg_cli.common.http import Answer, NodeHttp
from mpreg_cli.common.options import API_URL, ApiOption, TokenOption, place
from mpreg_cli.common.output import Asked
from mpreg_cli.common.poll import show
from mpreg_cli.common.render import Rows, duration, millis
from mpreg_cli.common.watch_option import WatchOption, watchable
from mpreg_cli.program.exits import NO, say
from mpreg_cli.program.options import OutputOption
from mpreg_cli.program.text import clean
from mpreg_cli.services.services import endpoints, read_all, state_of


@watchable
def command(
    service: Annotated[
        str | None,
        typer.Argument(
            metavar="SERVICE",
            help="A service name or instance id. Default: list the names of all services.",
            show_default=False,
            autocompletion=completion.services,
        ),
    ] = None,
    near: Annotated[
        str | None,
        typer.Option(metavar="LAT,LON", help="Rank from this location instead of the node's.", show_default=False),
    ] = None,
    limit: Annotated[int, typer.Option(min=1, max=1000, metavar="N", help="Show at most this many.")] = 10,
    api: ApiOption = API_URL,
    token: TokenOption = "",
    output: OutputOption = None,
    watch: WatchOption = None,
) -> None:
    """List the instances of a service, in the order in which requests try them. Exit code 1: none is reachable.

    Example: mpreg discover payments --near 51.5,-0.1
    """
    if near is not None:
        place(near, "--near")
    asked = Asked(api, token, output, watch)
    if service is None:
        show(_names, draw_names, asked)
        return
    answer = show(
        lambda node: node.get("/api/registry/discover", service=service, near=near, limit=limit),
        draw,
        asked,
    )
    if not answer["candidates"]:
        say(f"mpreg: no known instance of {clean(service)!r}")
        raise SystemExit(NO)
    if all(found["status"] == "unknown" for found in answer["candidates"]):
        say(f"mpreg: no route to an instance of {clean(service)!r}; `mpreg status` shows why")
        raise SystemExit(NO)


def _names(node: NodeHttp) -> Answer:
    """The names of all services."""
    catalog = read_all(node)
    if catalog["unreachable"]:
        say(f"mpreg: {clean(', '.join(catalog['unreachable']))} did not respond, so services may be missing")
    return {"services": [service["name"] for service in catalog["services"]]}


def draw_names(answer: Answer) -> Rows:
    """A row per service."""
    return Rows(("SERVICE",), ((name,) for name in answer["services"]))


def draw(answer: Answer) -> Rows:
    """A row per candidate."""
    return Rows(
        ("INSTANCE", "STATUS", "REGION", "HUB", "ENDPOINTS", "LOAD", "DISTANCE", "RTT", "AGE", "WHY"),
        (
            (
                found["cluster"] or found.get("node"),
                state_of(found),
                found["region"],
                found["hub"],
                endpoints(found),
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
        drop=("DISTANCE", "RTT", "LOAD", "AGE", "REGION", "HUB"),
    )
