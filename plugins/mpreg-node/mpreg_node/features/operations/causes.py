"""Root-cause analysis: a pure function from findings and link reports to causes, each with its symptoms.

The rules run in this order, and a finding belongs to the first cause that explains it:

| cause | evidence |
|---|---|
| an invalid certificate | its node says so, or others refuse it |
| a link | both ends report silence, so both are alive; or one reports a direction, loss or the MTU |
| a partition | all top hubs of a region are unreachable, and none of its nodes has appeared elsewhere |
| a node, a port, an instance | a finding of its own |

A symptom is matched by the names in its text, which is all that nodes of older releases send.
"""

import re
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from statistics import median_low
from typing import NamedTuple

from msgspec.structs import replace

from mpreg_core import NodeId
from mpreg_node.features.operations.findings import LOST, OF_SERVICES, OTHER_SERVICES, Finding, listed, shortened
from mpreg_node.features.probes.links import LinkReport
from mpreg_node.wire.hub_summary import HubSummary

LINK_KINDS = {"outbound": "one_way_link", "silent": "link_down", "loss": "packet_loss", "mtu": "mtu_black_hole"}

DEAD = frozenset({"dead_hub", "dead_node"})
OF_PATHS = frozenset({"closed_port", "udp_blocked", "unresponsive_node", "gossip_protocol", "outdated_directory"})
OF_POOLS = frozenset({"no_quorum", "quorum_at_risk", "undecided"})
OF_ISOLATION = frozenset({"hub", "membership_protocol", "consensus_manager", "transport"})
OF_INSTANCES = frozenset({"no_healthy_instance", "served_from_far_away", "service_degraded"})
OF_TRAFFIC = frozenset(OF_SERVICES) - OF_INSTANCES
OF_OUTAGE = OF_PATHS | OF_POOLS | OF_ISOLATION | OF_INSTANCES | {*LOST, "breaker_open", "over_limit", "dns", "consul"}

UNSEEN = "cannot be seen from here"

NO_REGION_SCOPE = "; the region has no consensus for scope `region`"
"""Nodes of earlier releases append this to the finding about a dead regional hub."""

_EXPIRED = re.compile(r"(\S+): its certificate has expired")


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
    """A cause. It explains the findings of `kinds` that have one of its `names`, or whose subject is in `places`."""

    finding: Finding
    kinds: Collection[str]
    names: set[str]
    places: Collection[str] = ()

    def explains(self, finding: Finding, names: set[str]) -> bool:
        if finding.kind not in self.kinds:
            return False
        if finding.kind in DEAD or finding.kind in LOST:
            return finding.where in self.names
        if finding.kind in OF_PATHS and self.finding.kind in LINK_KINDS.values():
            return len(names & self.names) > 1
        if finding.lacking:  # it names the voters
            return not names.isdisjoint(self.names)
        return (finding.where in self.places and finding.kind not in OF_PATHS) or not names.isdisjoint(self.names)


def diagnose(findings: Sequence[Finding], links: Sequence[LinkReport], seen: Viewpoint) -> list[Diagnosis]:
    """Return the causes, the critical ones first. Each finding appears once, as a cause or as a symptom."""
    left = {each: {each.where, *re.findall(r"[^\s,;:()]+", each.what)} for each in findings}

    def candidates() -> Iterator[Candidate]:  # each rule sees what the earlier ones have left
        yield from _certificates(list(left), seen)
        yield from _links(links, seen)
        yield from _partitions(list(left), links, seen)
        for kinds in (DEAD, ("closed_port",), ("unresponsive_node",), OF_INSTANCES, ("service_failing",)):
            yield from (_of_finding(each, seen) for each in findings if each.kind in kinds and each in left)

    found = []
    for candidate in candidates():
        cause = candidate.finding
        left.pop(cause, None)
        symptoms = [each for each, names in left.items() if candidate.explains(each, names)]
        for each in symptoms:
            del left[each]
        if cause.kind == "partition" or cause.kind in LINK_KINDS.values():
            symptoms = [_as_far_as_known(each) for each in symptoms]
        is_critical = any(each.is_critical for each in (cause, *symptoms))
        found.append(Diagnosis(replace(cause, is_critical=is_critical), tuple(symptoms)))
    found += (Diagnosis(each, ()) for each in left)
    return sorted(found, key=lambda each: not each.cause.is_critical)


