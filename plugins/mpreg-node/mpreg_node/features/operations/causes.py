"""Root-cause analysis: a pure function from findings and link reports to causes, each with its symptoms.

The rules run in this order, and a finding belongs to the first cause that explains it:

| cause | evidence |
|---|---|
| an invalid certificate | its node says so, or others refuse it |
| a link | both ends report silence, so both are alive; or one reports a direction, loss or the MTU |
| a partition | all top hubs of a region are unreachable, and none of its nodes has appeared elsewhere |
| a node, a port, an instance | a finding of its own |

`kinds.py` says which causes a kind can follow from. A cause and its symptom must also share a subject.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from statistics import median_low
from typing import NamedTuple

from msgspec.structs import replace

from mpreg_core import NodeId
from mpreg_node.features.operations.finding import OTHER_SERVICES, Finding, Subject, listed, subjects
from mpreg_node.features.operations.kinds import UNSEEN, Cause, finding_of, kind_of
from mpreg_node.features.probes.links import LinkReport
from mpreg_node.wire.hub_summary import HubSummary

LINK_KINDS = {"outbound": "one_way_link", "silent": "link_down", "loss": "packet_loss", "mtu": "mtu_black_hole"}

OF_FINDINGS: tuple[Cause, ...] = ("dead", "port", "latency", "instances", "errors")
"""The causes that have a finding of their own, in order."""


class Viewpoint(NamedTuple):
    """The node that is asked, the `hubs` that it knows, itself included, and the other members of its pools."""

    node: NodeId
    region: str
    hubs: Mapping[NodeId, HubSummary]
    peers: Collection[NodeId]

    def top_hubs(self) -> dict[str, set[NodeId]]:
        """Return the members of the global pool by region."""
        found: dict[str, set[NodeId]] = {}
        for hub in self.hubs.values():
            if hub.tier in ("global", "regional"):
                found.setdefault(hub.region, set()).add(hub.hub)
        return found


class Diagnosis(NamedTuple):
    """A cause is critical if one of its symptoms is."""

    cause: Finding
    symptoms: tuple[Finding, ...]


class Candidate(NamedTuple):
    """A cause, and the subjects that are at `fault`. It also explains findings whose own subject is `affected`."""

    finding: Finding
    fault: Collection[Subject]
    affected: Collection[Subject] = ()

    def explains(self, finding: Finding) -> bool:
        kind, cause, own = kind_of(finding), kind_of(self.finding).cause, {*finding.subjects[:1]}
        if cause not in kind.follows:
            return False
        if kind.match == "subject":
            return not own.isdisjoint(self.fault)
        shared = {*finding.subjects}.intersection(self.fault)
        if kind.match == "path":
            return len(shared) >= (2 if cause == "link" else 1)
        return bool(shared) or not (own.isdisjoint(self.affected) or finding.lacking)  # `lacking` names the voters


def diagnose(findings: Sequence[Finding], links: Sequence[LinkReport], seen: Viewpoint) -> list[Diagnosis]:
    """Return the causes, the critical ones first. Each finding appears once, as a cause or as a symptom."""
    left = dict.fromkeys(findings)

    def candidates() -> Iterator[Candidate]:  # each rule sees what the earlier ones have left
        yield from _certificates(list(left), seen)
        yield from _links(links, seen)
        yield from _partitions(list(left), links, seen)
        for cause in OF_FINDINGS:
            yield from (_of_finding(each, seen) for each in _of_cause(cause, left) if each in left)

    found = []
    for candidate in candidates():
        cause = candidate.finding
        left.pop(cause, None)
        symptoms = list(filter(candidate.explains, left))
        for each in symptoms:
            del left[each]
        if kind_of(cause).cause in ("partition", "link"):
            symptoms = [replace(each, what=each.unseen or each.what) for each in symptoms]
        is_critical = any(each.is_critical for each in (cause, *symptoms))
        found.append(Diagnosis(replace(cause, is_critical=is_critical), tuple(symptoms)))
    found += (Diagnosis(each, ()) for each in left)
    return sorted(found, key=lambda each: not each.cause.is_critical)


def _of_cause(cause: Cause, findings: Iterable[Finding]) -> list[Finding]:
    return [each for each in findings if kind_of(each).cause == cause]


def _pools_of(nodes: Iterable[NodeId], seen: Viewpoint) -> list[Subject]:
    pools = set()
    for hub in (seen.hubs[node] for node in nodes if node in seen.hubs):
        pools.add(f"local:{hub.hub}" if hub.tier == "local" else "global")
        if hub.tier != "global":
            pools.add(f"regional:{hub.region}")
    return subjects("pool", pools)


def _of_finding(finding: Finding, seen: Viewpoint) -> Candidate:
    pools = _pools_of([finding.where], seen) if kind_of(finding).cause == "dead" else []
    return Candidate(finding, {*finding.subjects[:1]} - {Subject("service", OTHER_SERVICES)}, pools)


def _certificates(findings: Sequence[Finding], seen: Viewpoint) -> Iterator[Candidate]:
    """A node whose certificate is refused may be unable to report that. The others know only its host."""
    own, dead = _of_cause("certificate", findings), _of_cause("dead", findings)
    invalid = {each.where: each for each in own if each.is_critical}
    hosts = {hub.hub: hub.address.host for hub in seen.hubs.values()}
    hosts |= {each.where: host for each in dead for host in each.names("host")}
    troubled = {each.where for each in (*own, *dead, *(it for it in findings if kind_of(it).match == "path"))}
    for refusal in findings:
        for host in refusal.names("expired_host"):
            nodes = [node for node, at in hosts.items() if at == host]
            if len(nodes) == 1 and (node := nodes[0]) in troubled and node not in invalid:
                invalid[node] = finding_of(
                    "certificates", node, refusal.since_ms, is_critical=True, host=host, at=refusal.where
                )
    for node, finding in invalid.items():
        host = hosts.get(node, node)
        fault = Subject("node", node), Subject("host", host), Subject("expired_host", host)
        yield Candidate(finding, fault, _pools_of([node], seen))


# links


def _links(links: Iterable[LinkReport], seen: Viewpoint) -> Iterator[Candidate]:
    """Yield one cause for each set of links that have the same fault, and share a node or a pair of regions."""
    reports = {(it.node, it.peer): it for it in links}
    silent = {pair for pair, it in reports.items() if it.fault == "silent"}
    proved = [it for pair, it in sorted(reports.items()) if pair not in silent or pair[::-1] in silent]
    top = seen.top_hubs()
    for fault, kind in LINK_KINDS.items():
        for group in _connected(it for it in proved if it.fault == fault):
            where, between = _describe(group, top)
            nodes = {node for it in group for node in (it.node, it.peer)}
            since_ms, percent = min(it.since_ms for it in group), median_low(it.loss_percent for it in group)
            finding = finding_of(kind, where, since_ms, between=between, percent=percent)
            yield Candidate(finding, subjects("node", nodes), _pools_of(nodes, seen))


def _connected(reports: Iterable[LinkReport]) -> list[list[LinkReport]]:
    groups: list[tuple[set[object], list[LinkReport]]] = []
    for it in reports:
        keys: set[object] = {it.node, it.peer}
        if it.region != it.peer_region:
            keys.add(frozenset((it.region, it.peer_region)))
        members = [it]
        for group in [group for group in groups if not keys.isdisjoint(group[0])]:
            groups.remove(group)
            keys, members = keys | group[0], group[1] + members
        groups.append((keys, members))
    return [members for _, members in groups]


def _describe(group: Sequence[LinkReport], top: Mapping[str, set[NodeId]]) -> tuple[Subject, str]:
    """Return the end that most links share, and all ends. An end is a region if all its top hubs are affected."""
    fault = group[0].fault
    regions = {it.node: it.region for it in group} | {it.peer: it.peer_region for it in group}
    whole = {region for region, hubs in top.items() if hubs <= regions.keys()}
    whole -= {it.region for it in group if it.region == it.peer_region}
    ends = {
        node: (region, f"region {region}", "region") if region in whole else (node, f"{node} ({region})", "node")
        for node, region in regions.items()
    }
    pairs = {(ends[it.node], ends[it.peer]) for it in group}
    if fault != "outbound":
        pairs = {(min(pair), max(pair)) for pair in pairs}
    common, count = Counter(end for pair in sorted(pairs) for end in pair).most_common(1)[0]
    where = Subject(common[2], common[0])
    if fault == "outbound":
        return where, listed([f"from {a[1]} to {b[1]}" for a, b in sorted(pairs)])
    others = sorted({end[1] for pair in pairs for end in pair if end != common})
    between = listed([f"between {a[1]} and {b[1]}" for a, b in sorted(pairs)])
    if count == len(pairs) > 1:
        between = f"between {common[1]} and each of {listed(others)}"
    return where, between


# partitions


def _partitions(findings: Sequence[Finding], links: Sequence[LinkReport], seen: Viewpoint) -> Iterator[Candidate]:
    """A silent region may be cut off or down. One silent hub is no partition, unless its nodes could have moved.

    The detector of a node that reaches nobody slows down (Lifeguard), so on that side the link reports count, too.
    """
    dead = {each.where: each.since_ms for each in _of_cause("dead", findings) if not each.has_survivors}
    reporters = {it.node for it in links}
    silent = {it.peer: it.since_ms for it in links if it.fault == "silent" and it.peer not in reporters} | dead
    others = dict(sorted(seen.top_hubs().items()))
    near = others.pop(seen.region, set())
    far = {hub for hubs in others.values() for hub in hubs}

    def candidate(where: str | Subject, what: str, nodes: Collection[NodeId]) -> Candidate:
        finding = finding_of("partition", where, min(silent[node] for node in nodes), why=what)
        return Candidate(
            finding, subjects("node", nodes), subjects("node", (seen.node, *near)) + _pools_of(nodes, seen)
        )

    if len(seen.peers) > 1 and {*seen.peers} <= silent.keys() and not far.issuperset(seen.peers):
        what = f"{seen.node} of region {seen.region} reaches no other node: {listed(sorted(seen.peers))} {UNSEEN}"
        yield candidate(Subject("node", seen.node), what, seen.peers)
    elif len(others) > 1 and far <= silent.keys():
        yield candidate(seen.region, f"region {seen.region} reaches no other: {listed(list(others))} {UNSEEN}", far)
    else:
        lost = {each.where for each in findings if each.kind == "lost_nodes" and each.is_critical}
        could_move = any(hub.tier == "regional" and hub.hub not in dead for hub in seen.hubs.values())
        for region, hubs in others.items():
            if hubs <= dead.keys() and (len(hubs) > 1 or (could_move and hubs <= lost)):
                what = f"region {region} {UNSEEN}: it is cut off or down; no response from {listed(sorted(hubs))}"
                yield candidate(region, what, hubs)
