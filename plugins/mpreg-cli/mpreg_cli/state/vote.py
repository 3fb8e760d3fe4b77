"""`mpreg vote`: the node's vote on a proposal, by hand."""

from typing import Annotated

import typer

from mpreg_cli.common.completion import open_proposals
from mpreg_cli.common.http import segment
from mpreg_cli.common.options import API_URL, ApiOption, TokenOption, YesNo
from mpreg_cli.common.output import Asked
from mpreg_cli.common.poll import show
from mpreg_cli.program.options import OutputOption
from mpreg_cli.state.proposals import draw_one


def command(
    proposal: Annotated[
        str,
        typer.Argument(metavar="ID", help="The proposal's id.", show_default=False, autocompletion=open_proposals),
    ],
    answer: Annotated[YesNo, typer.Argument(help="The node's vote.", show_default=False)],
    api: ApiOption = API_URL,
    token: TokenOption = "",
    output: OutputOption = None,
) -> None:
    """Vote on a proposal for this node, if its pool uses manual voting.

    Example: mpreg vote hub-1-12 yes
    """
    path = f"/api/consensus/proposals/{segment(proposal)}/votes"
    body = {"vote": answer}
    show(lambda node: node.call("POST", path, body=body), draw_one, Asked(api, token, output))
