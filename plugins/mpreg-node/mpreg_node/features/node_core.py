"""The composition root: the kernel with all features. Only this module wires parts to each other."""

from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from typing import Any

from mpreg_core.api.clusters import ClusterStatus
from mpreg_core.ids import ClusterId
from mpreg_node.features.clients.clients import Clients
from mpreg_node.features.clients.puts import ClientPuts
from mpreg_node.features.clients.services import ClientServices
from mpreg_node.features.failover.failback import Failback
from mpreg_node.features.failover.far_tombstones import FarTombstones
from mpreg_node.features.failover.registration_handoff import RegistrationHandoff
from mpreg_node.features.failover.succession import Succession
from mpreg_node.features.identity.id_conflicts import NodeIdConflicts
from mpreg_node.features.messages.messages import Messages
from mpreg_node.features.probes.probes import Probes
from mpreg_node.features.registry.directory import Directory
from mpreg_node.features.registry.instances import Instances
from mpreg_node.features.registry.owners import Owners
from mpreg_node.features.registry.policies import SERVICE_POLICY
from mpreg_node.features.registry.registrations import RegistrationStore
from mpreg_node.features.registry.registry import NodeRegistry
from mpreg_node.features.registry.stranded import StrandedOwners
from mpreg_node.features.registry.takeover import Takeover
from mpreg_node.features.requests.balancing.balancers import Balancers
from mpreg_node.features.requests.lifecycle.requests import Requests
from mpreg_node.features.requests.lifecycle.suggestions import Suggestions
from mpreg_node.features.requests.numbered.attempts import NumberedAttempts
from mpreg_node.features.requests.numbered.searches import NumberedSearches
from mpreg_node.features.requests.proxies.proxies import Proxies
from mpreg_node.features.requests.routing.hold_policy import HoldPolicy
from mpreg_node.features.requests.routing.locator import Locator
from mpreg_node.features.requests.routing.splits import Splits
from mpreg_node.features.shared.tables import Tables
from mpreg_node.features.spec import AnyFeatureSpec, FeatureContext, FindStrategy
from mpreg_node.features.state.binding_keys import BindingKeys
from mpreg_node.features.state.clock import ClockSync
from mpreg_node.features.state.compaction import Compaction
from mpreg_node.features.state.decisions import Decisions
from mpreg_node.features.state.future_writes import FutureWrites
from mpreg_node.features.state.leases import EventualLeases
from mpreg_node.features.state.lost_values import LostValues
from mpreg_node.features.state.replication import Replication
from mpreg_node.features.state.rival_pools import RivalPools
from mpreg_node.features.state.rollback import Rollback
from mpreg_node.features.state.writes import EventualWrites
from mpreg_node.features.topology.hierarchy import Hierarchy
from mpreg_node.features.topology.vivaldi import RoundTrips
from mpreg_node.kernel.actions import Action
from mpreg_node.kernel.bindings import NodeSettings, PartsOf
from mpreg_node.kernel.feature import Feature
from mpreg_node.kernel.journal import UnreadableRecordError
from mpreg_node.kernel.kernel import Kernel
from mpreg_node.kernel.migration import StrategyMigration
from mpreg_node.kernel.state import NodeState


