"""Findings: the problems anywhere in the federation that a node knows of.

Each node checks its own health and the members of its pools. It gossips to each pool what it found elsewhere, the worst
first. So every node learns of a dead node in another region. A healthy federation sends nothing, but each
node's digest of its roles once.
"""

import re
from collections import Counter, deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import chain, islice, zip_longest
from typing import Annotated, NamedTuple

from msgspec import Meta, structs
from msgspec.structs import replace

from mpreg_core import NS_PER_MS, NS_PER_S, ClusterId, Member, NodeId
from mpreg_core.limits import INCARNATION_MAX, PROTOCOL_VERSION_MIN
from mpreg_core.names import Name
from mpreg_node.features.operations.finding import (
    FORGETFUL,
    FULL,
    MOVED,
    OTHER_SERVICES,
    SHUT_DOWN,
    SILENT,
    WHAT_CHARACTERS_MAX,
    Finding,
    Subject,
    listed,
    subjects,
)
from mpreg_node.features.operations.kinds import OF_SERVICES, finding_of
from mpreg_node.features.operations.layout import quorum_of
from mpreg_node.features.operations.missing_hubs import AWAY, missing_hubs, stop_expecting
from mpreg_node.features.operations.moved_nodes import (
    NO_RUN,
    RunVersion,
    Sighting,
    failed_in,
    mark_as_left,
    run_version_of,
    seen_later,
)
from mpreg_node.features.operations.services.service_reports import REPORTS_MAX, ServiceReport, merged
from mpreg_node.features.probes.links import LinkReport
from mpreg_node.features.shared.notices import Notice, Notices, is_present
from mpreg_node.features.spec import FeatureContext
from mpreg_node.kernel.feature import Feature
from mpreg_node.kernel.hierarchy.admission import too_old
from mpreg_node.kernel.pool_stack import LEAVING_NS, PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import Round
from mpreg_node.wire.directory_rows import INSTANCE, decode_holder
from mpreg_node.wire.hub_summary import nodes_below

FINDING = "f"
"""The gossip topic."""

ROUND_NS = NS_PER_S
"""Interval at which a node checks its pools and publishes changes."""

REWORD_NS = 60 * NS_PER_S
"""Least interval between updates of a finding's text, whose numbers keep changing."""

NEW_CAUSE_NS = 4 * NS_PER_S
"""Least interval if more than the numbers changed, because the old text may name a wrong cause."""

FINDINGS_PER_NOTICE_MAX = 32
"""Most findings that one node publishes to a pool."""

ROLES_GRACE_NS = 10 * NS_PER_S
"""A new member's digest of its roles may take this long to arrive. Only then does it count as having none."""

LINKS_MAX = 64
"""Most link reports in a notice."""

LOST = ("lost_nodes", "lost_clusters")

type MovedInstances = dict[str, set[str]]
"""For each failed hub, the keys of its instances that another hub has advertised since."""


class FindingsNotice(Notice, frozen=True, array_like=True):
    """The findings behind a member, the worst first. `seen` are nodes that this pool declared dead but that moved.

    `roles` is the digest of the member's own roles with grants.
    """

    findings: Annotated[tuple[Finding, ...], Meta(max_length=FINDINGS_PER_NOTICE_MAX)] = ()
    seen: Annotated[tuple[Sighting, ...], Meta(max_length=FINDINGS_PER_NOTICE_MAX)] = ()
    reports: Annotated[tuple[ServiceReport, ...], Meta(max_length=REPORTS_MAX)] = ()
    links: Annotated[tuple[LinkReport, ...], Meta(max_length=LINKS_MAX)] = ()
    roles: Name = ""


class ReceivedFindings(NamedTuple):
    """A notice as it came."""

    record: FindingsNotice


