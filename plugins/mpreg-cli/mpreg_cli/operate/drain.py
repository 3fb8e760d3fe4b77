"""`mpreg drain`: a node takes no new requests, and gives away what it has."""

from typing import TYPE_CHECKING, Annotated

import typer

from mpreg_cli.common.http import Answer, reaching
from mpreg_cli.common.options import API_URL, ApiOption, TokenOption
from mpreg_cli.common.output import Asked, write
from mpreg_cli.common.render import facts
from mpreg_cli.operate.drain_wait import empty, in_words
from mpreg_cli.program.exits import fail, say
from mpreg_cli.program.options import OutputOption
from mpreg_cli.program.text import clean

if TYPE_CHECKING:
    from rich.console import RenderableType


def command(
    wait: Annotated[bool, typer.Option(help="Wait until the drain is complete.")] = True,
    timeout: Annotated[float, typer.Option(min=0, max=86_400, metavar="SECONDS", help="Timeout of the wait.")] = 300.0,
    api: ApiOption = API_URL,
    token: TokenOption = "",
    output: OutputOption = None,
) -> None:
    """Drain a node: it finishes requests in flight and accepts no new ones. Shows the progress.

    Its clients, nodes and instances move to other hubs. `mpreg resume` undoes this. Exit code 1: the drain is
    incomplete.

    Example: mpreg drain --api http://127.0.0.1:8180
    """
    asked = Asked(api, token, output)
    with reaching(api, token) as node:
        answer = node.call("POST", "/admin/drain")
        if wait:
            answer = empty(node, timeout, lambda left: say(f"mpreg: {clean(left)}"))
        write(answer, draw, asked)
    if answer.get("left"):
        fail(f"drain incomplete: nothing took over {clean(in_words(answer['left']))}; `mpreg shutdown` stops the node")


def draw(answer: Answer) -> RenderableType:
    """The node's state, and what is left if that was waited for."""
    left = {"remaining": in_words(answer["left"]) or "nothing"} if "left" in answer else {}
    return facts({"state": answer["state"], **left})