def _as_far_as_known(symptom: Finding) -> Finding:
    """Reword a finding that takes the other side of a broken network for dead."""
    what = symptom.what
    if symptom.kind in DEAD:
        what = what.removesuffix(NO_REGION_SCOPE).replace(" is unreachable at ", f" {UNSEEN}, at ")
    elif symptom.kind == "lost_clusters":
        what = f"the clusters that were registered with {symptom.where} {UNSEEN}: {what.partition(': ')[2]}"
    elif symptom.kind in OF_POOLS or symptom.kind in OF_INSTANCES:
        what = f"on this side, {what.replace(' has failed', f' {UNSEEN}')}"
    return replace(symptom, what=shortened(what))


def _pools_of(nodes: Iterable[NodeId], seen: Viewpoint) -> set[str]:
    pools = set()
    for hub in (seen.hubs[node] for node in nodes if node in seen.hubs):
        pools.add(f"local:{hub.hub}" if hub.tier == "local" else "global")
        if hub.tier != "global":
            pools.add(f"regional:{hub.region}")
    return pools


def _of_finding(finding: Finding, seen: Viewpoint) -> Candidate:
    where = finding.where
    if finding.kind in OF_SERVICES:
        return Candidate(finding, OF_TRAFFIC, set(), {where} - {OTHER_SERVICES})
    if finding.kind in DEAD:
        return Candidate(finding, OF_OUTAGE, {where}, _pools_of([where], seen))
    return Candidate(finding, ("gossip_protocol", "outdated_directory", "breaker_open"), {where})


def _certificates(findings: Sequence[Finding], seen: Viewpoint) -> Iterator[Candidate]:
    """A node whose certificate is refused may be unable to report that. The others know only its host."""
    invalid = {each.where: each for each in findings if each.kind == "certificates" and each.is_critical}
    hosts = {hub.hub: hub.address.host for hub in seen.hubs.values()}
    dead = (each for each in findings if each.kind in DEAD)
    hosts |= {each.where: each.what.removesuffix(NO_REGION_SCOPE).rpartition(" ")[2] for each in dead}
    troubled = {each.where for each in findings if each.kind in {*DEAD, *OF_PATHS, "certificates"}}
    for refusal in (each for each in findings if each.kind == "different_keys"):
        for host in _EXPIRED.findall(refusal.what):
            nodes = [node for node, at in hosts.items() if at == host.strip("[]")]
            if len(nodes) == 1 and nodes[0] in troubled:
                what = shortened(f"the certificate of {nodes[0]} at {host} has expired, and {refusal.where} refuses it")
                invalid.setdefault(nodes[0], Finding("certificates", nodes[0], what, refusal.since_ms, True))
    kinds = OF_OUTAGE | DEAD | {"different_keys", "certificates"}
    for node, finding in invalid.items():
        yield Candidate(finding, kinds, {node, hosts.get(node, node)}, _pools_of([node], seen))


# links


def _links(links: Iterable[LinkReport], seen: Viewpoint) -> Iterator[Candidate]:
    """Yield one cause for each set of links that have the same fault, and share a node or a pair of regions."""
    reports = {(it.node, it.peer): it for it in links}
    silent = {pair for pair, it in reports.items() if it.fault == "silent"}
    proved = [it for pair, it in sorted(reports.items()) if pair not in silent or pair[::-1] in silent]
    top = seen.top_hubs()
    for fault, kind in LINK_KINDS.items():
        for group in _connected(it for it in proved if it.fault == fault):
            where, what = _describe(group, top)
            nodes = {node for it in group for node in (it.node, it.peer)}
            finding = Finding(kind, where, shortened(what), min(it.since_ms for it in group))
            yield Candidate(finding, OF_OUTAGE | DEAD, nodes, _pools_of(nodes, seen))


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


