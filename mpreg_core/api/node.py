"""The API of a running node, for a plugin's service and for a program that embeds the node.

The HTTP API, the demo and `mpreg_node.Node` use the same methods. What they return is a copy and does not change later.
Commands end in bounded time, or raise an `MpregError`.
"""

import warnings
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Any, Literal, Protocol, TypeAlias

from msgspec import Struct

from mpreg_core.api.catalog import Catalog, InstanceStatus, Service
from mpreg_core.api.clusters import Candidate, Cluster, Coordinates
from mpreg_core.api.members import PoolSeen
from mpreg_core.api.members import Status as MemberStatus
from mpreg_core.api.messages import Body, Json, MessagesApi, Value
from mpreg_core.api.state import DEFAULT_SCOPE, Decision, Scope, StateApi
from mpreg_core.api.traces import TraceView
from mpreg_core.contracts.events import Event, Occurrence
from mpreg_core.contracts.members import Member
from mpreg_core.contracts.router import Policy
from mpreg_core.ids import Family, NodeId, PoolId, PoolTier, Region, Tier

Health = Literal["healthy", "degraded", "unhealthy", "draining"]


class NodeStatus(Struct, frozen=True):
    """The node itself. `state` is starting, joining, ready, draining or stopped.

    `routing` is where clients connect, as `host:port`. `stands_by_for` is the hub that this node replaces if it fails.
    `default_scope` is the scope of a key if the caller names none.
    """

    id: NodeId
    region: Region
    hub_tier: Tier
    incarnation: int
    uptime_seconds: float
    version: str
    state: str
    federation: str
    coordinates: Coordinates | None
    routing: str = ""
    stands_by_for: NodeId | None = None
    default_scope: Scope = "federation"


class PoolStatus(Struct, frozen=True):
    """One pool of the node: how many members have each status, and which strategy runs for each family."""

    id: PoolId
    tier: PoolTier
    members: int
    alive: int
    suspect: int
    failed: int
    left: int
    hub: NodeId | None
    strategies: dict[Family, str]


class Status(Struct, frozen=True):
    """`GET /api/status`. `hub_trouble` says why the node has no parent hub, and what it tries. Empty if it has one."""

    node: NodeStatus
    pools: list[PoolStatus]
    parent_hub: NodeId | None
    children: list[NodeId]
    hub_trouble: list[str] = []


class MemberView(Struct, frozen=True):
    """A member of a pool, and what this node measured about it. `since`: wall-clock seconds of the last change."""

    pool: PoolId
    member: Member
    rtt_ns: int | None
    since: float
    rtt_estimate_ns: int | None = None  # by network coordinates


class HubView(Struct, frozen=True):
    """A hub, with a summary of its subtree: the numbers of `children` and `clusters`, and the failed nodes.

    `children` and `clusters` are None if this node only knows where the hub is. A node of a local pool is not told of
    `clusters` and `services`, and has to fetch them (`NodeApi.fetch_hubs`).
    """

    id: NodeId
    tier: Tier
    region: Region
    status: MemberStatus
    draining: bool
    coordinates: Coordinates | None
    parent: NodeId | None
    children: int | None
    clusters: int | None
    services: tuple[str, ...]
    failed: tuple[NodeId, ...]


class Check(Struct, frozen=True):
    """One health check."""

    status: Health
    details: dict[str, Any]


AddedCheck: TypeAlias = Callable[[Mapping[str, Check]], Check]
"""A check that a program adds to its node's own checks. It gets these, by name."""


class HealthReport(Struct, frozen=True):
    """The node's health, as `GET /health` shows it: the status of the worst check, or `draining`."""

    status: Health
    checks: dict[str, Check]


class FindingView(Struct, frozen=True):
    """Something that is wrong in the federation. `where` is a node or a pool; `since` wall-clock seconds.

    `kind` is the rule that found it: a name for scripts, which stays the same.
    """

    severity: Literal["critical", "warning"]
    what: str
    where: str
    since: float
    affects: str
    do: str
    kind: str


class Setting(Struct, frozen=True, omit_defaults=True):
    """A key of the configuration, its effective value, and its source: `hub.yaml:12`, `--set`, `default`.

    `waits`: the file has another value now, and the node takes it at its next start. It says why. A secret is `***`.
    """

    key: str
    value: Json
    source: str
    waits: str = ""


