"""`mpreg instances`: the instances registered with hubs."""

from collections.abc import Sequence
from functools import partial
from typing import Annotated

import typer

from mpreg_cli.common import completion
from mpreg_cli.common.http import Answer, NodeHttp, segment
from mpreg_cli.common.options import API_URL, ApiOption, ClusterStatus, TokenOption, pairs, place
from mpreg_cli.common.output import Asked
from mpreg_cli.common.poll import show
from mpreg_cli.common.render import Rows, facts
from mpreg_cli.common.watch_option import WatchCommand, WatchOption
from mpreg_cli.program.exits import say
from mpreg_cli.program.groups import group
from mpreg_cli.program.options import OutputOption, VerbCommand
from mpreg_cli.services.proxy_options import (
    OpenAiOption,
    ResponseTimeoutOption,
    RewriteHostOption,
    models_check,
    proxy_options,
)

app = group(
    "Register, list and deregister instances.",
    "mpreg instances register shop-eu --service pay --endpoint http://10.0.0.7/",
)

IdArgument = Annotated[
    str,
    typer.Argument(metavar="ID", help="The instance's id.", show_default=False, autocompletion=completion.clusters),
]
COLUMNS = {"STATUS": "status", "SERVICES": "services", "HUB": "hub", "REGION": "region"}


@app.command("register", cls=VerbCommand)
def register(
    instance: IdArgument,
    services: Annotated[
        list[str],
        typer.Option(
            "--service",
            "--services",
            metavar="NAME",
            help="Service names, comma-separated or repeated.",
            show_default=False,
        ),
    ],
    endpoints: Annotated[
        list[str] | None,
        typer.Option(
            "--endpoint",
            "--endpoints",
            metavar="URL",
            help="The URL to which the hub sends requests.",
            show_default=False,
        ),
    ] = None,
    coordinates: Annotated[
        str | None, typer.Option(metavar="LAT,LON", help="Its latitude and longitude, in degrees.", show_default=False)
    ] = None,
    capacity: Annotated[float, typer.Option(min=1e-9, metavar="N", help="Its weight in load balancing.")] = 1.0,
    concurrency: Annotated[
        int | None,
        typer.Option(
            min=1,
            metavar="N",
            help="The most requests at once, at each endpoint for each service. Default: the limit adapts.",
            show_default=False,
        ),
    ] = None,
    streams: Annotated[
        int | None,
        typer.Option(min=1, metavar="N", help="The most responses at once, each until its end.", show_default=False),
    ] = None,
    load: Annotated[float, typer.Option(min=0, metavar="RATIO", help="Its load; 1 is full.")] = 0.0,
    status: Annotated[ClusterStatus, typer.Option(help="Its health status.")] = "healthy",
    node: Annotated[
        str, typer.Option(metavar="ID", help="The member that serves it, if one does.", show_default=False)
    ] = "",
    tags: Annotated[
        list[str] | None, typer.Option("--tag", metavar="NAME=VALUE", help="A tag.", show_default=False)
    ] = None,
    ttl: Annotated[
        float | None,
        typer.Option(
            min=1e-9, metavar="SECONDS", help="Deregister it after this time without a heartbeat.", show_default=False
        ),
    ] = None,
    check: Annotated[
        str,
        typer.Option(
            metavar="CHECK",
            help="The health check that the hub runs: http://, tcp://, grpc://, command:.",
            show_default=False,
        ),
    ] = "",
    check_interval: Annotated[
        float, typer.Option(min=1, max=3600, metavar="SECONDS", help="The health check interval.")
    ] = 10.0,
    owner: Annotated[
        str,
        typer.Option(
            metavar="ID",
            help="The node at --api, if it runs the check, and the instance fails with it.",
            show_default=False,
        ),
    ] = "",
    api: ApiOption = API_URL,
    token: TokenOption = "",
    output: OutputOption = None,
    openai: OpenAiOption = False,
    rewrite_host: RewriteHostOption = False,
    response_timeout: ResponseTimeoutOption = None,
) -> None:
    """Register an instance, or update a registered one. A leaf node forwards the call to its hub.

    Example: mpreg instances register shop-eu --service pay --endpoint http://10.0.0.7/
    """
    from msgspec import to_builtins

    where = None if coordinates is None else place(coordinates, "--coordinates")
    body = {
        "id": instance,
        "services": _listed(services),
        "endpoints": _listed(endpoints or ()),
        "coordinates": None if where is None else {"latitude": where[0], "longitude": where[1]},
        "capacity": capacity,
        "load": load,
        "status": status,
        "node": node,
        "tags": pairs(tags, "--tag"),
        "ttl": ttl,
        "check": check,
        "check_interval": check_interval,
        "concurrency": concurrency,
        "streams": streams,
        "owner": owner,
    }
    if (proxy := proxy_options(openai, rewrite_host, response_timeout)) is not None:
        body["proxy"] = to_builtins(proxy)
    if openai:
        endpoint = _model_server(_listed(endpoints or ()))
        body |= {"endpoints": [endpoint], "checks": [to_builtins(models_check(endpoint))]}
    show(lambda hub: hub.call("POST", "/api/registry/clusters", body=body), facts, Asked(api, token, output))


