"""`mpreg events`: what happened at a node lately, and what happens next."""

import time
from contextlib import closing
from typing import Annotated

import typer

from mpreg_cli.common.http import Answer, Unreachable, reaching
from mpreg_cli.common.options import API_URL, ApiOption, TokenOption
from mpreg_cli.common.output import Asked
from mpreg_cli.common.poll import follow, print_event
from mpreg_cli.common.render import clock
from mpreg_cli.program.options import OutputOption
from mpreg_cli.program.text import clean, shown

KEPT_MAX = 1024
"""The size of a node's event history: after this many, all events are new."""

QUIET_S = 0.5
"""After this much silence, the stream has delivered the node's whole history."""

LIST_S = 10.0

PATH, ALL = "/api/events", "all"
"""An id that no node gave out: it makes the stream begin with the oldest event."""


def command(
    follows: Annotated[bool, typer.Option("--follow", "-f", help="Keep printing new events.")] = False,
    api: ApiOption = API_URL,
    token: TokenOption = "",
    output: OutputOption = None,
) -> None:
    """List the latest events of the node, oldest first. With --follow, continue until Ctrl-C.

    Example: mpreg events --follow --output json
    """
    asked = Asked(api, token, output)
    if follows:
        follow(PATH, line, asked, last_id=ALL)
    if not _kept(asked, QUIET_S):
        _kept(asked, LIST_S)  # a node keeps at least its own start: it is busy


def _kept(asked: Asked, quiet_s: float) -> int:
    """Print the node's event history until the stream pauses. Return the number of events."""
    until, number = time.monotonic() + LIST_S, 0
    with reaching(asked.api, asked.token) as node:
        try:
            with closing(node.stream(PATH, {}, last_id=ALL, quiet_s=quiet_s)) as frames:
                for number, frame in enumerate(frames, 1):
                    print_event(frame.event, frame.data, line, asked)
                    if number >= KEPT_MAX or time.monotonic() > until:
                        break
        except Unreachable as error:
            if not error.quiet:
                raise
    return number


def line(happened: Answer) -> str:
    """`10:03:04  local:hub-a  MemberChanged  change=joined member=n3 ...`; the node itself where no pool is named."""
    event = dict(happened["event"])
    kind = event.pop("type")
    told = " ".join(f"{name}={_short(value)}" for name, value in event.items() if value not in (None, "", []))
    return clean(f"{clock(happened['at'])}  {happened['pool'] or happened['node']}  {kind}  {told}".rstrip())


def _short(value: object) -> str:
    """A record by its id alone."""
    return str(value["id"]) if isinstance(value, dict) and "id" in value else shown(value)
