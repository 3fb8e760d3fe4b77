"""`mpreg shutdown`: a node drains, announces its departure and stops."""

import sys

import typer

from mpreg_cli.common.options import API_URL, ApiOption, TokenOption, YesOption
from mpreg_cli.common.output import Asked
from mpreg_cli.common.poll import show
from mpreg_cli.common.render import facts
from mpreg_cli.program.options import OutputOption


def command(
    yes: YesOption = False, api: ApiOption = API_URL, token: TokenOption = "", output: OutputOption = None
) -> None:
    """Drain a node, leave the federation gracefully, and stop it. In a terminal, asks to confirm.

    Example: mpreg shutdown --yes --api http://127.0.0.1:8180
    """
    if not yes and sys.stdin.isatty():
        typer.confirm(f"Stop the node at {api}?", abort=True, err=True)
    show(lambda node: node.call("POST", "/admin/shutdown"), facts, Asked(api, token, output))