def _describe(group: Sequence[LinkReport], top: Mapping[str, set[NodeId]]) -> tuple[str, str]:
    """Return the end that most links share, and the text. An end is a region if all its top hubs are affected."""
    fault = group[0].fault
    regions = {it.node: it.region for it in group} | {it.peer: it.peer_region for it in group}
    whole = {region for region, hubs in top.items() if hubs <= regions.keys()}
    whole -= {it.region for it in group if it.region == it.peer_region}
    ends = {
        node: (region, f"region {region}") if region in whole else (node, f"{node} ({region})")
        for node, region in regions.items()
    }
    pairs = {(ends[it.node], ends[it.peer]) for it in group}
    if fault != "outbound":
        pairs = {(min(pair), max(pair)) for pair in pairs}
    common, count = Counter(end for pair in sorted(pairs) for end in pair).most_common(1)[0]
    if fault == "outbound":
        ways = listed([f"from {a[1]} to {b[1]}" for a, b in sorted(pairs)])
        return common[0], f"packets {ways} are lost; the other direction works"
    others = sorted({end[1] for pair in pairs for end in pair if end != common})
    between = listed([f"between {a[1]} and {b[1]}" for a, b in sorted(pairs)])
    if count == len(pairs) > 1:
        between = f"between {common[1]} and each of {listed(others)}"
    percent = median_low(it.loss_percent for it in group)
    return common[0], {
        "silent": f"the link {between} is down: both ends run, but cannot reach each other",
        "loss": f"packet loss {between}: about {percent} % of the round trips fail",
        "mtu": f"large packets are lost {between}, and small ones arrive",
    }[fault]


# partitions


def _partitions(findings: Sequence[Finding], links: Sequence[LinkReport], seen: Viewpoint) -> Iterator[Candidate]:
    """A silent region may be cut off or down. One silent hub is no partition, unless its nodes could have moved.

    The detector of a node that reaches nobody slows down (Lifeguard), so on that side the link reports count, too.
    """
    dead = {each.where: each.since_ms for each in findings if each.kind in DEAD and not each.has_survivors}
    reporters = {it.node for it in links}
    silent = {it.peer: it.since_ms for it in links if it.fault == "silent" and it.peer not in reporters} | dead
    others = dict(sorted(seen.top_hubs().items()))
    near = others.pop(seen.region, set())
    far = {hub for hubs in others.values() for hub in hubs}

    def candidate(where: str, what: str, nodes: Collection[NodeId]) -> Candidate:
        finding = Finding("partition", where, shortened(what), min(silent[node] for node in nodes))
        return Candidate(finding, OF_OUTAGE | DEAD, {*nodes}, {seen.node, *near, *_pools_of(nodes, seen)})

    if len(seen.peers) > 1 and {*seen.peers} <= silent.keys() and not far.issuperset(seen.peers):
        what = f"{seen.node} of region {seen.region} reaches no other node: {listed(sorted(seen.peers))} {UNSEEN}"
        yield candidate(seen.node, what, seen.peers)
    elif len(others) > 1 and far <= silent.keys():
        yield candidate(seen.region, f"region {seen.region} reaches no other: {listed(list(others))} {UNSEEN}", far)
    else:
        lost = {each.where for each in findings if each.kind == "lost_nodes" and each.is_critical}
        could_move = any(hub.tier == "regional" and hub.hub not in dead for hub in seen.hubs.values())
        for region, hubs in others.items():
            if hubs <= dead.keys() and (len(hubs) > 1 or (could_move and hubs <= lost)):
                what = f"region {region} {UNSEEN}: it is cut off or down; no response from {listed(sorted(hubs))}"
                yield candidate(region, what, hubs)
