"""`mpreg recover`: a pool that lost most of its voters for good decides again."""

import time

from mpreg_cli.common.confirmation import sure
from mpreg_cli.common.http import Answer, Refused, reaching
from mpreg_cli.common.options import API_URL, ApiOption, TokenOption, YesOption
from mpreg_cli.common.output import print_drawn
from mpreg_cli.common.render import Rows
from mpreg_cli.operate.backup import PoolOption, highest
from mpreg_cli.program.exits import DONE, fail, say
from mpreg_cli.program.text import clean

DECIDE_S = 60.0
LOOK_S = 0.5


def command(
    pool: PoolOption = "",
    yes: YesOption = False,
    api: ApiOption = API_URL,
    token: TokenOption = "",
) -> None:
    """Restore a pool's quorum after most voters lost their disks. Shows what may be lost, and asks to confirm.

    The pool continues from the state of the node at --api.

    Example: mpreg recover --api http://127.0.0.1:8180
    """
    with reaching(api, token) as node:
        pool = pool or highest(node)
        found = node.get("/api/quorum", pool=pool)
        if found["decides"]:
            say(f"mpreg: {pool} has a quorum, so there is nothing to recover")
            raise SystemExit(DONE)
        if not found["can_tell"]:
            do = "run `mpreg recover` at a hub that has caught up"
            raise Refused(f"this node catches up, and cannot tell whether {pool} has a quorum; {do}")
        say(_losses(found))
        sure(f"Continue without the voters that {pool} has lost?", yes=yes)
        found = node.call("POST", "/admin/recover", pool=pool)
        ends = time.monotonic() + DECIDE_S
        while not found["decides"]:
            if time.monotonic() >= ends:
                fail(f"after {DECIDE_S:.0f} s, {pool} still has no quorum; run the same command again")
            time.sleep(LOOK_S)
            found = node.get("/api/quorum", pool=pool)
        say(f"mpreg: {pool} has a quorum again")
        print_drawn(Rows(("VOTER", "STATUS"), found["voters"].items()))


def _losses(found: Answer) -> str:
    """Describe what a recovery may lose."""
    voters = ", ".join(f"{name} ({word})" for name, word in found["voters"].items())
    newest = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(found["newest_ms"] / 1000))
    known = f"the latest commit or restore that this node knows is from {newest}"
    if not found["newest_ms"]:
        known = "this node knows no commit"
    state = f"mpreg: {found['pool']} has no quorum. Its voters: {voters or 'unknown'}."
    lacks = ["may lack keys of the last restore"] if found["lacks_restored_keys"] else []
    if lag := found["catch_up"]:
        lacks.insert(0, f"has {lag['done']:,} of {lag['total']:,} {lag['unit']}")
    if lacks:
        state += (
            f" This node has not caught up: it {', and '.join(lacks)}. What it lacks would be lost. "
            "Start a voter again, or recover at another hub."
        )
    elif not found["has_vote"]:
        state += (
            " This node has no vote, so it may not have caught up. If a voter has its disk, start it and recover there."
        )
    return clean(state) + (
        "\nA running voter may still have lost its disk: then it may not vote.\nA commit is lost if only lost voters "
        f"had it: {known}.\nA held lock may get a second holder.\nIf a voter still runs where this node cannot reach "
        "it, stop that voter first, or you risk a split brain.\nAfterwards, prefer empty disks for the other hubs. "
        "An old one can bring back lost commits, or a missed restore that erases all later writes."
    )
