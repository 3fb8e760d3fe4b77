"""Health checks: pure functions from a node's observed state to its health report.

A `degraded` node still serves what its consistency allows, because partitions are normal. An `unhealthy` node should
get no traffic, and `/health` answers 503. Draining overrides both.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from types import MappingProxyType
from typing import NamedTuple

from mpreg_core.api.identity import WARNING_S_MAX, warning_s
from mpreg_core.api.messages import Json
from mpreg_core.api.node import AddedCheck, Check, Health, HealthReport, PoolStatus, Status
from mpreg_core.errors import in_words, place_of
from mpreg_core.ids import Family, PoolId, PoolTier
from mpreg_core.limits import OUTBOX_BYTES_MAX
from mpreg_node.kernel.feature import Usage

SILENCE_S = 120.0
"""Silence after which a pool with other live members is reported. It is long, because idle pools rarely gossip."""

OUTBOX_FULL_SHARE = 0.8
STORE_WARNING_SHARE = 0.8

MISMATCHES_NAMED = 5
"""Members with another protocol that are named. The rest are only counted."""

ONE_STRATEGY = "select one strategy for the whole pool"
STOPPED = "stopped after errors; restart the node, or give the pool another strategy"

LOCKED_OUT_S = 10.0
"""If others have the same keys, some datagram can be opened in this time."""

MIB = 1 << 20
DISK_FREE_BYTES_MIN = 1024 * MIB
DISK_FREE_SHARE_MIN = 0.05
"""A disk is nearly full if it has less than both of these left."""

DAY_S = 86_400.0

_GRAVITY: tuple[Health, ...] = ("healthy", "degraded", "unhealthy")


class Quorum(NamedTuple):
    """A pool's consensus: yes votes `needed`, and voters `reachable` now."""

    needed: int
    reachable: int

    def describe(self) -> str:
        """Give both numbers."""
        return f"{self.reachable} of the voters can be reached, the quorum is {self.needed}"


class Certificate(NamedTuple):
    """This node's own: valid for `age_s` already and `left_s` more. `refused`: why newer files are not used.

    If it ends with a CA, then a renewal does not help, and `authority` is the file of that CA.
    """

    age_s: float
    left_s: float
    refused: str = ""
    authority: str = ""

    @property
    def is_overdue(self) -> bool:
        """True if it should have been renewed by now."""
        return self.left_s <= warning_s(self.age_s + self.left_s)


@dataclass(frozen=True, slots=True, kw_only=True)
class Observed:
    """Inputs of the health checks. Unknown ones may be omitted."""

    status: Status
    gossip_age_s: Mapping[PoolId, float] = field(default_factory=dict)
    """Seconds since a pool's last gossip arrived."""
    heard_age_s: Mapping[PoolId, float] = field(default_factory=dict)
    """Seconds since any frame of a pool arrived."""
    quorums: Mapping[PoolId, Quorum] = field(default_factory=dict)
    being_updated: Collection[PoolId] = ()
    """Pools whose quorum this node cannot judge, because it is catching up or a voter is leaving."""
    undecided: Mapping[PoolId, str] = field(default_factory=dict)
    """Why a pool commits nothing, according to its engine."""
    storage_error: str = ""
    """The journal's last error. Empty once it writes again."""
    disk_space: tuple[int, int] | None = None
    """Free and total bytes of the disk."""
    usage: Sequence[Usage] = ()
    outbox_bytes: float = 0.0
    """Bytes queued for the peer with the longest queue."""
    incompatible: Mapping[Family, Sequence[str]] = field(default_factory=dict)
    """Members with another protocol of a family, each described with both protocols."""
    is_stranded: bool = False
    """True if the node is unreachable: it leads no pool and has had no hub for a while."""
    stopped: Mapping[Family, Sequence[str]] = field(default_factory=dict)
    """Strategies that were stopped after repeated errors, with their pools."""
    certificate: Certificate | None = None
    """None without TLS."""
    locked_out_s: float = 0.0
    """For how long no arriving datagram could be decrypted."""
    cut_off: Mapping[PoolTier, str] = field(default_factory=dict)
    """Why a pool's transport reaches no peer, by tier."""
    alone: str = ""
    """Set if a global hub has met none of its seeds."""
    address_doubt: str = ""
    """Why other machines may be unable to use the node's address."""
    clock_ahead_s: float = 0.0
    """Error of the system clock."""
    clock_reference: str = ""
    """The node whose time is used. Without `has_majority_time`, that node may be the wrong one."""
    has_majority_time: bool = True
    unspread: Mapping[PoolId, str] = field(default_factory=dict)
    """Failures of the gossip probe."""
    unreachable: Sequence[str] = ()
    """Failures of the path probes."""
    disk_delay: str = ""
    """Failure of the disk probe."""
    losses: Sequence[str] = ()
    """Journals that have lost acknowledged records."""


type Finding = tuple[Health, str]
"""Severity and reason of one problem."""

type CheckResult = tuple[dict[str, Json], list[Finding]]
"""A check's details, and the problems that it found."""


