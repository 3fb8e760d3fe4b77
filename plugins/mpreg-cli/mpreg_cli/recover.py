"""`mpreg recover`: a pool that lost most of its voters for good decides again."""

import time

from mpreg_cli.backup import PoolOption, highest
from mpreg_cli.confirmation import sure
from mpreg_cli.http import Answer, reaching
from mpreg_cli.options import API_URL, ApiOption, TokenOption, YesOption
from mpreg_cli.output import print_drawn
from mpreg_cli.program.exits import DONE, fail, say
from mpreg_cli.program.text import clean
from mpreg_cli.render import Rows

DECIDE_S = 60.0
LOOK_S = 0.5


def command(
    pool: PoolOption = "",
    yes: YesOption = False,
    api: ApiOption = API_URL,
    token: TokenOption = "",
) -> None:
    """Have a pool decide again after most of its voters lost their disks. It says what may be lost, and asks first.

    The asked node goes on with what it knows, and the other members follow it.

    Example: mpreg recover --api http://127.0.0.1:8180
    """
    with reaching(api, token) as node:
        pool = pool or highest(node)
        found = node.get("/api/quorum", pool=pool)
        if found["decides"]:
            say(f"mpreg: {pool} decides, so there is nothing to recover")
            raise SystemExit(DONE)
        say(_losses(found))
        sure(f"Go on without the voters that {pool} has lost?", yes=yes)
        found = node.call("POST", "/admin/recover", pool=pool)
        ends = time.monotonic() + DECIDE_S
        while not found["decides"]:
            if time.monotonic() >= ends:
                fail(f"after {DECIDE_S:.0f} s, {pool} still decides nothing; run the same command again")
            time.sleep(LOOK_S)
            found = node.get("/api/quorum", pool=pool)
        say(f"mpreg: {pool} decides again")
        print_drawn(Rows(("VOTER", "STATUS"), found["voters"].items()))


def _losses(found: Answer) -> str:
    """Describe what a recovery may lose."""
    voters = ", ".join(f"{name} ({word})" for name, word in found["voters"].items())
    newest = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(found["newest_ms"] / 1000))
    known = f"the newest decision or restore that this node knows is of {newest}"
    if not found["newest_ms"]:
        known = "this node knows no decision"
    return clean(f"mpreg: {found['pool']} decides nothing. Its voters: {voters or 'unknown'}.") + (
        "\nIf a voter lives, it may have lost its disk all the same: then it may not vote."
        f"\nA decision is lost if only lost voters knew it: {known}."
        "\nA lock that a program holds may get a second holder."
        "\nIf a voter still runs where this node cannot reach it, stop that voter first: it may decide something else."
    )
