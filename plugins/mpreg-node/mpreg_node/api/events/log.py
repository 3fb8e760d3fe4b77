"""The node's log: one line for each event that an operator needs."""

from collections.abc import Callable
from logging import DEBUG, ERROR, INFO, WARNING, getLogger
from typing import Any

from mpreg_client.runtime.traces import trace_id_of
from mpreg_core.api.node import Health, HealthReport
from mpreg_core.contracts.events import (
    AccessRefused,
    BreakerChanged,
    ChannelRefused,
    ClusterChanged,
    ClusterMisplaced,
    ClusterRefused,
    ClusterTakenOver,
    CoreFailed,
    DecisionSkipped,
    EngineDiscarded,
    FrameDropped,
    JoinRefused,
    JournalDamaged,
    LeaderChanged,
    MemberChanged,
    NameConflict,
    NodeStateChanged,
    Occurrence,
    ParentChanged,
    PoolJoined,
    PoolLeft,
    RegionContested,
    RegionDoubted,
    RequestDone,
    RollbackStarted,
    StorageFailed,
    StrategyFailed,
    SubscriberStalled,
    SuccessionChanged,
)
from mpreg_core.ids import NodeId
from mpreg_core.names import INTERNAL
from mpreg_core.units import NS_PER_S
from mpreg_node.kernel.throttle import EventThrottle

_log = getLogger("mpreg.node")
_discovery = getLogger("mpreg.discovery")

DROPS_EVERY_NS = 60 * NS_PER_S
"""Minimum interval between lines on dropped frames of one plane and reason, or on certificates of one host."""

REFUSALS_LOGGED = 100

ILL_EVERY_NS = 86_400 * NS_PER_S
"""Interval at which a check that stays unhealthy is logged again."""

Line = tuple[int, str]


class EventLogger:
    """Logs the occurrences of one node that people want to read.

    Each line has the fields `event`, `node` and `pool`. `event` is the name of the event's class, which stays the same.
    """

    def __init__(self, node: NodeId = "") -> None:
        self._node = node
        self._drops, self._failures = EventThrottle(DROPS_EVERY_NS), EventThrottle()
        self._refusals: set[object] = set()
        self._refusals_until_ns = 0
        self._health: dict[str, tuple[Health, int]] = {}  # check -> its status when it was logged last, and when

    def tell(self, occurrence: Occurrence, last_error: BaseException | None = None) -> None:
        """Log an event, if it has a line. `last_error` is what mpreg's own code raised last."""
        event = occurrence.event
        line = self.line_of(occurrence)
        if line is not None:
            log = _discovery if type(event) in _DISCOVERY_EVENTS else _log
            about = {"event": type(event).__name__, "node": occurrence.node}
            if occurrence.pool:
                about["pool"] = occurrence.pool
            if isinstance(event, RequestDone) and event.trace:
                about["trace_id"] = trace_id_of(event.trace)
            log.log(*line, exc_info=last_error if isinstance(event, CoreFailed) else None, extra=about)

    def line_of(self, occurrence: Occurrence) -> Line | None:
        """Return the level and the text of an event's line, or None if it is not logged."""
        event = occurrence.event
        if isinstance(event, FrameDropped) and not self._drops.add(occurrence.at_ns, _kind(event)):
            return None
        if isinstance(event, RequestDone):
            is_failure = event.outcome != "ok" and not event.service.startswith(INTERNAL)  # a taken lock is none
            if not is_failure or not self._failures.add(occurrence.at_ns, event.outcome):
                return None
        if isinstance(event, AccessRefused) and not self._is_due(occurrence.at_ns, event):
            return None
        format_line = LINES.get(type(event))
        return format_line(occurrence.pool, event) if format_line is not None else None

    def _is_due(self, now_ns: int, event: AccessRefused) -> bool:
        """Log each missing grant of a role once a minute, and at most `REFUSALS_LOGGED` in all."""
        if now_ns >= self._refusals_until_ns:
            self._refusals, self._refusals_until_ns = set(), now_ns + DROPS_EVERY_NS
        kind = event.actor.roles, event.needed, event.is_enforced
        if kind in self._refusals or len(self._refusals) >= REFUSALS_LOGGED:
            return False
        self._refusals.add(kind)
        if len(self._refusals) == REFUSALS_LOGGED:
            about = {"event": AccessRefused.__name__, "node": self._node}
            _log.warning("further refusals of this minute are only counted, and in the audit log", extra=about)
        return True

    def tell_health(self, report: HealthReport, now_ns: int) -> None:
        """Log each check whose status has changed, and once a day each that is still not healthy."""
        for name, check in report.checks.items():
            status, logged_ns = self._health.get(name, ("healthy", now_ns))
            if check.status == status and (status == "healthy" or now_ns - logged_ns < ILL_EVERY_NS):
                continue
            self._health[name] = check.status, now_ns
            about = {"event": "HealthChanged", "node": self._node, "check": name}
            if check.status == "healthy":
                _log.info("health: %s is healthy again", name, extra=about)
            else:
                reasons = check.details.get("reasons")
                why = "; ".join(map(str, reasons)) if isinstance(reasons, list) else "see /health"
                _log.warning("health: %s is %s: %s", name, check.status, why, extra=about)