def assess(observed: Observed, added: Mapping[str, AddedCheck] = MappingProxyType({})) -> HealthReport:
    """The report of `GET /health`: all checks, and the worst of them unless the node drains."""
    checks = {name: _check(observed, name) for name in _CHECKS}
    checks |= {name: _added(check, checks) for name, check in added.items()}
    state = observed.status.node.state
    worst = max((check.status for check in checks.values()), key=_GRAVITY.index)
    return HealthReport("draining" if state in ("draining", "stopped") else worst, checks)


def _added(check: AddedCheck, checks: Mapping[str, Check]) -> Check:
    try:
        return check(checks)
    except Exception as error:  # a failing check of the program must not prevent the report
        return Check("unhealthy", {"reasons": [f"the check failed: {in_words(error)} ({place_of(error)})"]})


def _check(observed: Observed, name: str) -> Check:
    """Run one check; its status is that of its worst problem. A stopped or mismatched strategy counts too."""
    details, found = _CHECKS[name](observed)
    broken, mixed = strategy_reasons(name, observed.stopped, observed.incompatible)
    found = [*(("unhealthy", why) for why in broken), *found, *(("degraded", why) for why in mixed)]
    if found:
        details["reasons"] = [reason for _, reason in found]
    return Check(max((status for status, _ in found), key=_GRAVITY.index, default="healthy"), details)


def strategy_reasons(
    check: str, stopped: Mapping[Family, Sequence[str]], incompatible: Mapping[Family, Sequence[str]]
) -> tuple[list[str], list[str]]:
    """Return the reasons that a check gives for stopped strategies, and those for mismatched ones."""
    if check not in _STRATEGIES:
        return [], []
    family, effect = _STRATEGIES[check]
    members = incompatible.get(family, ())
    mixed = [f"{words}: {effect}; {ONE_STRATEGY}" for words in members[:MISMATCHES_NAMED]]
    if len(members) > MISMATCHES_NAMED:
        mixed.append(f"and {len(members) - MISMATCHES_NAMED} more")
    return [f"{text} {STOPPED}" for text in stopped.get(family, ())], mixed


def _peers(pool: PoolStatus) -> int:
    """Live members of the pool beside this node."""
    return max(pool.alive - 1, 0)


def _silence(observed: Observed, ages: Mapping[PoolId, float], what: str) -> list[Finding]:
    return [
        ("degraded", f"{pool.id}: no {what} for {ages[pool.id]:.0f} s from {_peers(pool)} live peers")
        for pool in observed.status.pools
        if _peers(pool) and ages.get(pool.id, 0.0) > SILENCE_S
    ]


def _gossip(observed: Observed) -> CheckResult:
    details: dict[str, Json] = {pool.id: {"alive": pool.alive} for pool in observed.status.pools}
    found = _silence(observed, observed.gossip_age_s, "gossip")
    return details, found + [("degraded", f"{pool}: {why}") for pool, why in observed.unspread.items()]


def _membership(observed: Observed) -> CheckResult:
    """Degraded where fewer than half of those that did not leave are alive: the wrong side of a partition."""
    pools = observed.status.pools
    details: dict[str, Json] = {
        pool.id: {"alive": pool.alive, "suspect": pool.suspect, "failed": pool.failed} for pool in pools
    }
    return details, [
        ("degraded", f"{pool.id}: only {pool.alive} of {total} members are alive")
        for pool in pools
        if 2 * pool.alive < (total := pool.alive + pool.suspect + pool.failed)
    ]


def _consensus(observed: Observed) -> CheckResult:
    quorums = sorted(observed.quorums.items())
    why = {pool: f"{pool}: {text}" for pool, text in observed.undecided.items()}
    short = ((pool, it) for pool, it in quorums if it.reachable < it.needed and pool not in observed.being_updated)
    why |= {pool: lacking(pool, each.reachable, each.needed) for pool, each in short}
    return {pool: each._asdict() for pool, each in quorums}, [("degraded", why[pool]) for pool in sorted(why)]


def lacking(pool: PoolId, reachable: int, needed: int) -> str:
    """The reason if a pool has too few voters."""
    return f"{pool}: {Quorum(needed, reachable).describe()}"


def _transport(observed: Observed) -> CheckResult:
    found = _silence(observed, observed.heard_age_s, "frame")
    if observed.outbox_bytes > OUTBOX_FULL_SHARE * OUTBOX_BYTES_MAX:
        reason = f"{observed.outbox_bytes:.0f} bytes are queued for one peer; the limit is {OUTBOX_BYTES_MAX}"
        found.append(("degraded", reason))
    if observed.locked_out_s > LOCKED_OUT_S:
        reason = "no datagram of other nodes can be decrypted: compare security.gossip_keys with `mpreg keys list`"
        found.append(("degraded", reason))
    found += [
        ("degraded", f"no member of the {tier} pool is reachable: {why}") for tier, why in observed.cut_off.items()
    ]
    if observed.address_doubt:
        found.append(("degraded", observed.address_doubt))
    return {"outbox_bytes": observed.outbox_bytes}, found


