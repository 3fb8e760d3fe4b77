"""Turns the health checks that fail at a node into findings."""

from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from msgspec import Struct

from mpreg_core import Family, HealthReport, NodeId, PoolId
from mpreg_core.limits import NAME_CHARACTERS_MAX
from mpreg_node.features.operations.finding import AWAITED, Finding, Subject, subjects
from mpreg_node.features.operations.kinds import CHECK, finding_of
from mpreg_node.features.probes.health import MISMATCHES_NAMED, Quorum, lacking, strategy_reasons
from mpreg_node.features.probes.strategies import Mismatch, incompatible


class Undecided(NamedTuple):
    """A pool that decides nothing although enough voters respond. It is critical if most members report it.

    If only few do, the pool decides, but those members cannot reach its engine.
    """

    why: str
    is_critical: bool
    awaits_hubs: bool = False


class Evidence(Struct, frozen=True):
    """The values behind the reasons of a health report. `peers` has the other nodes that each check is about.

    A check that is added to a node names its own, in the detail `nodes`.
    """

    undecided: Mapping[PoolId, Undecided] = {}
    stopped: Mapping[Family, Sequence[str]] = {}
    mismatches: Sequence[Mismatch] = ()
    peers: Mapping[str, Sequence[NodeId | None]] = {}


def findings_of(report: HealthReport, node: NodeId, wall_ms: int, evidence: Evidence) -> Iterator[Finding]:
    """Yield a finding for each check that is not healthy, without the reasons that have findings of their own."""
    if report.status == "draining":
        yield finding_of("draining", node, wall_ms)
    for name, check in report.checks.items():
        if check.status == "healthy" or name == "reachability":  # that one has findings of its own
            continue
        reasons, named = check.details.get("reasons"), check.details.get("nodes")
        of_pools = dict(_of_pools(check.details, node, wall_ms, evidence)) if name == "consensus_manager" else {}
        yield from of_pools.values()
        broken, mixed = strategy_reasons(name, evidence.stopped, incompatible(evidence.mismatches))
        reasons = reasons if isinstance(reasons, list) else [f"it is {check.status}"]
        if rest := [str(reason) for reason in reasons if reason not in (*of_pools, *broken, *mixed)]:
            kind = "wrong_clock" if name == "clock" else name[:NAME_CHARACTERS_MAX]
            peers = subjects("node", map(str, named) if isinstance(named, list) else evidence.peers.get(name, ()))
            what = CHECK.format(where=node, why="; ".join(rest))
            yield finding_of(
                kind, Subject("node", node), wall_ms, peers, is_critical=check.status == "unhealthy", what=what
            )
    yield from _of_strategies(node, wall_ms, evidence)


def _of_pools(
    details: Mapping[str, object], node: NodeId, wall_ms: int, evidence: Evidence
) -> Iterator[tuple[str, Finding]]:
    """Yield the reason and the finding of each pool that cannot commit. Other members say the same of these pools."""
    quorums = {pool: Quorum(it["needed"], it["reachable"]) for pool, it in details.items() if isinstance(it, dict)}
    few = {pool: it for pool, it in quorums.items() if it.reachable < it.needed}
    for pool, quorum in few.items():
        found = finding_of("no_quorum", pool, wall_ms, is_critical=True, why=quorum.describe())
        yield lacking(pool, quorum.reachable, quorum.needed), found
    also = subjects("node", (node, *evidence.peers.get("consensus_manager", ())))
    for pool, (why, is_critical, awaits_hubs) in evidence.undecided.items():
        if pool not in few:
            how = (AWAITED,) if awaits_hubs else ()
            found = finding_of("undecided", pool, wall_ms, also, is_critical=is_critical, lacking=how, at=node, why=why)
            yield f"{pool}: {why}", found


def _of_strategies(node: NodeId, wall_ms: int, evidence: Evidence) -> Iterator[Finding]:
    if names := ", ".join(name for names in evidence.stopped.values() for name in names):
        yield finding_of("broken_strategy", node, wall_ms, is_critical=True, names=names)
    for pool in dict.fromkeys(it.pool for it in evidence.mismatches):
        named = [it for it in evidence.mismatches if it.pool == pool][:MISMATCHES_NAMED]
        why = "; ".join(it.describe(node) for it in named)
        yield finding_of("mixed_strategies", pool, wall_ms, subjects("node", (it.node for it in named)), why=why)
