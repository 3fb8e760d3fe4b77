"""`mpreg members`: the members of the node's pools, or of all pools of the federation."""

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Annotated

import typer

from mpreg_cli.common.federation import is_old, moved_from, unknown_since
from mpreg_cli.common.http import Answer
from mpreg_cli.common.options import API_URL, ApiOption, MemberStatus, TokenOption
from mpreg_cli.common.output import Asked
from mpreg_cli.common.poll import show
from mpreg_cli.common.render import Rows, age, millis, stack, standing
from mpreg_cli.common.watch_option import WatchOption, watchable
from mpreg_cli.program.exits import fail
from mpreg_cli.program.options import OutputOption

if TYPE_CHECKING:
    from rich.console import RenderableType

NOBODY = "no such member in the pools of this node; `mpreg topology` shows all pools of the federation"


@watchable
def command(
    pool: Annotated[
        str | None, typer.Option("--pool", metavar="POOL", help="Only this pool.", show_default=False)
    ] = None,
    status: Annotated[
        MemberStatus | None, typer.Option(help="Only members with this status.", show_default=False)
    ] = None,
    federation: Annotated[
        bool, typer.Option("--federation", help="All pools of all tiers, with the age of each pool's data.")
    ] = False,
    api: ApiOption = API_URL,
    token: TokenOption = "",
    output: OutputOption = None,
    watch: WatchOption = None,
) -> None:
    """List the members of the node's pools, and the round trip to each.

    Example: mpreg members --status failed --watch 5
    """
    asked = Asked(api, token, output, watch)
    if federation:
        show(lambda node: everybody(node.get("/api/federation")["pools"], pool, status), draw_federation, asked)
        return
    show(lambda node: {"members": having(status, node.get("/api/members", pool=pool)["members"])}, draw, asked)


def having(status: str | None, members: Iterable[Answer]) -> list[Answer]:
    """The members with a status. One that drains is also alive."""
    return [member for member in members if status in (None, member["status"], standing(member))]


def draw(answer: Answer) -> RenderableType:
    """A row per member and pool; `for` is how long it has had its status."""
    if not answer["members"]:
        return NOBODY
    return Rows(
        ("ID", "POOL", "STATUS", "FOR", "TIER", "REGION", "ADDRESS", "RTT"),
        (
            (
                member["id"],
                member["pool"],
                standing(member),
                age(member["since"]),
                member["hub_tier"],
                member["region"],
                member["address"],
                millis(member["rtt_ms"]),
            )
            for member in answer["members"]
        ),
        right=("RTT",),
        drop=("REGION", "TIER", "FOR", "RTT"),
    )


def everybody(seen: Sequence[Answer], pool: str | None, status: str | None) -> Answer:
    """The members of all pools, who saw them, and when. If that was long ago, nobody knows their status."""
    if pool not in (None, *(each["id"] for each in seen)):
        fail(
            f"not_found: this node knows no pool {pool!r}; `mpreg members --federation` lists the members of all pools"
        )
    pools = [each for each in seen if pool in (None, each["id"])]
    moved = moved_from(seen)
    members = [
        {**member, "pool": each["id"], "seen_by": each["seen_by"], "at": each["at"]}
        | (unknown_since(each) if is_old(each) else {})
        for each in pools
        for member in each["members"]
        if (each["id"], member["id"]) not in moved
    ]
    return {"members": having(status, members), "unlisted": sum(each["unlisted"] for each in pools)}


def draw_federation(answer: Answer) -> RenderableType:
    """A row per member and pool. `seen` is the age of the report."""
    if not answer["members"]:
        return "no such member in the federation, as far as this node knows"
    rows = Rows(
        ("ID", "POOL", "STATUS", "FOR", "TIER", "REGION", "HUB", "SEEN"),
        (
            (
                member["id"],
                member["pool"],
                standing(member),
                age(member["since"]),
                member["tier"],
                member["region"],
                member["parent"],
                f"{age(member['at'])} ago",
            )
            for member in answer["members"]
        ),
        drop=("REGION", "HUB", "TIER", "FOR"),
    )
    return stack(rows, f"and {answer['unlisted']} more") if answer["unlisted"] else rows