def _reachability(observed: Observed) -> CheckResult:
    return {}, [("degraded", why) for why in observed.unreachable]


def _storage(observed: Observed) -> CheckResult:
    found: list[Finding] = [("degraded", why) for usage in observed.usage if (why := _shortage(usage))]
    if observed.storage_error:
        return {}, [("unhealthy", f"the journal cannot be written: {observed.storage_error}"), *found]
    if observed.disk_delay:
        found.append(("degraded", observed.disk_delay))
    left, size = observed.disk_space or (DISK_FREE_BYTES_MIN, 0)
    if left < min(DISK_FREE_BYTES_MIN, DISK_FREE_SHARE_MIN * size):
        found.append(("degraded", f"the disk of node.data_dir is nearly full: {left / MIB:.0f} MiB are left"))
    return {}, found


def _journals(observed: Observed) -> CheckResult:
    return {}, [("degraded", loss) for loss in observed.losses]


def _shortage(usage: Usage) -> str:
    if usage.used < STORE_WARNING_SHARE * usage.limit:
        return ""
    state = "full" if usage.used + usage.largest > usage.limit else f"{100 * usage.used // usage.limit} % full"
    return f"{usage.store} is {state}: {usage.used} of {usage.limit} {usage.unit}; {usage.advice}"


def _clock(observed: Observed) -> CheckResult:
    ahead_s, node = observed.clock_ahead_s, observed.clock_reference
    if not ahead_s:
        return {}, []
    if node:
        reason = f"is {abs(ahead_s):.0f} s {'ahead of' if ahead_s > 0 else 'behind'} that of {node}, whose time is used"
        if not observed.has_majority_time:
            reason += "; no majority shows which is right, so check both"
    else:
        reason = f"was set {'forward' if ahead_s > 0 else 'back'} by {abs(ahead_s):.0f} s; the previous time is used"
    return {"ahead_s": round(ahead_s, 1)}, [("degraded", f"the system clock {reason}")]


def _certificates(observed: Observed) -> CheckResult:
    own = observed.certificate
    if own is None:
        return {}, []
    found = [finding] if (own.is_overdue or own.age_s < 0) and (finding := judge(own)) else []
    if own.refused:
        found.append(("degraded", f"the files have changed and were not loaded: {own.refused}"))
    return {"days_left": round(own.left_s / DAY_S, 1) + 0.0}, found  # never -0.0


def judge(own: Certificate) -> Finding | None:
    """Check the validity period of the node's certificate."""
    days = own.left_s / DAY_S
    span = f"{abs(days):.1f} days" if abs(days) >= 1 else f"{24 * abs(days):.1f} hours"
    if abs(own.left_s) < 600:
        span = f"{abs(own.left_s):.0f} s"
    remedy = f"it ends with its CA in {own.authority}, so replace the authority" if own.authority else "renew it"
    if days <= 0:
        return "unhealthy", f"this node's certificate expired {span} ago, and other nodes refuse it: {remedy}"
    if own.age_s < 0:
        return "unhealthy", "this node's certificate is not valid yet: compare the clock of this machine with others"
    if own.left_s < WARNING_S_MAX:
        return "degraded", f"this node's certificate expires in {span}: {remedy}"
    return None


def _hub(observed: Observed) -> CheckResult:
    status = observed.status
    node, parent = status.node, status.parent_hub
    found: list[Finding] = []
    if node.state in ("starting", "joining"):
        found = [("unhealthy", f"the node is {node.state}")]
    elif parent is None and node.hub_tier != "global":
        others = max((_peers(pool) for pool in status.pools if pool.tier != node.hub_tier), default=0)
        who = {0: "no other member", 1: "one other member"}.get(others, f"{others} other members")
        left = f"{who} of the pool above {'are' if others > 1 else 'is'} alive"
        found = [("unhealthy" if observed.is_stranded else "degraded", f"no hub; as far as this node knows, {left}")]
    if found:
        found += [(found[0][0], why) for why in status.hub_trouble]
    elif observed.alone:
        found = [("degraded", observed.alone)]
    return {"parent": parent, "children": len(status.children), "state": node.state}, found


_STRATEGIES: dict[str, tuple[Family, str]] = {
    "gossip_protocol": ("gossip", "the two do not exchange gossip"),
    "membership_protocol": ("failure_detector", "this node cannot detect its failure"),
    "consensus_manager": ("consensus", "the two do not count each other's votes"),
    "hub": ("routing", "requests may take a longer route"),
}
"""Check -> the family that it is about, and what follows if a member speaks another protocol of that family."""

_CHECKS: dict[str, Callable[[Observed], CheckResult]] = {
    "gossip_protocol": _gossip,
    "membership_protocol": _membership,
    "consensus_manager": _consensus,
    "transport": _transport,
    "storage": _storage,
    "journals": _journals,
    "certificates": _certificates,
    "hub": _hub,
    "clock": _clock,
    "reachability": _reachability,
}
