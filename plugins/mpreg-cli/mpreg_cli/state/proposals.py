"""`mpreg proposals`: what was proposed in the node's pools, and how it stands."""

from typing import TYPE_CHECKING

from mpreg_cli.common.http import Answer
from mpreg_cli.common.options import API_URL, ApiOption, TokenOption
from mpreg_cli.common.output import Asked
from mpreg_cli.common.poll import show
from mpreg_cli.common.render import Rows, age, facts
from mpreg_cli.common.watch_option import WatchOption, watchable
from mpreg_cli.program.options import OutputOption

if TYPE_CHECKING:
    from rich.table import Table


@watchable
def command(
    api: ApiOption = API_URL, token: TokenOption = "", output: OutputOption = None, watch: WatchOption = None
) -> None:
    """List the pending proposals of the node's pools, and those that finished recently.

    Example: mpreg proposals --output json
    """
    show(lambda node: node.get("/api/consensus/proposals"), draw, Asked(api, token, output, watch))


def draw(answer: Answer) -> Rows:
    """A row per proposal."""
    return Rows(
        ("ID", "KEY", "VALUE", "STATUS", "POOL", "VOTES", "PROPOSER", "AGE"),
        (
            (
                proposal["id"],
                proposal["key"],
                proposal["value"],
                proposal["status"],
                proposal["pool"],
                votes(proposal),
                proposal["proposer"],
                age(proposal["created"]),
            )
            for proposal in answer["proposals"]
        ),
        fold=("VALUE", "VOTES"),
        drop=("AGE", "PROPOSER"),
    )


def votes(proposal: Answer) -> str:
    """`2 yes, 0 no; 3 of 5 decide`: votes cast, votes needed, voters. An engine with a log has none to show."""
    cast = list(proposal["votes"].values())
    if not cast and proposal["status"] == "committed":
        return f"on at least {proposal['needed']} of {proposal['voters']}" if "needed" in proposal else "-"
    needed = f"; quorum {proposal['needed']} of {proposal['voters']}" if "needed" in proposal else ""
    return f"{sum(cast)} yes, {len(cast) - sum(cast)} no{needed}"


def draw_one(proposal: Answer) -> Table:
    """One proposal's facts, for the verbs that make and vote on them."""
    decided = proposal["decided"]
    return facts(
        {
            "proposal": proposal["id"],
            "key": proposal["key"],
            "value": proposal["value"],
            "status": proposal["status"],
            "pool": proposal["pool"],
            "votes": votes(proposal),
            "voters": [f"{voter} {'yes' if yes else 'no'}" for voter, yes in sorted(proposal["votes"].items())],
            "proposer": proposal["proposer"],
            "took": None if decided is None else f"{max(decided - proposal['created'], 0.0):.3f} s",
        }
    )
