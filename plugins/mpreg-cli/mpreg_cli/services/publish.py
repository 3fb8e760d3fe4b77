"""`mpreg publish`: one message to the subscribers of a topic."""

from typing import TYPE_CHECKING, Annotated

import typer

from mpreg_cli.common.http import Answer
from mpreg_cli.common.options import (
    API_URL,
    ApiOption,
    DataArgument,
    HeadersOption,
    TokenOption,
    metadata,
)
from mpreg_cli.common.output import Asked
from mpreg_cli.common.poll import show
from mpreg_cli.common.render import facts
from mpreg_cli.program.options import OutputOption
from mpreg_cli.services.payloads import FileOption, fields, for_people, header_rows
from mpreg_core.limits import MESSAGE_BYTES_MAX

if TYPE_CHECKING:
    from rich.table import Table


def command(
    topic: Annotated[
        str, typer.Argument(metavar="TOPIC", help="Dot-separated words: user.7.login.", show_default=False)
    ],
    data: DataArgument,
    file: FileOption = False,
    headers: HeadersOption = None,
    at_least_once: Annotated[
        bool,
        typer.Option("--at-least-once", help="Store the message until it is delivered. It may be delivered twice."),
    ] = False,
    allow_no_receivers: Annotated[
        bool, typer.Option("--allow-no-receivers", help="With --at-least-once: do not fail if there is no subscriber.")
    ] = False,
    api: ApiOption = API_URL,
    token: TokenOption = "",
    output: OutputOption = None,
) -> None:
    """Publish a message to the subscribers in the node's pools.

    Example: mpreg publish orders.eu.created '{"id": 7}'
    """
    body = {"topic": topic, **fields(data, is_file=file, bytes_max=MESSAGE_BYTES_MAX), **metadata(headers)}
    body |= {"at_least_once": True} if at_least_once else {}
    body |= {"allow_no_receivers": True} if allow_no_receivers else {}
    show(lambda node: node.call("POST", "/api/messages", body=body), draw, Asked(api, token, output))


def draw(answer: Answer) -> Table:
    """The message as it was published."""
    rest = {name: value for name, value in answer.items() if not name.startswith(("payload", "headers"))}
    return facts({"topic": rest.pop("topic"), "payload": for_people(answer), **header_rows(answer), **rest})
