"""`mpreg subscribe`: the messages whose topic matches, as they come."""

from typing import Annotated

import typer

from mpreg_cli.common.http import Answer
from mpreg_cli.common.options import API_URL, ApiOption, TokenOption
from mpreg_cli.common.output import Asked
from mpreg_cli.common.poll import follow
from mpreg_cli.program.options import OutputOption
from mpreg_cli.program.text import clean, shown
from mpreg_cli.services.payloads import for_people


def command(
    pattern: Annotated[
        str,
        typer.Argument(metavar="PATTERN", help="* matches one word, # matches the rest: orders.#", show_default=False),
    ],
    queue: Annotated[
        str,
        typer.Option(
            metavar="NAME", help="Queue group: each message goes to one of its subscribers.", show_default=False
        ),
    ] = "",
    api: ApiOption = API_URL,
    token: TokenOption = "",
    output: OutputOption = None,
) -> None:
    """Print all new messages whose topic matches, until Ctrl-C.

    Example: mpreg subscribe 'orders.#'
    """
    gap = "the messages that were unread or published meanwhile are missing"
    follow("/api/messages/stream", line, Asked(api, token, output), gap=gap, pattern=pattern, queue=queue)


def line(message: Answer) -> str:
    """One message."""
    headers = "".join(f"  {name}={value}" for name, value in message.get("headers", {}).items())
    return clean(f"{message['topic']}  {shown(for_people(message))}  from {message['origin']}{headers}")