class Findings(Feature):
    """Collects, merges and publishes findings. `services` returns those about services, and `reports` the figures.

    `own` are the findings about this node and its neighbours. `remote` are those of a higher hub, while this node has
    no hub.
    """

    def __init__(
        self,
        context: FeatureContext,
        services: Callable[[], tuple[Finding, ...]],
        reports: Callable[[], Iterable[ServiceReport]],
    ) -> None:
        self._state = state = context.state
        self._context = context
        self._services = services
        self._reports = reports
        self._of_services: tuple[Finding, ...] = ()
        self.own: tuple[Finding, ...] = ()
        self.remote: tuple[Finding, ...] = ()
        self._worded_ns = 0
        self._removed: deque[Sighting] = deque(maxlen=FINDINGS_PER_NOTICE_MAX)
        self._confirmed: tuple[LinkReport, ...] = ()
        self._moved: dict[str, MovedInstances] = {}  # by pool
        self._roles_differ_ms: dict[str, int] = {}  # since when, by pool
        self._notices = Notices(state, FINDING, FindingsNotice, ReceivedFindings, lambda: None)
        self.items = self._notices.items
        self.timed = (Round(state, lambda: ROUND_NS, self._publish),)

    def say(self, found: Iterable[Finding]) -> None:
        """Replace this node's own findings. A continuing one keeps its start time and, for a while, its text."""
        held, now_ns = {(each.kind, each.where): each for each in self.own}, self._state.now_ns
        found = list(found)
        has_news = any(_gist(held.get((each.kind, each.where), each)) != _gist(each) for each in found)
        is_due = now_ns - self._worded_ns >= (NEW_CAUSE_NS if has_news else REWORD_NS)
        if is_due:
            self._worded_ns = now_ns
        self.own = tuple(_continued(held.get((each.kind, each.where)), each, reword=is_due) for each in found)

    def settle(self, kind: str) -> None:
        """Clear an own finding before the next health check."""
        self.own = tuple(each for each in self.own if (each.kind, each.where) != (kind, self._state.id))

    def remove_hub(self, hub: NodeId) -> None:
        """End the findings about a hub's absence at all nodes. They learn of it as of a hub that has moved."""
        stacks = self._state.lowest_first()
        reported = (notice.findings for stack in stacks for notice in self._received(stack))
        if lives := [it.life for it in chain(self._in_pools(stacks), *reported) if it.kind in AWAY and it.where == hub]:
            started_ms, incarnation = max(lives)
            self._removed.append(Sighting(hub, (started_ms, min(incarnation + 1, INCARNATION_MAX))))

    def is_reported_by_most(self, kind: str, stack: PoolStack) -> bool:
        """Whether most members of a pool, this node included, find the same wrong with it."""
        present = {member.id for member in stack.table.present()} - {self._state.id}
        reporters = [
            node
            for node, received in self._notices.of(stack).items()
            if node in present
            and any((each.kind, each.where) == (kind, stack.pool) for each in received.record.findings)
        ]
        return 2 * (len(reporters) + 1) > len(present) + 1

    def known(self) -> list[Finding]:
        """Return all known findings: critical ones first, then the oldest."""
        stacks = self._state.lowest_first()
        seen = [*self._lost(), *self._in_pools(stacks), *self.own, *self._of_services]
        reported = [self.remote, *(notice.findings for stack in stacks for notice in self._received(stack))]
        found = _deduplicated(seen, reported)
        for pool in [where for kind, where in found if kind == "no_quorum"]:
            found.pop(("quorum_at_risk", pool), None)  # it may count the voters of an earlier configuration
        for hub in [where for kind, where in found if kind == "dead_hub"]:
            found.pop(("missing_hub", hub), None)  # members forget it at different times
        return _causes_first(found)

    def reports(self) -> tuple[ServiceReport, ...]:
        """Return the reports of all nodes about services."""
        return self._with_own(notice for stack in self._state.lowest_first() for notice in self._received(stack))

    def _with_own(self, notices: Iterable[FindingsNotice]) -> tuple[ServiceReport, ...]:
        others = (it for notice in notices for it in notice.reports if it.node != self._state.id)
        return merged(chain(others, self._reports()))

    def links(self) -> tuple[LinkReport, ...]:
        """Return the reports of all nodes about links."""
        return self._links(notice for stack in self._state.lowest_first() for notice in self._received(stack))

    def _links(self, notices: Iterable[FindingsNotice]) -> tuple[LinkReport, ...]:
        """If there are too many, those between regions stay, and both directions of a link stay together."""
        others = (it for notice in notices for it in notice.links if it.node != self._state.id)
        each = {(it.node, it.peer): it for it in chain(others, self._context.probes.reachability.links.reports())}
        ordered = sorted(
            each.values(), key=lambda it: (it.region == it.peer_region, sorted((it.node, it.peer)), it.node)
        )
        return tuple(ordered[:LINKS_MAX])

    def _confirm_links(self) -> None:
        """Once for each new report, measure the same link from this end, or this hub's link to the same region.

        A hub with a faulty link to another region measures its others, too.
        """
        state, before = self._state, self._confirmed
        self._confirmed = reports = self.links()
        measure, top = self._context.probes.reachability.measure, state.stack_of("global")
        for it in (it for it in reports if it not in before):
            if top is not None and it.node == state.id and it.region != it.peer_region:
                for member in top.table.present():
                    measure(member.id)
            for near, region, far in ((it.node, it.region, it.peer), (it.peer, it.peer_region, it.node)):
                if near == state.id or (region == state.settings.region and it.region != it.peer_region):
                    measure(far)

    def _received(self, stack: PoolStack) -> list[FindingsNotice]:
        """Return the notices of a pool's present members."""
        return [received.record for node, received in self._notices.of(stack).items() if is_present(stack, node)]

    def _in_pools(self, stacks: Iterable[PoolStack]) -> Iterator[Finding]:
        for stack in stacks:
            yield from _dead(self._state, stack)
            yield from missing_hubs(stack)
            yield from _votes(self._state, stack, self._full(stack))
            yield from _versions(self._state, stack)
            yield from self._roles(stack)

    def _roles(self, stack: PoolStack) -> Iterator[Finding]:
        """Compare the roles of a pool's members. Hubs connect the pools, so any two hubs that differ show in one.

        A node of the tier `cluster` counts only if it has roles: it may take no callers.
        """
        state, groups = self._state, dict[str, list[NodeId]]()
        digests = {node: it.record.roles for node, it in self._notices.of(stack).items()}
        digests[state.id] = state.settings.authorization.digest
        for entry in stack.table if any(digests.values()) else ():
            member, digest = entry.member, digests.get(entry.member.id, "")
            is_known = member.id in digests or state.now_ns - entry.since_ns >= ROLES_GRACE_NS
            if member.status == "alive" and (digest or (is_known and member.tier != "cluster")):
                groups.setdefault(digest, []).append(member.id)
        if len(groups) < 2:
            self._roles_differ_ms.pop(stack.pool, None)
            return
        ordered = sorted((len(nodes), listed(sorted(nodes)), digest) for digest, nodes in groups.items())
        each = (f"{names} ({digest[:8] or 'none'})" for _, names, digest in ordered)
        since_ms = self._roles_differ_ms.setdefault(stack.pool, state.wall_ms)
        yield finding_of("different_roles", stack.pool, since_ms, groups="; ".join(each))

    def _full(self, stack: PoolStack) -> dict[NodeId, int]:
        """The members whose disk takes nothing, and since when: their votes do not count."""
        reported = chain(self.own, *(notice.findings for notice in self._received(stack)))
        return {
            each.where: each.since_ms * NS_PER_MS - self._state.wall_offset_ns
            for each in reported
            if each.kind == "storage" and each.is_critical
        }

    def _lost(self) -> Iterator[Finding]:
        """Yield findings about what was below dead hubs. Only their parent knows what other hubs have taken over."""
        for stack in self._state.lowest_first():
            if stack.tier in (self._state.lower, "global"):
                yield from _lost(self._context, stack, self._moved.setdefault(stack.pool, {}))

    def _publish(self) -> None:
        stacks, roles = self._state.lowest_first(), self._state.settings.authorization.digest
        self._of_services = self._services()
        self._confirm_links()
        for stack in stacks:
            others = [other for other in stacks if other is not stack]
            mark_as_left(stack, self._seen(failed_in(stack), others, stacks))
            stop_expecting(stack, self._seen({it.where: it.life for it in missing_hubs(stack)}, others, stacks))
            beyond = [received.record for received in self._notices.beyond(stack, is_present)]
            here = [*self._lost(), *self._in_pools(others), *missing_hubs(stack), *self.own, *self._of_services]
            found = _fair_selection(here, [self.remote, *(notice.findings for notice in beyond)])
            seen = self._seen(self._called_dead(stack), others, others)[:FINDINGS_PER_NOTICE_MAX]
            reports, links = self._with_own(beyond), self._links(beyond)
            notice = partial(FindingsNotice, findings=found, seen=seen, reports=reports, links=links, roles=roles)
            self._notices.tell(stack, notice)

    def _called_dead(self, stack: PoolStack) -> dict[NodeId, RunVersion]:
        """Return the nodes that any member of a pool reports as dead."""
        reported = (finding for notice in self._received(stack) for finding in notice.findings)
        found = chain(missing_hubs(stack), reported)
        return failed_in(stack) | {finding.where: finding.life for finding in found if finding.life != NO_RUN}

    def _seen(
        self, dead: Mapping[NodeId, RunVersion], pools: Iterable[PoolStack], reported_in: Iterable[PoolStack]
    ) -> tuple[Sighting, ...]:
        """Return the dead nodes that were removed here, or seen later in `pools` or by members of `reported_in`."""
        reported = (seen for stack in reported_in for notice in self._received(stack) for seen in notice.seen)
        return seen_later(dead, pools, chain(self._removed, reported)) if dead else ()


