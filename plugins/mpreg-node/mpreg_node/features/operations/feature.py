"""State machine of the feature `operations`: combines the diagnostics of one node."""

from collections.abc import Iterator, Mapping, Sequence

from msgspec.structs import replace

from mpreg_core import NS_PER_MS, FindingView, NodeId
from mpreg_node.features.operations.advice import advise_all
from mpreg_node.features.operations.capacity import capacity_findings
from mpreg_node.features.operations.causes import Viewpoint, diagnose
from mpreg_node.features.operations.census import Census
from mpreg_node.features.operations.checkups import CHECKUPS, Checkups
from mpreg_node.features.operations.failed_checks import Evidence, Undecided, findings_of
from mpreg_node.features.operations.finding import Finding, listed, subjects
from mpreg_node.features.operations.findings import Findings
from mpreg_node.features.operations.force_leave import force_leave
from mpreg_node.features.operations.kinds import finding_of
from mpreg_node.features.operations.layout import pool_layout
from mpreg_node.features.operations.missing_hubs import AWAY
from mpreg_node.features.operations.overflows import Overflows
from mpreg_node.features.operations.refusals import Refusals
from mpreg_node.features.operations.region_scope import lost_region_scope
from mpreg_node.features.operations.regions import Regions
from mpreg_node.features.operations.remote_diagnosis import RemoteDiagnosis
from mpreg_node.features.operations.restore_progress import incomplete_replicas
from mpreg_node.features.operations.scheduling_lag import SchedulingLag
from mpreg_node.features.operations.separate_pools import SeparatePools
from mpreg_node.features.operations.services.service_findings import ServiceFindings
from mpreg_node.features.operations.services.service_loads import sample_loads
from mpreg_node.features.operations.spread import GossipTest
from mpreg_node.features.operations.tolerance import tolerated
from mpreg_node.features.probes.strategies import mismatches, stopped
from mpreg_node.features.shared.notices import is_present
from mpreg_node.features.spec import FeatureContext
from mpreg_node.kernel.context import CounterKey
from mpreg_node.kernel.events import Examined
from mpreg_node.kernel.feature import Feature, Problem
from mpreg_node.kernel.hierarchy.known_hubs import hubs_in
from mpreg_node.kernel.pool_stack import PoolStack

AHEAD_MS_MAX = 100 * 365 * 24 * 3600 * 1000
"""A neighbour may name any time. With a larger one, a finding would not fit into its message."""


