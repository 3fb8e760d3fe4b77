"""`mpreg state`: replicated keys, read and written through a node."""

from time import time
from typing import TYPE_CHECKING, Annotated

import typer

from mpreg_cli.common.completion import keys
from mpreg_cli.common.http import Answer, NodeHttp, segment
from mpreg_cli.common.options import (
    API_URL,
    ApiOption,
    ConsistencyOption,
    Scope,
    ScopeOption,
    TokenOption,
    ValueArgument,
)
from mpreg_cli.common.output import Asked
from mpreg_cli.common.poll import follow, show
from mpreg_cli.common.render import Rows, duration, facts
from mpreg_cli.common.watch_option import WatchCommand, WatchOption
from mpreg_cli.program.groups import group
from mpreg_cli.program.options import OutputOption, VerbCommand, json_or_text
from mpreg_cli.program.text import clean, shown

if TYPE_CHECKING:
    from rich.table import Table

app = group("Read, write, list and watch replicated keys.", "mpreg state get limits/eu")

KeyArgument = Annotated[
    str,
    typer.Argument(metavar="KEY", help="The key. It may contain slashes.", show_default=False, autocompletion=keys),
]
IfVersionOption = Annotated[
    str | None,
    typer.Option(
        metavar="VERSION",
        help="Compare-and-swap: only if the key has this version. Needs a quorum.",
        show_default=False,
    ),
]


@app.command("get", cls=WatchCommand)
def get(
    key: KeyArgument,
    scope: ScopeOption = "federation",
    consistency: ConsistencyOption = None,
    api: ApiOption = API_URL,
    token: TokenOption = "",
    output: OutputOption = None,
    watch: WatchOption = None,
) -> None:
    """Read a key. Exit code 1: there is no such key.

    Example: mpreg state get limits/eu
    """
    path = _path(key)
    asked = Asked(api, token, output, watch)
    show(lambda node: node.get(path, scope=scope, consistency=consistency), draw_entry, asked)


@app.command("put", cls=VerbCommand)
def put(
    key: KeyArgument,
    value: ValueArgument,
    policy: Annotated[
        str | None,
        typer.Option(
            metavar="POLICY", help="The conflict resolution policy for concurrent writes.", show_default=False
        ),
    ] = None,
    ttl: Annotated[
        float | None, typer.Option(metavar="SECONDS", help="Remove the key after this time.", show_default=False)
    ] = None,
    ephemeral: Annotated[
        bool, typer.Option("--ephemeral", help="Remove the key when the node stops or fails.")
    ] = False,
    if_version: IfVersionOption = None,
    if_absent: Annotated[
        bool, typer.Option("--if-absent", help="Only if the key does not exist. Needs a quorum.")
    ] = False,
    scope: ScopeOption = "federation",
    consistency: ConsistencyOption = None,
    api: ApiOption = API_URL,
    token: TokenOption = "",
    output: OutputOption = None,
) -> None:
    """Write a key. Exit code 1: the condition of --if-version or --if-absent failed.

    Example: mpreg state put limits/eu '{"requests": 500}'
    """
    body = {"value": json_or_text(value), "policy": policy, "if_version": if_version, "if_absent": if_absent}
    body |= {"ttl": ttl, "ephemeral": ephemeral}

    def write(node: NodeHttp) -> Answer:
        return node.call("PUT", _path(key), body=body, scope=scope, consistency=consistency)

    show(write, draw_entry, Asked(api, token, output))


@app.command("delete", cls=VerbCommand)
def delete(
    key: KeyArgument,
    if_version: IfVersionOption = None,
    scope: ScopeOption = "federation",
    consistency: ConsistencyOption = None,
    api: ApiOption = API_URL,
    token: TokenOption = "",
    output: OutputOption = None,
) -> None:
    """Remove a key. Exit code 1: there is no such key.

    Example: mpreg state delete limits/eu
    """

    def remove(node: NodeHttp) -> Answer:
        return node.call("DELETE", _path(key), scope=scope, consistency=consistency, if_version=if_version)

    show(remove, facts, Asked(api, token, output))


@app.command("list", cls=WatchCommand)
def list_entries(
    prefix: Annotated[str, typer.Argument(metavar="PREFIX", help="Only keys that begin with this.")] = "",
    scope: Annotated[Scope | None, typer.Option(help="Only this scope.", show_default=False)] = None,
    consistency: ConsistencyOption = None,
    api: ApiOption = API_URL,
    token: TokenOption = "",
    output: OutputOption = None,
    watch: WatchOption = None,
) -> None:
    """List keys.

    Example: mpreg state list limits/
    """
    show(lambda node: _all(node, prefix, scope, consistency), draw_entries, Asked(api, token, output, watch))


@app.command("watch", cls=VerbCommand)
def watch_key(
    key: KeyArgument,
    prefix: Annotated[bool, typer.Option("--prefix", help="All keys that begin with KEY.")] = False,
    since: Annotated[
        int | None, typer.Option(metavar="REVISION", help="Only changes after this revision.", show_default=False)
    ] = None,
    scope: ScopeOption = "federation",
    api: ApiOption = API_URL,
    token: TokenOption = "",
    output: OutputOption = None,
) -> None:
    """Print a key now and after each change, until Ctrl-C.

    Example: mpreg state watch limits/eu
    """
    whole = "true" if prefix else None
    follow(f"{_path(key)}/watch", line, Asked(api, token, output), scope=scope, since=since, prefix=whole)


def draw_entry(entry: Answer) -> Table:
    """One entry's facts."""
    names = ("key", "value", "version", "revision", "scope", "pool", "policy", "conflicts")
    ends = {name: entry[name] for name in ("index", "holder", "note") if entry.get(name)}
    if entry.get("expires"):
        ends["expires"] = f"in {duration(entry['expires'] - time())}"
    return facts({name: entry[name] for name in names} | ends)


def draw_entries(answer: Answer) -> Rows:
    """A row per entry."""
    return Rows(
        ("KEY", "VALUE", "SCOPE", "POOL", "POLICY", "REVISION"),
        (
            (entry["key"], shown(entry["value"]), entry["scope"], entry["pool"], entry["policy"], entry["revision"])
            for entry in answer["entries"]
        ),
        right=("REVISION",),
        fold=("VALUE",),
        drop=("POLICY", "SCOPE"),
    )


def line(entry: Answer) -> str:
    """One change of a key."""
    value = "deleted, or not written yet" if entry.get("deleted") else shown(entry["value"])
    return clean(f"{entry['revision']}  {entry['key']}  {value}")


def _all(node: NodeHttp, prefix: str, scope: str | None, consistency: str | None) -> Answer:
    """The whole list, page by page."""
    answer = node.get("/api/state", prefix=prefix, scope=scope, consistency=consistency)
    page = answer
    while page["next"] is not None:
        page = node.get("/api/state", prefix=prefix, scope=scope, consistency=consistency, after=page["next"])
        answer["entries"] += page["entries"]
    return {name: value for name, value in answer.items() if name != "next"}


def _path(key: str) -> str:
    if not key:
        raise typer.BadParameter("expected a key, got an empty one", param_hint="KEY")
    return f"/api/state/{segment(key)}"
