"""Checks that a node is healthy, and that its pools would keep a quorum after the loss of one more node."""

import time
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from mpreg_cli.common.http import NodeHttp

OVERDUE = frozenset(("backup", "certificates", "credentials"))
"""These checks are degraded before anything fails, and an update may be one step of their remedy."""


class Pool(NamedTuple):
    """The consensus of a pool as one member sees it: voters, quorum, reachable voters, and whether it votes."""

    voters: int
    needed: int
    reachable: int
    votes: bool = False


class NodeHealth(NamedTuple):
    """A snapshot of a node. `failing` has the reasons of each check that is not healthy.

    Its process began between `started_min` and `started_max`, by this machine's clock: a response takes time.
    """

    id: str
    version: str
    started_min: float
    started_max: float
    status: str
    failing: Mapping[str, Sequence[str]]
    pools: Mapping[str, Pool]
    is_catching_up: bool = False

    def illness(self, before: NodeHealth | None) -> str:
        """Return why the node is not well after a restart, or an empty text. What was overdue before does not count."""
        excused = OVERDUE & before.failing.keys() if before and self.status == "degraded" else set()
        failing = {name: reasons for name, reasons in self.failing.items() if name not in excused}
        if self.status == "healthy" or (excused and not failing):
            return ""
        why = "; ".join(reason for reasons in failing.values() for reason in reasons) or ", ".join(failing)
        return f"it is {self.status}" + (why and f": {why}")


def look(node: NodeHttp) -> NodeHealth:
    """Read a node's health and its pools. Raises `Refused` and `Unreachable`."""
    asked_at = time.time()
    answer = node.get("/api/status")
    status, is_catching_up = answer["node"], any(pool.get("catch_up") for pool in answer["pools"])
    started_min, started_max = asked_at - status["uptime_seconds"], time.time() - status["uptime_seconds"]
    health = node.get("/health", also=(503,))
    checks = {name: check["details"] for name, check in health["checks"].items() if check["status"] != "healthy"}
    failing = {name: details.get("reasons", ()) for name, details in checks.items()}
    quorums = health["checks"]["consensus_manager"]["details"]
    engines = {engine["pool"]: engine["voters"] for engine in node.get("/api/consensus/status")["pools"]}
    pools = {
        pool: Pool(len(voters := engines.get(pool, ())), quorum["needed"], quorum["reachable"], status["id"] in voters)
        for pool, quorum in quorums.items()
        if isinstance(quorum, dict)
    }
    return NodeHealth(
        status["id"], status["version"], started_min, started_max, health["status"], failing, pools, is_catching_up
    )


def weak(now: Mapping[str, Pool], before: Mapping[str, Pool]) -> str:
    """Return why a node must not stop now, because a pool would lose its quorum; or an empty text.

    `before` is the pools' state when all were healthy: a restarted node may not vote yet. A pool of one or two voters
    cannot lose any, so there all must be reachable.
    """
    for name, pool in sorted(now.items()):
        usual = before.get(name, pool).voters
        if not pool.voters or (pool.voters < usual and not pool.votes):  # else `usual` may include a standby
            return f"in {name}, {pool.voters} of {usual} members vote"
        can_lose_one = pool.voters > pool.needed
        if pool.reachable - can_lose_one < pool.needed:
            return f"{name} needs a quorum of {pool.needed} voters, and {pool.reachable} of {pool.voters} are reachable"
    return ""