class Operations(Feature):
    """Findings, checkups, TLS refusals, the census, gossip tests, region checks and scheduling lag at one node."""

    def __init__(self, context: FeatureContext) -> None:
        self.state = context.state
        self.requests = context.requests
        self.context = context
        self._warnings: Sequence[Problem] = ()
        self.services = ServiceFindings(context)
        self.findings = Findings(context, self.services.look, lambda: self.services.reports)
        self.remote = RemoteDiagnosis(context.state, self.findings)
        self.checkups = Checkups(context.state)
        self.overflows = Overflows(context.state)
        self.refusals = Refusals(context.state)
        self.census = Census(context.state)
        self.spread = GossipTest(context.state)
        self.regions = Regions(context.state)
        self.lateness = SchedulingLag(context.state)
        self.separate = SeparatePools(context.state)
        parts = (self.findings, self.checkups, self.census, self.spread, self.regions, self.lateness, self.separate)
        self.frames = {CHECKUPS: {**self.checkups.frames[CHECKUPS], **self.remote.takes}, **self.spread.frames}
        self.datagrams = self.spread.datagrams
        self.items = {topic: take for part in parts for topic, take in part.items.items()}
        self.timed = [self.remote.round, self.services.index, *(timed for part in parts for timed in part.timed)]
        self.events = {
            Examined: lambda _, event: self.on_examined(event),
            **self.refusals.events,
            **self.regions.events,
            **self.separate.events,
        }

    def on_hub(self, stack: PoolStack) -> None:
        self.findings.settle("hub")
        self.regions.on_hub(stack)

    def on_examined(self, event: Examined) -> None:
        """Turn the node's health report into findings, which are published to the federation."""
        sample_loads(self.context)
        if event.security is not None:
            self.checkups.security, self._warnings = event.security, [Problem(*it) for it in event.warnings]
        own = findings_of(event.report, self.state.id, self.state.wall_ms, self._evidence())
        found = [*own, *self._paths(), *self.checkups.found(), *self.refusals.found(), *self.lateness.found()]
        found += capacity_findings(self.state)
        found += lost_region_scope(self.state, self.findings)
        found += incomplete_replicas(self.context)
        found += self.separate.found()
        found += self.overflows.found()
        found += self._unenforced_roles()
        found += self._of_plugins()
        _, ahead_ms = self.checkups.right_clock()  # others read the times by their clocks
        ahead_ms = min(ahead_ms, AHEAD_MS_MAX)
        self.findings.say(replace(each, since_ms=max(0, each.since_ms + ahead_ms)) for each in found)

    def _evidence(self) -> Evidence:
        state, stacks = self.state, self.state.lowest_first()
        undecided = {
            stack.pool: Undecided(why, self.findings.is_reported_by_most("undecided", stack), bool(stack.awaited()))
            for stack in stacks
            if (why := stack.undecided()) and not _is_changing(stack)
        }
        peers = {
            "hub": [state.parent, state.home_hub],
            "gossip_protocol": [probe.lagging() for probe in self.context.probes.gossip.values()],
            "consensus_manager": [state.home_hub] if state.home_hub != state.parent else [],
        }
        return Evidence(undecided, stopped(state), list(mismatches(stacks)), peers)

    def _of_plugins(self) -> list[Finding]:
        state, found = self.state, [*self.context.balancers.problems(), *self.context.messages.problems()]
        found += (*self._warnings, *self.context.lost_values.problems())
        for name, feature in self.context.plugin_features.items():
            state.core_errors.attempt(f"the checks of feature {name}", lambda it: found.extend(it.problems()), feature)
        return [finding_of(kind, where, state.wall_ms, what=what) for kind, where, what in found]

    def _unenforced_roles(self) -> Iterator[Finding]:
        """All nodes report the same subject, so that the federation has one such finding, not one for each node."""
        state = self.state
        if names := sorted(name for name, it in state.settings.authorization.roles.items() if not it.is_enforced):
            yield finding_of(
                "unenforced_roles", "security.authorization", state.wall_ms, at=state.id, names=listed(names)
            )

    def _paths(self) -> Iterator[Finding]:
        """Yield the path probes' failures. Unlike the health check `reachability`, each names the node at fault."""
        probed = self.context.probes.reachability
        found = [("udp_blocked" if each.lane == "datagram" else "closed_port", each) for each in probed.failures()]
        for kind, each in (*found, *(("unresponsive_node", each) for each in probed.unresponsive())):
            since_ms = max(0, (each.since_ns + self.state.wall_offset_ns) // NS_PER_MS)
            also = subjects("node", each.peers) + subjects("port", map(str, each.ports))
            yield finding_of(kind, each.where, since_ms, also, why=each.what)

    def force_leave(self, node: NodeId) -> list[PoolStack]:
        """Remove a dead or stopped node, as `force_leave` does. A missing hub may be in no pool of this node."""
        member = self.state.member(node)
        is_missing = any((it.kind, it.where) == ("missing_hub", node) for it in self.findings.known())
        if member.status in ("failed", "left") if member is not None else is_missing:
            self.findings.remove_hub(node)
        return [] if member is None and is_missing else force_leave(self.state, node)

    def _missing_hubs(self) -> dict[CounterKey, float]:
        """A hub gives 0 for itself. So the minimum over all hubs blames none that is only cut off from some."""
        if self.state.settings.tier == "cluster":
            return {}
        away = {it.where: min(it.names("pool"), default="") for it in self.findings.known() if it.kind in AWAY}
        return {
            ("mpreg_hub_missing", (("hub", hub), ("pool", pool))): float(hub != self.state.id)
            for hub, pool in (away | {self.state.id: ""}).items()
        }

    def views(self) -> list[FindingView]:
        """Return the causes of all findings with their advice, the worst first."""
        state, stacks = self.state, self.state.lowest_first()
        hubs = {name: hub for stack in stacks for name, hub in hubs_in(stack).items() if hub.status != "left"}
        peers = {it.member.id for stack in stacks for it in stack.table if it.member.status != "left"} - {state.id}
        seen = Viewpoint(state.id, state.settings.region, hubs, peers)
        return advise_all(diagnose(self.findings.known(), self.findings.links(), seen))

    def gauges(self) -> Mapping[CounterKey, float]:
        """Return the counts of nodes and services by health, the failures that pools tolerate, and missing hubs."""
        nodes, healthy = self.census.count()
        census = {("federation_nodes_total", ()): float(nodes), ("federation_nodes_healthy", ()): float(healthy)}
        spare = {
            ("mpreg_failures_tolerated", (("domain", domain), ("pool", stack.pool))): float(count)
            for stack in self.state.lowest_first()
            for domain, count in tolerated(pool_layout(stack)).items()
        }
        return dict(self.services.gauges(self.findings.reports())) | census | spare | self._missing_hubs()


def _is_changing(stack: PoolStack) -> bool:
    """True if some members still run another engine, which may be able to commit."""
    return any(family == "consensus" and is_present(stack, node) for node, family in stack.refused)
