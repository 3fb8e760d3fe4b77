"""The nodes of the whole federation, from what all pools say of their members."""

import time
from collections.abc import Sequence

from mpreg_cli.common.http import Answer

TIERS = ("global", "regional", "local", "cluster")
_STATUSES = ("alive", "suspect", "failed", "left")

OLD_S = 10.0
"""A pool's report is stale after this time: its hub does not respond."""


def members_of(pools: Sequence[Answer]) -> dict[str, Answer]:
    """Merge the members of all pools. A hub or a moved node is in two pools, and its best status wins.

    The members of a stale report have the status `unknown`. One that left another pool after that report is dropped.
    One that left before it had only moved, and stays listed.
    """
    found: dict[str, Answer] = {}
    for pool in sorted(pools, key=is_old):
        for member in pool["members"]:
            held = found.get(member["id"])
            if is_old(pool):
                is_free = held is None or (held["status"] == "left" and held["since"] < pool["at"])
                if is_free and member["status"] != "left":
                    found[member["id"]] = member | unknown_since(pool)
            elif held is None or _rank(member) < _rank(held):
                found[member["id"]] = member
    return {name: member for name, member in found.items() if member["status"] != "left"}


def moved_from(pools: Sequence[Answer]) -> set[tuple[str, str]]:
    """Return (pool, member) for each member of a stale report that another pool of that tier reported later."""
    last_at = {
        (pool["tier"], member["id"]): pool["at"]
        for pool in sorted(pools, key=lambda pool: pool["at"])
        for member in pool["members"]
        if member["status"] in ("alive", "suspect")
    }
    return {
        (pool["id"], member["id"])
        for pool in filter(is_old, pools)
        for member in pool["members"]
        if last_at.get((pool["tier"], member["id"]), 0.0) > pool["at"]
    }


def _rank(member: Answer) -> tuple[int, float]:
    """The best status is the lowest. Of the pools that a node left, the last one counts."""
    return _STATUSES.index(member["status"]), -member["since"] if member["status"] == "left" else 0.0


def unknown_since(pool: Answer) -> Answer:
    """Return the status fields for the members of a stale report."""
    return {"status": "unknown", "since": pool["at"]}


def is_old(pool: Answer) -> bool:
    """True if the pool's report is stale."""
    return time.time() - float(pool["at"]) > OLD_S