class Remaining(Struct, frozen=True, omit_defaults=True):
    """The work that a draining node still has, and that can end or move elsewhere. Empty fields are left out."""

    requests: int = 0
    clients: int = 0
    nodes: list[NodeId] = []
    clusters: list[str] = []
    leads: list[PoolId] = []


class Reloaded(Struct, frozen=True):
    """The result of a reload. `changed` names the keys that have a new value. `waiting` names those that change at the
    next start, and why.
    """

    changed: list[str]
    waiting: dict[str, str]


class RouteView(Struct, frozen=True):
    """The route of a request, as far as this node decides it. The next pools decide the rest.

    If not `is_known`, this node does not know the target. The request would go to a hub that may know it.
    """

    to: str
    next_hop: NodeId | None
    pool: PoolId
    cost_ms: float
    alternatives: list[NodeId]
    reason: str
    is_known: bool = True


class OperationsApi(Protocol):
    """Diagnosis and overview of a federation: the node's feature `operations`.

    Without it, these methods raise `NotFoundError`.
    """

    def findings(self) -> Sequence[FindingView]:
        """Return the problems anywhere in the federation that this node knows of, the most severe first."""

    async def federation(self) -> Sequence[PoolSeen]:
        """Return all pools of the federation, as their hubs report them. For a hub that does not respond, its last
        report counts.
        """

    async def trace(
        self,
        service: str,
        payload: Body,
        *,
        target: str | None = None,
        timeout: float = 5.0,
        idempotent: bool = False,
        hedge: float | None = None,
    ) -> TraceView:
        """Send a request, and report the time spent at each hop. An error is an outcome, and is not raised.

        Raises `InvalidInputError` or `PayloadTooLargeError` if the request cannot begin.
        """

    def traces(self) -> Sequence[TraceView]:
        """The latest slow and failed requests that began at this node, the newest first."""

    def settings(self) -> Sequence[Setting]:
        """The effective configuration, with the source of each value. Secrets are hidden."""

    async def gossip_test(self, *, timeout: float = 5.0) -> dict[str, Any]:
        """Send a test message to the node's pools. Returns `{"id", "reached", "of", "seconds"}`."""