def _because(reason: str) -> str:
    return f": {reason}" if reason else ""


def _parent(pool: str, event: ParentChanged) -> Line:
    if event.parent is None:
        return WARNING, f"lost the hub {event.previous}: {event.reason}"
    return INFO, f"attached to the hub {event.parent}"


def _instance_changed(pool: str, event: ClusterChanged) -> Line | None:
    if not event.status:
        return None
    level = INFO if event.status == "healthy" else WARNING
    return level, f"instance {event.cluster} is {event.status}{_because(event.reason)}"


def _join_refused(pool: str, event: JoinRefused) -> Line:
    asked = f" {event.by}" if event.by != "nobody" else ""
    return WARNING, f"cannot join{asked}: {event.reason}" + (f"; {event.hint}" if event.hint else "")


def _kind(event: FrameDropped) -> tuple[str, str]:
    """Return the key by which drops are throttled."""
    host, _, _ = event.source.rpartition(":")
    return (event.reason, host) if event.detail else (event.plane, event.reason)


def _dropped(pool: str, event: FrameDropped) -> Line:
    if event.reason == "certificate":
        return WARNING, f"no connection with {event.source} on the {event.plane} port: {event.detail}"
    if event.reason == "distrusted":
        return WARNING, f"closed the connection with {event.source} on the {event.plane} port: {event.detail}"
    level = DEBUG if event.reason == "unknown_channel" else WARNING  # usual while a node joins or leaves
    why = event.reason + _because(event.detail)
    return level, f"dropped {event.count} frames on the {event.plane} port from {event.source}: {why}"


def _member(pool: str, event: MemberChanged) -> Line | None:
    if event.change == "updated":
        return None
    by = f" by {event.by}" if event.by else ""
    level = WARNING if event.change == "failed" else INFO
    change = "failed before" if event.previous is None and event.member.status == "failed" else event.change
    return level, f"{event.member.id} in {pool}: {change} ({event.cause}{by})"


def _breaker(pool: str, event: BreakerChanged) -> Line | None:
    if event.state == "open":
        return WARNING, f"{event.backend} is ejected from service {event.service!r}: {event.reason!r}"
    if event.state == "recovering":
        return INFO, f"{event.backend} gets requests for service {event.service!r} again"
    return None


def _refused(pool: str, event: AccessRefused) -> Line:
    actor, outcome = event.actor, "refused" if event.is_enforced else "would refuse"
    who = f"{actor.subject[:100]!r} ({', '.join(actor.roles) or 'no role'}) at {actor.door}"
    return WARNING, f"{outcome} {who}: {event.what} needs {event.needed}"


def _core_failed(pool: str, event: CoreFailed) -> Line:
    cause = f", {event.cause}" if event.cause else ""
    what = f"internal error of mpreg or a plugin in {event.work}{cause}: {event.error}"
    return ERROR, f"{what}; the input was dropped and the node continues; please report the bug"


