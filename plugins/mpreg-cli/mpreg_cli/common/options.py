"""The options that many commands share, their words, and how texts from the command line become values."""

import math
from typing import Annotated, Literal

import typer

from mpreg_cli.common import completion
from mpreg_cli.common.http import API_URL as API_URL

# The words of the contracts, repeated: importing those would cost help its speed. A test compares them.
Scope = Literal["pool", "region", "federation"]
Consistency = Literal["eventual", "linearizable"]
RoutePolicy = Literal["optimal", "fastest", "balanced", "geographic"]
MemberStatus = Literal["alive", "suspect", "failed", "left", "draining", "unknown"]
ClusterStatus = Literal["healthy", "degraded", "unhealthy"]
InstanceStatus = Literal["healthy", "degraded", "unhealthy", "unknown"]
YesNo = Literal["yes", "no"]


def _if_given(ctx: typer.Context, scope: Scope) -> Scope | None:
    """Return None if the user named no scope: the node then applies its default."""
    source = ctx.get_parameter_source("scope")
    return None if source is None or source.name == "DEFAULT" else scope


ApiOption = Annotated[str, typer.Option("--api", metavar="URL", envvar="MPREG_API", help="The node's HTTP API.")]
TokenOption = Annotated[
    str,
    typer.Option(
        "--token", metavar="TOKEN", envvar="MPREG_TOKEN", show_default=False, help="Bearer token for the HTTP API."
    ),
]
ScopeOption = Annotated[
    Scope | None,
    typer.Option(
        "--scope",
        callback=_if_given,
        help="Which nodes replicate the key. federation.default_scope changes the default.",
    ),
]
ConsistencyOption = Annotated[
    Consistency | None,
    typer.Option(
        "--consistency",
        help="eventual: use only this node's replica. linearizable: use a quorum. Default: linearizable, unless the "
        "key is eventual.",
        show_default=False,
    ),
]
ServiceArgument = Annotated[
    str,
    typer.Argument(
        metavar="SERVICE", help="The service's name.", show_default=False, autocompletion=completion.services
    ),
]
TargetOption = Annotated[
    str | None,
    typer.Option(
        "--target",
        metavar="ID",
        help="Only this node or instance.",
        show_default=False,
        autocompletion=completion.instances,
    ),
]
TagsOption = Annotated[
    list[str] | None,
    typer.Option("--tag", metavar="NAME=VALUE", help="Only instances with this tag. Repeatable.", show_default=False),
]
KeyOption = Annotated[
    str | None,
    typer.Option("--key", metavar="KEY", help="Requests with one key reach the same instance.", show_default=False),
]
HeadersOption = Annotated[
    list[str] | None,
    typer.Option("--header", "-H", metavar="NAME=VALUE", help="A header to send. Repeatable.", show_default=False),
]
ValueArgument = Annotated[
    str,
    typer.Argument(metavar="VALUE", help="JSON or text. Write -- before it if it begins with -.", show_default=False),
]
DataArgument = Annotated[
    str,
    typer.Argument(metavar="DATA", help="JSON or text. Write -- before it if it begins with -.", show_default=False),
]
TIMEOUT_S_MAX = 300
"""The API's bound."""
TimeoutOption = Annotated[float, typer.Option(min=0.001, max=TIMEOUT_S_MAX, metavar="SECONDS", help="Request timeout.")]
ConfigOption = Annotated[
    str | None, typer.Option("--config", metavar="FILE", help="Configuration file. Default: MPREG_CONFIG_PATH.")
]
SetsOption = Annotated[
    list[str] | None,
    typer.Option("--set", metavar="SECTION.KEY=VALUE", help="Set a configuration key. This overrides the file."),
]
YesOption = Annotated[bool, typer.Option("--yes", "-y", help="Skip the confirmation prompt.")]


def place(text: str, option: str) -> tuple[float, float]:
    """`LAT,LON` in degrees. Raises `typer.BadParameter`."""
    try:
        latitude, longitude = (float(part) for part in text.split(","))
    except ValueError:
        latitude = longitude = math.nan
    if not (-90 <= latitude <= 90 and -180 <= longitude <= 180):
        message = f"expected LAT,LON within -90..90 and -180..180 degrees, got {text!r}"
        raise typer.BadParameter(message, param_hint=option)
    return latitude, longitude


def pairs(texts: list[str] | None, option: str) -> dict[str, str]:
    """Parse the values of a repeated `NAME=VALUE` option. Raises `typer.BadParameter`."""
    found = {}
    for text in texts or ():
        name, equals, value = text.partition("=")
        if not (name and equals):
            raise typer.BadParameter(f"expected NAME=VALUE, got {text!r}", param_hint=option)
        found[name] = value
    return found


def metadata(headers: list[str] | None, tags: list[str] | None = None, key: str | None = None) -> dict[str, object]:
    """Return the API's fields for these options, without the unused ones."""
    fields = {"headers": pairs(headers, "--header") or None, "tags": pairs(tags, "--tag") or None, "key": key}
    return {name: value for name, value in fields.items() if value is not None}