def _gist(finding: Finding) -> object:
    """What must change for an early update. A check's reasons are free text, which counts without its numbers."""
    return finding.subjects, re.sub(r"[\d.]+", "", finding.what)


def _continued(held: Finding | None, found: Finding, *, reword: bool) -> Finding:
    if held is None or held.is_critical != found.is_critical:
        return found
    return replace(found, since_ms=held.since_ms) if reword else held


def _sorted(found: Iterable[Finding]) -> list[Finding]:
    return sorted(found, key=lambda each: (not each.is_critical, each.since_ms, each.where))


def _causes_first(found: Mapping[tuple[str, str], Finding]) -> list[Finding]:
    """A dead hub is as severe as the loss of its subtree, and is listed before the findings that it causes."""
    lost = {where for (kind, where), each in found.items() if kind in LOST and each.is_critical}
    judged = (
        structs.replace(each, is_critical=True) if each.kind == "dead_hub" and each.where in lost else each
        for each in found.values()
    )
    return sorted(_sorted(judged), key=lambda each: (not each.is_critical, each.kind != "dead_hub"))


def _deduplicated(seen: Iterable[Finding], reported: Iterable[Iterable[Finding]]) -> dict[tuple[str, str], Finding]:
    """Keep one finding per kind and subject: this node's, else the earliest. A critical one takes precedence.

    So a member cannot downgrade the findings of others, and all nodes agree on the severity.
    """
    worst: dict[tuple[str, str], Finding] = {}
    for each in chain(seen, sorted(chain(*reported), key=lambda each: (each.since_ms, each.what))):
        held = worst.setdefault((each.kind, each.where), each)
        if each.is_critical and not held.is_critical:
            worst[each.kind, each.where] = each
    return worst


