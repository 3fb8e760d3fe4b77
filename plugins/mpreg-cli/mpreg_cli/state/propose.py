"""`mpreg propose`: one decision for a key, by the engine of the key's pool."""

from typing import Annotated

import typer

from mpreg_cli.common.http import ANSWER_S
from mpreg_cli.common.options import API_URL, TIMEOUT_S_MAX, ApiOption, ScopeOption, TokenOption, ValueArgument
from mpreg_cli.common.output import Asked
from mpreg_cli.common.poll import show
from mpreg_cli.program.exits import DONE, NO
from mpreg_cli.program.options import OutputOption, json_or_text
from mpreg_cli.state.proposals import draw_one


def command(
    key: Annotated[str, typer.Argument(metavar="KEY", help="The key to write.", show_default=False)],
    value: ValueArgument,
    scope: ScopeOption = "federation",
    timeout: Annotated[
        float | None,
        typer.Option(
            min=0.001,
            max=TIMEOUT_S_MAX,
            metavar="SECONDS",
            show_default=False,
            help="Default: consensus.proposal_timeout of the node.",
        ),
    ] = None,
    wait: Annotated[bool, typer.Option("--wait/--no-wait", help="Wait for the outcome.")] = True,
    api: ApiOption = API_URL,
    token: TokenOption = "",
    output: OutputOption = None,
) -> None:
    """Propose a value for a key, and wait for the outcome. Exit code 1: it was not committed.

    Example: mpreg propose max_load 0.8 --scope region
    """
    body = {"key": key, "value": json_or_text(value), "timeout": timeout} | ({"scope": scope} if scope else {})
    longest_s = ANSWER_S + (timeout or TIMEOUT_S_MAX if wait else 0)
    answer = show(
        lambda node: node.call("POST", "/api/consensus/proposals", body=body, wait=wait, timeout_s=longest_s),
        draw_one,
        Asked(api, token, output),
    )
    raise SystemExit(NO if wait and answer["status"] != "committed" else DONE)