class NodeApi(MessagesApi, OperationsApi, Protocol):
    """A running node. It also has the methods of `MessagesApi` and `OperationsApi`."""

    @property
    def state(self) -> StateApi:
        """The replicated keys."""

    def status(self) -> Status:
        """This node, its pools, and the hubs above and below it."""

    def members(self) -> Sequence[MemberView]:
        """The members of all pools of this node, sorted by pool and id."""

    def health(self) -> HealthReport:
        """The checks of the node.

        They are `gossip_protocol`, `membership_protocol`, `consensus_manager`, `transport`, `storage`, `certificates`,
        `hub`, `clock` and `reachability`.
        """

    def feature(self, name: str) -> Any:
        """Return the API of a plugin's feature. Raises `NotFoundError`, which says what to install."""

    def add_check(self, name: str, check: AddedCheck) -> None:
        """Add a check to the node's health. If there is one with this name, replace it. The check must be quick.

        If the check raises, the node is unhealthy.
        """

    def ready(self) -> bool:
        """True if the node has joined its pools and accepts requests. A node of tier `cluster` also needs a hub."""

    def hubs(self) -> Sequence[HubView]:
        """The hubs that this node knows in all tiers, those of its lowest pool first."""

    async def fetch_hubs(self) -> Sequence[HubView]:
        """As `hubs`. A node of a local pool asks its hub which clusters and services are below each."""

    def gossip_stats(self) -> dict[str, Any]:
        """Return the gossip counters and queue lengths of each pool."""

    def consensus_status(self) -> dict[str, Any]:
        """Return the state of each pool's consensus engine: strategy, voters, quorum, leader and open proposals."""

    def counters(self) -> Mapping[tuple[str, tuple[tuple[str, str], ...]], float]:
        """Every counter and gauge of the node: (metric name, sorted label pairs) -> value."""

    async def propose(
        self, key: str, value: Value, *, scope: Scope = DEFAULT_SCOPE, timeout: float | None = None, wait: bool = True
    ) -> Decision:
        """Propose a value in the pool of a scope, and wait for the end. If not `wait`, return at once.

        The answer's `status` is `committed` or `rejected`. Raises `NoQuorumError` if too few voters answer in time,
        `InvalidInputError` if this node cannot reach the scope, `UnavailableError` or `OverloadedError`.
        """

    def proposals(self) -> Sequence[Decision]:
        """The open and recently completed proposals of the node's pools."""

    async def vote(self, proposal: str, yes: bool) -> Decision:
        """Vote for this node. Raises `NotFoundError`."""

    async def register(self, cluster: Cluster) -> Cluster:
        """Register a cluster with this hub, or with the hub above. Raises `InvalidInputError` or `UnavailableError`."""

    async def deregister(self, cluster: str) -> None:
        """Remove a registered cluster, whichever hub has it. Raises `NotFoundError`."""

    async def heartbeat(self, cluster: str, *, load: float | None = None, status: str | None = None) -> Cluster:
        """Say that a registered cluster is alive, whichever hub has it. Raises `NotFoundError`."""

    async def register_cluster(self, cluster: Cluster) -> Cluster:
        """Deprecated: use `register`."""
        _warn_renamed("register_cluster", "register")
        return await self.register(cluster)

    async def deregister_cluster(self, cluster: str) -> None:
        """Deprecated: use `deregister`."""
        _warn_renamed("deregister_cluster", "deregister")
        await self.deregister(cluster)

    async def heartbeat_cluster(self, cluster: str, *, load: float | None = None, status: str | None = None) -> Cluster:
        """Deprecated: use `heartbeat`."""
        _warn_renamed("heartbeat_cluster", "heartbeat")
        return await self.heartbeat(cluster, load=load, status=status)

    def topology(self) -> dict[str, Any]:
        """Return the `nodes`, `edges`, `pools` and `clusters` that this node knows, without asking its hub."""

    def registry_status(self) -> dict[str, Any]:
        """Return the clusters, services and hubs that this node knows, counted by region, without asking its hub."""

    def clusters(self) -> Sequence[Cluster]:
        """The clusters that this node knows in full, sorted by id."""

    async def discover(self, service: str, *, near: Coordinates | None = None, limit: int = 10) -> Sequence[Candidate]:
        """The instances of a service, in the order in which requests prefer them; with `near`, from that place."""

    async def catalog(
        self,
        name: str = "",
        *,
        tags: Sequence[str] = (),
        region: str = "",
        status: InstanceStatus | None = None,
        after: str = "",
        limit: int = 500,
    ) -> Catalog:
        """One page of the federation's services with their instances: `limit` services after the name `after`.

        `name` is that of one service, or the id of one instance. Only instances are listed that have all `tags`, each
        given as `name` or `name=value`, and the `region` and the `status`. Raises `NotFoundError` for a name, a tag or
        a region that is unknown.
        """

    async def services(
        self, name: str = "", *, tags: Sequence[str] = (), region: str = "", status: InstanceStatus | None = None
    ) -> Sequence[Service]:
        """The services of all pages of `catalog`."""

    def watch_services(
        self, name: str = "", *, tags: Sequence[str] = (), region: str = "", status: InstanceStatus | None = None
    ) -> AbstractAsyncContextManager[AsyncIterator[Sequence[Service]]]:
        """Yield the result of `services`, then again after each change."""

    def route(self, to: str, policy: Policy = "optimal") -> RouteView:
        """Return the route to a node, cluster, service or region. Raises `NoRouteError`."""

    recent: Any
    """The latest events with their numbers: an `EventRing`."""

    def events(self, *kinds: type[Event]) -> AbstractAsyncContextManager[AsyncIterator[Occurrence]]:
        """All events from now on, or those of some kinds. If you read too slowly, you lose the oldest ones."""

    async def drain(self) -> None:
        """Accept no new requests, finish those in flight, and notify the pools. A second call does nothing."""

    def remaining(self) -> Remaining:
        """Return the work that can still end or move elsewhere before the node stops."""

    async def resume(self) -> None:
        """Accept requests again after a drain."""

    async def reload(self) -> Reloaded:
        """Reload the configuration. Keys that need no restart take effect immediately.

        If the new configuration is wrong, raise `ConfigProblems`, and change nothing. Raise `InvalidInputError` at a
        node that a program runs: the program decides about the configuration.
        """

    async def shutdown(self) -> None:
        """Drain, leave the pools gracefully, and stop. Returns when this has begun."""


def _warn_renamed(old: str, new: str) -> None:
    # The caller is above this function, the method, and the wrapper of `explains_wrong_calls`.
    warnings.warn(f"NodeApi.{old} is deprecated: use NodeApi.{new}", DeprecationWarning, stacklevel=4)