def _fair_selection(seen: Sequence[Finding], reported: Sequence[Sequence[Finding]]) -> tuple[Finding, ...]:
    """Select the findings for a notice round-robin: each source's worst, then its next worst, and so on.

    So a member with many findings cannot crowd out those of others.
    """
    known = {(each.kind, each.where): each for each in summed_up(_deduplicated(seen, reported).values())}
    turns = chain(*zip_longest(*map(_sorted, (seen, *reported))))
    keys = ((each.kind, each.where) for each in turns if each is not None)
    kept = dict.fromkeys(key if key in known else (key[0], OTHER_SERVICES) for key in keys)
    return tuple(_sorted(known[key] for key in islice(kept, FINDINGS_PER_NOTICE_MAX)))


def summed_up(found: Iterable[Finding]) -> list[Finding]:
    """Of each kind about services the oldest findings, and one for all the rest. Other kinds stay as they are.

    If another node has summed up already, its sum stands: the two may overlap, so they cannot be added.
    """
    kept: list[Finding] = []
    by_kind: dict[str, list[Finding]] = {}
    for each in found:
        is_named = each.kind in OF_SERVICES and each.where != OTHER_SERVICES
        (by_kind.setdefault(each.kind, []) if is_named else kept).append(each)
    for kind, findings in by_kind.items():
        (named_max, words), ordered = OF_SERVICES[kind], _sorted(findings)
        kept += ordered[:named_max]
        rest = ordered[named_max:]
        if rest and not any((each.kind, each.where) == (kind, OTHER_SERVICES) for each in kept):
            names = ", ".join(each.where for each in rest[:WHAT_CHARACTERS_MAX])
            what = f"at least {len(rest)} more {'service' if len(rest) == 1 else 'services'} {words}: {names}"
            kept.append(finding_of(kind, OTHER_SERVICES, rest[0].since_ms, is_critical=rest[0].is_critical, what=what))
    return kept


# the rules for a pool