_DISCOVERY_EVENTS = frozenset((PoolJoined, PoolLeft, ParentChanged, JoinRefused, MemberChanged))
"""Events of peer discovery. They use the logger `mpreg.discovery`, so that `grep discovery` finds them."""

LINES: dict[type, Callable[[str, Any], Line | None]] = {
    AccessRefused: _refused,
    BreakerChanged: _breaker,
    ChannelRefused: lambda pool, event: (  # the health checks warn if it lasts
        INFO,
        f"{event.peer} runs {event.theirs} for {event.family} in {pool}, this node {event.ours}",
    ),
    ClusterChanged: _instance_changed,
    ClusterMisplaced: lambda pool, event: (
        WARNING,
        f"instance {event.cluster} is {event.distance_km:,.0f} km away: "
        f"register it with {event.hub} or below, {event.hub_distance_km:,.0f} km from it",
    ),
    ClusterRefused: lambda pool, event: (
        ERROR,
        f"instance {event.cluster} of {event.owner} is not listed: {event.reason}",
    ),
    ClusterTakenOver: lambda pool, event: (INFO, f"took over instance {event.cluster} from {event.hub}"),
    CoreFailed: _core_failed,
    DecisionSkipped: lambda pool, event: (
        ERROR,
        f"cannot decode what {pool} has committed for {event.key or 'its snapshot'}, so this node lacks it: "
        f"{event.error}; if a later release wrote it, upgrade this node; else write it again, or restore a backup",
    ),
    FrameDropped: _dropped,
    JoinRefused: _join_refused,
    LeaderChanged: lambda pool, event: (INFO, f"{pool} follows {event.leader or 'no leader'} in term {event.term}"),
    MemberChanged: _member,
    NameConflict: lambda pool, event: (
        ERROR,
        f"two nodes have the id {event.id}: the one at {event.kept} stays, the one at {event.refused} steps down",
    ),
    NodeStateChanged: lambda pool, event: (INFO, f"the node is {event.state}{_because(event.reason)}"),
    ParentChanged: _parent,
    PoolJoined: lambda pool, event: (INFO, f"joined {pool} through {event.via}" if event.via else f"leads {pool}"),
    PoolLeft: lambda pool, event: (INFO, f"left {pool}: {event.reason}"),
    RegionContested: lambda pool, event: (
        WARNING,
        f"{event.hub} leads region {event.region}, too, so this hub becomes its standby, and their pools merge; "
        f"set node.stands_by_for: {event.hub}",
    ),
    RegionDoubted: lambda pool, event: (
        WARNING,
        f"the hub {event.hub} of region {event.region} is {event.distance_km:,.0f} km away: "
        "check node.region and node.coordinates of both",
    ),
    RequestDone: lambda pool, event: (INFO, f"a request for {event.service!r} ended with {event.outcome}"),
    RollbackStarted: lambda pool, event: (
        WARNING,
        f"rolling back keys of {pool}: {event.strategy} has lost their latest writes, as after a restore",
    ),
    EngineDiscarded: lambda pool, event: (
        WARNING,
        f"joining a pool {pool} that was founded apart: its values stay, and `mpreg doctor` names those that lose",
    ),
    SubscriberStalled: lambda pool, event: (
        WARNING,
        f"ending a subscriber of {event.topic!r} at {event.client or 'this node'}: it has read nothing for a minute",
    ),
    JournalDamaged: lambda pool, event: (
        ERROR,
        f"the journal {event.journal} has lost acknowledged records: {event.evidence}; check node.data_dir",
    ),
    StorageFailed: lambda pool, event: (
        ERROR,
        f"the journal cannot be written: {event.error}; durable writes are blocked",
    ),
    StrategyFailed: lambda pool, event: (
        ERROR,
        f"{event.family} {event.strategy} in {pool}: {event.error} ({'stopped' if event.stopped else 'restarted'})"
        if pool
        else f"{event.family} {event.strategy}: {event.error}",
    ),
    SuccessionChanged: lambda pool, event: (
        WARNING,
        f"{'leads' if event.leads else 'stands by in'} {pool} from now on: {event.reason}",
    ),
}
"""Event type -> the function that makes its line from the pool and the event. Other events are not logged."""