@app.command("list", cls=WatchCommand)
def list_instances(
    context: typer.Context,
    api: ApiOption = API_URL,
    token: TokenOption = "",
    output: OutputOption = None,
    watch: WatchOption = None,
) -> None:
    """List the instances whose full registration the node holds.

    Example: mpreg instances list --watch
    """
    is_alias = context.parent is not None and context.parent.info_name == "clusters"
    table = partial(draw, heading="CLUSTER") if is_alias else draw
    answer = show(lambda node: node.get("/api/registry/clusters"), table, Asked(api, token, output, watch))
    if not answer["clusters"]:
        say("mpreg: this node holds no registration; `mpreg discover` lists the services of the federation")


@app.command("deregister", cls=VerbCommand)
def deregister(
    instance: IdArgument, api: ApiOption = API_URL, token: TokenOption = "", output: OutputOption = None
) -> None:
    """Deregister an instance. Exit code 1: there is no such instance.

    Example: mpreg instances deregister shop-eu
    """
    show(lambda node: node.call("DELETE", _path(instance)), facts, Asked(api, token, output))


@app.command("heartbeat", cls=VerbCommand)
def heartbeat(
    instance: IdArgument,
    load: Annotated[
        float | None, typer.Option(min=0, metavar="RATIO", help="Its load; 1 is full.", show_default=False)
    ] = None,
    status: Annotated[ClusterStatus | None, typer.Option(help="Its health status.", show_default=False)] = None,
    api: ApiOption = API_URL,
    token: TokenOption = "",
    output: OutputOption = None,
) -> None:
    """Send an instance's heartbeat, with its load and health. Exit code 1: there is no such instance.

    Example: mpreg instances heartbeat shop-eu --load 0.4
    """

    def beat(node: NodeHttp) -> Answer:
        return node.call("PUT", f"{_path(instance)}/heartbeat", body={"load": load, "status": status})

    show(beat, facts, Asked(api, token, output))


@app.command("maintenance", cls=VerbCommand)
def maintenance(
    instance: IdArgument,
    *,
    reason: Annotated[str, typer.Option(metavar="TEXT", help="Why, for other operators.", show_default=False)] = "",
    end: Annotated[bool, typer.Option("--end", help="Put it back into rotation.")] = False,
    api: ApiOption = API_URL,
    token: TokenOption = "",
    output: OutputOption = None,
) -> None:
    """Take an instance out of rotation, or put it back. Exit code 1: there is no such instance.

    Example: mpreg instances maintenance shop-eu --reason upgrade
    """
    if end and reason:
        raise typer.BadParameter("expected --reason or --end, got both", param_hint="--end")
    method, body = ("DELETE", None) if end else ("PUT", {"reason": reason})
    show(lambda node: node.call(method, f"{_path(instance)}/maintenance", body=body), facts, Asked(api, token, output))


def draw(answer: Answer, heading: str = "INSTANCE") -> Rows:
    """A row per instance. `heading` is that of the ids."""
    return Rows(
        (heading, *COLUMNS, "LOAD", "CAPACITY"),
        (
            (
                instance["id"],
                *(_field(instance, name) for name in COLUMNS.values()),
                f"{instance['load']:.2f}",
                f"{instance['capacity']:g}",
            )
            for instance in answer["clusters"]
        ),
        right=("LOAD", "CAPACITY"),
        fold=("STATUS", "SERVICES"),
        drop=("CAPACITY", "REGION", "LOAD"),
    )


def _field(instance: Answer, name: str) -> object:
    """Return one field for the table. The status includes the error of a failed check."""
    error = instance.get("check_error")
    return f"{instance['status']}: {error}" if name == "status" and error else instance[name]


def _path(instance: str) -> str:
    return f"/api/registry/clusters/{segment(instance)}"


def _model_server(endpoints: Sequence[str]) -> str:
    """Return the only endpoint without the `/v1` of an SDK's base URL. Each request's path has that already."""
    if len(endpoints) != 1 or not endpoints[0].startswith(("http://", "https://")) or "?" in endpoints[0]:
        got = ", ".join(endpoints) or "none"
        raise typer.BadParameter(f"with --openai, expected one URL without a query, got {got}", param_hint="--endpoint")
    return endpoints[0].rstrip("/").removesuffix("/v1") + "/"


def _listed(texts: Sequence[str]) -> list[str]:
    """Flatten the values of a repeated or comma-separated option."""
    return [part.strip() for text in texts for part in text.split(",") if part.strip()]
