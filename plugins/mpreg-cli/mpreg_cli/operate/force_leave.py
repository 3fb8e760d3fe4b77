"""`mpreg force-leave`: removes a dead node from its pools."""

from typing import TYPE_CHECKING, Annotated

import typer

from mpreg_cli.common.http import Answer, reaching
from mpreg_cli.common.options import API_URL, ApiOption, TokenOption
from mpreg_cli.common.output import Asked, write
from mpreg_cli.common.render import Rows
from mpreg_cli.program.exits import fail
from mpreg_cli.program.options import OutputOption
from mpreg_cli.program.text import clean

if TYPE_CHECKING:
    from rich.console import RenderableType


def command(
    node: Annotated[str, typer.Argument(metavar="ID", help="The id of the dead node.")],
    api: ApiOption = API_URL,
    token: TokenOption = "",
    output: OutputOption = None,
) -> None:
    """Remove a dead node from the members and the voters of its pools. Shows the voters that remain.

    The node at --api must share a pool with it. If the removed node starts again, it rejoins. Exit code 1: it is still
    a voter.

    Example: mpreg force-leave global-hub-3
    """
    with reaching(api, token) as reached:
        answer = reached.call("POST", "/admin/force-leave", body={"node": node})
        write(answer, draw, Asked(api, token, output))
    if pools := [pool for pool, voters in answer["voters"].items() if node in voters]:
        do = "a pool without a quorum needs `mpreg recover`, and the hub that leads a pool needs a replacement"
        fail(clean(f"{node} has left, but is still a voter of {', '.join(pools)}; {do}"))


def draw(answer: Answer) -> RenderableType:
    """The voters of each pool."""
    return Rows(("POOL", "VOTERS"), [(pool, ", ".join(voters)) for pool, voters in answer["voters"].items()])