class NodeCore(Kernel):
    """The machine that drivers run. For a command: `step`, call a feature, `finish`."""

    def __init__(self, settings: NodeSettings, parts_of: PartsOf) -> None:
        state = NodeState(settings, parts_of)
        self.tables = Tables(state)
        self.registrations = RegistrationStore(state)
        self.directory = Directory(state, self.tables, Instances(state))
        if settings.tier != "cluster":  # else its hub forwards their requests
            self.registrations.observers.append(self.directory.instances.on_registration)
        self.registry = NodeRegistry(state, self.registrations, self.directory)
        self.takeover = Takeover(state, self.tables, self.registrations, self.directory)
        self.owners = Owners(state, self.tables, self.registrations, self.directory)
        stranded = StrandedOwners(state, self.tables, self.registrations, self.directory)
        super().__init__(state)
        self.hierarchy = Hierarchy(state)
        self.clock = ClockSync(state)
        self.replication = Replication(state)
        self._future_writes = future_writes = FutureWrites(state, self.clock, self.replication)
        self.clock.on_corrected, self.clock.on_polled = future_writes.on_corrected, future_writes.repair
        policy_of = partial(self.replication.policy, SERVICE_POLICY)
        self.balancers = Balancers(state, self._policy_keys, policy_of)
        self.replication.check_balancer = self.balancers.check
        splits = Splits(state, self.directory.dimensions, self._policy_keys, policy_of)
        locator = Locator(state, self.directory, self.uplink, splits, self.replication.policy, self.balancers)
        self.directory.instances.follows_shares = self.balancers.follows_shares
        self.balancers.observers.append(self.directory.on_balancer)
        services = ClientServices(state, self.registry)
        hold_policy = HoldPolicy(state, self.uplink, self.directory)
        self.requests = Requests(state, locator, hold_policy, Suggestions(state, self.directory), services.serving)
        self.proxies = Proxies(state, self.requests)
        self.attempts = NumberedAttempts(self.proxies)
        self.searches = NumberedSearches(self.proxies.parts, self.attempts)
        self.decisions = Decisions(state, self.replication)
        self.rollback = Rollback(state, self.replication, self.decisions)
        self.compaction = Compaction(state, self.replication, self.decisions, self.rollback)
        self.lost_values = LostValues(state, self.replication, self.decisions)
        rival_pools = RivalPools(state, self.replication, self.decisions, self.lost_values)
        self.leases = EventualLeases(state, self.replication)
        self.writes = EventualWrites(self.replication, self.leases)
        self.puts = ClientPuts(state, self.requests, self.replication, self.writes, self.decisions)
        self.messages = Messages(state, self.tables, self.pacer)
        binding_keys = BindingKeys(state, self.replication, self.decisions, self.messages.fanout.bound)
        self.clients = Clients(state, self.requests, self.registry, services, self.messages, self.replication)
        self.succession = Succession(state, self.joining, self.pools, self.decisions)
        self.round_trips = RoundTrips(state)
        self.failback = Failback(state, self.uplink, self.joining)
        self.probes = Probes(state, self.decisions)
        self.id_conflicts = NodeIdConflicts(
            state, self.pools, self.uplink, self.joining, self.admission, self.probes.reachability
        )
        self.handoff = RegistrationHandoff(state, self.registrations, self.takeover, self.requests)
        far_tombstones = FarTombstones(state, self.registrations, self.requests)
        for feature in (
            self.clock, self.hierarchy, self.replication, self.decisions, self.compaction, self.rollback, self.leases,
            self.registrations, self.directory, self.registry, self.takeover, self.owners, stranded,
            self.messages.fanout.propagation, self.messages, binding_keys, self.requests,
            self.clients, self.succession, self.round_trips, self.failback, self.id_conflicts, far_tombstones,
            self.handoff, self.tables, self.probes, self.proxies, self.requests.scheduler.recalls, splits,
            self.balancers, self.puts, self.lost_values, rival_pools,
        ):  # fmt: skip
            self.add(feature)
        self.plugin_features: dict[str, Feature] = {}
        self.itself = self  # for readers: it bypasses a proxy, such as the recorder's

    def _policy_keys(self) -> list[str]:
        return [it.key for it in self.replication.entries(SERVICE_POLICY.prefix, "federation")]

    def add_plugin_features(
        self, specs: Iterable[AnyFeatureSpec], find: FindStrategy, options: Mapping[str, Any] | None = None
    ) -> None:
        """Create the features of plugins, before the start. `plugin_features` has them by name, except those that
        raise.

        `find` returns an installed strategy.
        """
        self.balancers.find = find
        context = FeatureContext(
            self.state, self.requests, self.registrations, self.replication, self.decisions,
            StrategyMigration(self.state, self.pools), find, self.directory, self.takeover, self.tables, self.messages,
            self.probes, self._future_writes, self.plugin_features, self.balancers, self.searches,
            options or {}, self.lost_values,
        )  # fmt: skip
        for spec in specs:
            try:
                self.plugin_features[spec.name] = spec.create(context)
            except Exception as error:
                self.state.core_errors.add(f"creating the feature {spec.name}", error)

    def _start_features(self) -> None:
        """Start all features. A built-in one that raises stops the node.

        A plugin's is left out, unless it cannot read its journal: the node must not run without those records.
        """
        super()._start_features()
        for name, feature in list(self.plugin_features.items()):
            try:
                feature.start()
                self.add(feature)
            except UnreadableRecordError:
                raise
            except Exception as error:
                self.state.core_errors.add(f"the start of the feature {name}", error)
                del self.plugin_features[name]

    def on_handled(
        self,
        now_ns: int,
        call: str,
        code: str,
        payload: bytes,
        message: str = "",
        *,
        delivered: bool = True,
        headers: bytes = b"",
    ) -> list[Action]:
        """A handler ended: empty `code` for success, else an error's code. If not `delivered`, it did nothing."""
        self.step(now_ns)
        ended = partial(self.requests.on_handled, call, code, payload, message, delivered=delivered, headers=headers)
        self.state.core_errors.attempt("the end of a handler", ended)
        return self.finish()

    def on_checked(
        self,
        now_ns: int,
        cluster: ClusterId,
        error: str,
        poll: int = 0,
        status: ClusterStatus = "unhealthy",
        models: Sequence[str] | None = None,
    ) -> list[Action]:
        """A health check ended: see `CheckHealth`."""
        self.step(now_ns)
        checks = self.registrations.checks
        polled = partial(checks.on_polled, cluster, poll, status, models=models)
        ended = polled if poll else partial(checks.on_checked, cluster)
        self.state.core_errors.attempt("the end of a health check", ended, error)
        return self.finish()
