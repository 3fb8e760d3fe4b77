"""`mpreg invite`: prints the `mpreg join` command for one new host."""

import shlex
from typing import Annotated, Literal

import typer

from mpreg_cli.common.http import reaching
from mpreg_cli.common.options import API_URL, TIMEOUT_S_MAX, ApiOption, TokenOption
from mpreg_cli.program.exits import say
from mpreg_cli.program.text import clean


def command(
    region: Annotated[str, typer.Option(metavar="NAME", help="The region of the new hub.", show_default=False)] = "",
    hub_tier: Annotated[
        Literal["global", "regional", "local"] | None,
        typer.Option(help="Its tier. A region's second regional hub becomes a standby.", show_default=False),
    ] = None,
    replace: Annotated[
        str,
        typer.Option(
            metavar="ID",
            help="Take the id, the region and the tier of a hub that is gone, and revoke its certificates.",
            show_default=False,
        ),
    ] = "",
    api: ApiOption = API_URL,
    token: TokenOption = "",
) -> None:
    """Print the command with which a host joins. It works once, for an hour. --api must name a global hub.

    Example: mpreg invite --region eu-west --hub-tier regional
    """
    if (region or hub_tier) if replace else not (region and hub_tier):
        raise typer.BadParameter("expected --region with --hub-tier, or else --replace")
    body = {"region": region, "tier": hub_tier, "replace": replace}
    with reaching(api, token) as node:
        it = node.call("POST", "/admin/invitations", body=body, timeout_s=TIMEOUT_S_MAX)
    say(clean(f"Keep this line secret, and run it within an hour on the new {it['tier']} hub of {it['region']}:"))
    print(clean(shlex.join(("mpreg", "join", it["url"], "--token", it["token"], "--root", it["root"]))))