def _wall_ms(state: NodeState, at_ns: int) -> int:
    return max(0, (at_ns + state.wall_offset_ns) // NS_PER_MS)


def _dead(state: NodeState, stack: PoolStack) -> Iterator[Finding]:
    """Members that failed, and neither left nor came back. It is critical if a pool has lost its only hub.

    `_lost` tells which nodes and instances found no other hub.
    """
    is_led = any(member.leads(stack.tier) for member in stack.table.present())
    led_regions = {member.region for member in stack.table.present() if member.leads("regional")}
    for entry in stack.table:
        member = entry.member
        if member.status == "failed":
            kind = "dead_node" if member.tier == "cluster" else "dead_hub"
            title, host = "node" if member.tier == "cluster" else f"{member.tier} hub", member.address.host
            has_survivors = member.leads("regional") and member.region not in led_regions and _have_moved(state, member)
            since_ms = _wall_ms(state, entry.since_ns)
            is_critical = member.leads(stack.tier) and not is_led
            also = Subject("host", host), Subject("pool", stack.pool)
            found = finding_of(kind, member.id, since_ms, also, title=title, region=member.region, host=host)
            yield replace(found, is_critical=is_critical, life=run_version_of(member), has_survivors=has_survivors)


def _have_moved(state: NodeState, hub: Member) -> bool:
    """True if a node that was below a failed hub is below another one. Else its pool may still work, out of sight."""
    summaries = state.summaries()
    below = {*summaries[hub.id].ids} if hub.id in summaries else set()
    return any(it.is_present and not below.isdisjoint(it.ids) for it in summaries.values())


def _lost(context: FeatureContext, stack: PoolStack, moved: MovedInstances) -> Iterator[Finding]:
    """Yield findings about the nodes and instances of a failed hub that no other hub has reported since.

    A finding is critical if they were present when the hub failed. Other nodes had failed before, and only that hub
    reported them.
    """
    state = context.state
    entries = [entry for name in stack.summaries if (entry := stack.table.get(name)) is not None]
    failed = [entry for entry in entries if entry.member.status == "failed"]
    for name in moved.keys() - {entry.member.id for entry in failed}:
        del moved[name]
    if not failed:
        return
    present = [hub for hub in state.summaries().values() if hub.is_present]
    nodes = nodes_below(present)[0]
    for entry in failed:
        name, summary = entry.member.id, stack.summaries[entry.member.id]
        known_below = sorted({*summary.ids, *summary.failed})
        gone = [node for node in known_below if node not in nodes and not _is_here(state, node)]
        unclaimed_ids = _unclaimed_registrations(context, stack, entry.member, moved.setdefault(name, set()))
        for kind, lost in (("lost_nodes", gone), ("lost_clusters", unclaimed_ids)):
            if lost:
                is_critical = not {*lost} <= {*summary.failed}
                yield finding_of(
                    kind, name, _wall_ms(state, entry.since_ns), is_critical=is_critical, lost=listed(lost)
                )


def _unclaimed_registrations(
    context: FeatureContext, stack: PoolStack, hub: Member, moved: set[str]
) -> list[ClusterId]:
    """The applications at or below a failed hub that no other hub has taken over, or has had registered anew.

    `moved` collects the rows that another hub has had since. If one ends there, it was not lost with this hub.
    """
    directory, unclaimed = context.directory, context.takeover.unclaimed(stack, hub.id)
    rows = directory.rows_of(stack, hub)
    keys = (
        [key for key in rows if key.startswith(INSTANCE)] if unclaimed is None else [INSTANCE + it for it in unclaimed]
    )
    for pool in context.state.lowest_first() if keys else ():
        for member, held in directory.tables(pool):
            if member.status != "failed":
                moved.update(key for key in keys if key in held)
    keys = [key for key in keys if key not in moved]
    if unclaimed is None:
        keys = [key for key in keys if decode_holder(rows[key]).kind == "application"]
    return sorted({key.removeprefix(INSTANCE) for key in keys}.difference(context.clusters.held_keys()))


def _is_here(state: NodeState, node: NodeId) -> bool:
    return any(is_present(stack, node) for stack in state.lowest_first())


def _is_elsewhere(state: NodeState, stack: PoolStack, node: NodeId) -> bool:
    """True if another pool has the node now. An old summary of a hub does not count."""
    leaders = {entry.member.id for entry in stack.table if entry.member.leads(stack.tier)}
    others = (hub for hub in state.summaries().values() if hub.is_present and hub.hub not in leaders)
    return _is_here(state, node) or any(node in hub.ids for hub in others)


def _votes(state: NodeState, stack: PoolStack, full: Mapping[NodeId, int]) -> Iterator[Finding]:
    """Too few voters, or as few as are needed. The disks of `full` members take nothing.

    A voter that runs may have lost its memory. If most have, `mpreg recover` helps at one that has not.
    If a node does not know who votes, it cannot tell that as few are left as are needed.
    """
    if not stack.needs_voters() or stack.is_being_updated():
        return
    sources = [it.where for it in missing_hubs(stack)] if stack.catch_up() else []  # one of them was sending a snapshot
    voters, forgetful = stack.counted() or sorted({*stack.voters.ids, *sources}), stack.forgetful()
    silent = {node: since_ns for node in voters if (since_ns := _silent_ns(state, stack, node, forgetful)) is not None}
    full = {node: full[node] for node in voters if node in full and node not in silent}
    silent |= full
    missing = {it.where: it.since_ms for it in missing_hubs(stack) if it.where not in voters}
    if not silent and not missing:
        return
    left, needed = len(voters) - len(silent), quorum_of(stack, len(voters))
    if (silent and left < needed) or (left == needed and stack.counted()):
        lost = {node for node in silent if node in forgetful and is_present(stack, node)}
        moved = {node for node in silent if not is_present(stack, node) and _is_elsewhere(state, stack, node)}
        stopped = {node for node in silent if (it := stack.table.member(node)) and stack.keeps_vote(it)}
        named = {
            SILENT: silent.keys() - lost - moved - stopped - full.keys(),
            SHUT_DOWN: stopped,
            MOVED: moved - stopped,
            FULL: full.keys(),
            FORGETFUL: lost,
            "stopped, and no longer voting": missing.keys(),
            "with their state": {*voters} - silent.keys() if lost else set[NodeId](),
        }
        why = f"{left} of {len(voters)} voters can vote, and the quorum is {needed}"
        why += "".join(f"; {how}: {listed(sorted(nodes))}" for how, nodes in named.items() if nodes)
        kind = "no_quorum" if left < needed else "quorum_at_risk"
        lacking = tuple(how for how in (SILENT, SHUT_DOWN, MOVED, FULL, FORGETFUL) if named[how])
        since_ms = _wall_ms(state, max(silent.values())) if silent else max(missing.values())
        also = subjects("node", silent)
        yield finding_of(kind, stack.pool, since_ms, also, is_critical=left < needed, lacking=lacking, why=why)


def _silent_ns(state: NodeState, stack: PoolStack, voter: NodeId, forgetful: Collection[NodeId]) -> int | None:
    """Since when a voter does not vote; None if it does.

    A member that has left still votes for a moment. A voter that the pool does not know has been silent since this node
    came.
    """
    entry = stack.table.get(voter)
    if entry is not None and (entry.member.status == "failed" or voter in forgetful):
        return entry.since_ns
    if entry is not None and entry.member.status != "left":
        return None
    since_ns = stack.entered_ns if entry is None else entry.since_ns
    return since_ns if state.now_ns - since_ns > LEAVING_NS else None


def _versions(state: NodeState, stack: PoolStack) -> Iterator[Finding]:
    """Members that run different versions. That is usual while they are updated, unless one is too old."""
    present = [entry for entry in stack.table if entry.member.status == "alive" and entry.member.version]
    members = [entry.member.id for entry in present if too_old(entry.member)]
    below = (stack.summaries.get(entry.member.id) for entry in present if not entry.member.leads(stack.tier))
    hubs = (it for it in below if it is not None and it.protocol_min < PROTOCOL_VERSION_MIN)
    if old := members or sorted(f"{it.hub} or a node below it" for it in hubs):
        since_ms = _wall_ms(state, stack.changed_ns)
        yield finding_of("unsupported_release", stack.pool, since_ms, is_critical=True, names=listed(old))
    versions = Counter(entry.member.version for entry in present)
    if len(versions) > 1:
        (usual, many), *others = versions.most_common()
        found = ", ".join(f"{count} run {version}" for version, count in others[:3])
        since_ms = _wall_ms(state, min(entry.since_ns for entry in present if entry.member.version != usual))
        yield finding_of("mixed_versions", stack.pool, since_ms, many=many, usual=usual, others=found)
