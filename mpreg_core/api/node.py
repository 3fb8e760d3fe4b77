"""The API of a running node, for a plugin's service and for a program that embeds the node.

The HTTP API, the demo and `mpreg_node.Node` use the same methods. What they return is a copy and does not change later.
Commands end in bounded time, or raise an `MpregError`.
"""

from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Any, Literal, Protocol

from msgspec import Struct

from mpreg_core.api.affinity import Affinity
from mpreg_core.api.catalog import Catalog, InstanceStatus, Service
from mpreg_core.api.clusters import Candidate, Cluster, Coordinates
from mpreg_core.api.identity import Principal
from mpreg_core.api.members import PoolSeen
from mpreg_core.api.members import Status as MemberStatus
from mpreg_core.api.messages import Body, Json, Message, MessagesApi, Payload, Value, typed_node_request
from mpreg_core.api.state import DEFAULT_SCOPE, Decision, Scope, StateApi
from mpreg_core.api.traces import TraceView
from mpreg_core.contracts.consensus import CatchUp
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


class PoolStatus(Struct, frozen=True, omit_defaults=True):
    """One pool of the node: how many members have each status, and which strategy runs for each family.

    `catch_up` is set while the node fetches decisions or keys of the pool that it lacks.
    """

    id: PoolId
    tier: PoolTier
    members: int
    alive: int
    suspect: int
    failed: int
    left: int
    hub: NodeId | None
    strategies: dict[Family, str]
    catch_up: CatchUp | None = None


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


type AddedCheck = Callable[[Mapping[str, Check]], Check]
"""A check that a program adds to its node's own checks. It gets these, by name."""


class HealthReport(Struct, frozen=True):
    """The node's health, as `GET /health` shows it: the status of the worst check, or `draining`."""

    status: Health
    checks: dict[str, Check]


class FindingView(Struct, frozen=True, omit_defaults=True):
    """A problem in the federation. `where` is a node, a pool, a service or a region; `since` wall-clock seconds.

    `kind` is the rule that found it: a name for scripts, which stays the same. `symptoms` are the findings that this
    one explains. Each of them has the kind of this one as its `cause`.
    """

    severity: Literal["critical", "warning"]
    what: str
    where: str
    since: float
    affects: str
    do: str
    kind: str
    symptoms: tuple[FindingView, ...] = ()
    cause: str = ""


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
    messages: int = 0


class Reloaded(Struct, frozen=True):
    """The result of a reload. `changed` names the keys that have a new value. `waiting` names those that change at the
    next start, and why.
    """

    changed: list[str]
    waiting: dict[str, str]


class ShortcutView(Struct, frozen=True):
    """A `path` that a `share` of the steady requests takes now, instead of the hubs of the `tree`."""

    path: list[NodeId]
    share: float
    tree: list[NodeId]


class RouteView(Struct, frozen=True):
    """The route of a request, as far as this node decides it. The next pools decide the rest.

    If not `is_known`, this node does not know the target. The request would go to a hub that may know it.

    `shortcuts` are those of this node's steady requests. `no_shortcut` says why they do not go directly. `clients` has
    the same for each client with steady requests; an empty text means that the client goes directly.
    """

    to: str
    next_hop: NodeId | None
    pool: PoolId
    cost_ms: float
    alternatives: list[NodeId]
    reason: str
    is_known: bool = True
    shortcuts: list[ShortcutView] = []
    no_shortcut: str = ""
    clients: dict[str, str] = {}


class OperationsApi(Protocol):
    """Diagnosis of the whole federation, as methods of `NodeApi`.

    They need the built-in plugin `operations`, and raise `NotFoundError` if it is blocked.

    Example::

        is_critical = any(finding.severity == "critical" for finding in node.findings())
    """

    def findings(self) -> Sequence[FindingView]:
        """List the known problems of the whole federation, as `mpreg doctor` does.

        :returns: each `FindingView`: the causes, the most severe first, and then their symptoms, which have a `cause`.
            The warnings that a faulty link explains are only in its `symptoms`.

        Example::

            for finding in node.findings():
                print(finding.severity, finding.what, finding.do)
        """

    async def federation(self) -> Sequence[PoolSeen]:
        """List all pools of the federation, as their hubs report them. For an unreachable hub, its last report counts.

        :returns: a `PoolSeen` for each pool, with its members.

        Example::

            sizes = {pool.id: len(pool.members) for pool in await node.federation()}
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
        tags: Mapping[str, str] | None = None,
        key: str | None = None,
        headers: Mapping[str, str] | None = None,
        priority: int | None = None,
        wait_for_ready: bool = False,
        identity: Principal | None = None,
    ) -> TraceView:
        """Send a request, and report the time spent at each hop. A failed request is an outcome, and raises nothing.

        :param service: the name of the service.
        :param payload: bytes or a JSON value.
        :param target: the id of a node or an instance that must serve the request.
        :param timeout: the deadline, in seconds.
        :param idempotent: the request may be retried.
        :param hedge: seconds after which a second instance gets the request.
        :param tags: the tags that the instance must have.
        :param key: requests with the same key reach the same instance.
        :param headers: text for the handler, beside the payload.
        :param priority: from -10 to 10. Under overload, a higher one goes first.
        :param wait_for_ready: if the service has no instance, wait for one until the deadline.
        :param identity: the caller that the handler sees.
        :returns: the `TraceView`.
        :raises PayloadTooLargeError: the payload is too large.

        Example::

            trace = await node.trace("billing.total", {"items": [1, 2]})
            assert trace.outcome == "ok"
        """

    def traces(self) -> Sequence[TraceView]:
        """List the latest slow and failed requests that originated at this node.

        :returns: each `TraceView`, the newest first.

        Example::

            failed = [trace for trace in node.traces() if trace.outcome != "ok"]
        """

    def settings(self) -> Sequence[Setting]:
        """List the effective configuration. Secrets are hidden.

        :returns: a `Setting` for each key, with the source of its value.

        Example::

            sources = {setting.key: setting.source for setting in node.settings()}
        """

    async def gossip_test(self, *, timeout: float = 5.0) -> dict[str, Any]:
        """Gossip a test message in the node's pools, and measure its propagation.

        :param timeout: seconds to wait for all members.
        :returns: a dict with `id`, `reached`, `of` and `seconds`.

        Example::

            spread = await node.gossip_test()
            assert spread["reached"] == spread["of"]
        """


class NodeApi(MessagesApi, OperationsApi, Protocol):
    """A running node, from `Node`. It has the methods of `Federation` and `OperationsApi`, and those below.

    Example::

        reply = await node.request("billing.total", {"items": [1, 2]})
        print(node.status().node.id, reply.path)
    """

    @property
    def state(self) -> StateApi:
        """The replicated key-value store: a `StateApi`.

        Example::

            await node.state.put("flags/beta", False)
        """

    @typed_node_request
    async def request(
        self,
        service: str,
        payload: Payload,
        *,
        reply: Any = None,
        target: str | None = None,
        timeout: float = 5.0,
        idempotent: bool = False,
        hedge: float | None = None,
        trace: str = "",
        inherit_deadline: bool = True,
        tags: Mapping[str, str] | None = None,
        key: str | None = None,
        headers: Mapping[str, str] | None = None,
        priority: int | None = None,
        wait_for_ready: bool = False,
        affinity: Affinity | None = None,
        identity: Principal | None = None,
    ) -> Any:
        """Send a request as a client does, perhaps for a caller that this node has authenticated and authorized.

        :param service: the name of the service.
        :param payload: bytes, a JSON value or an object.
        :param reply: the type of the reply's payload.
        :param target: the id of a node or an instance that must serve the request.
        :param timeout: the deadline, in seconds.
        :param idempotent: the request may be retried.
        :param hedge: seconds after which a second instance gets the request.
        :param trace: a W3C `traceparent`.
        :param inherit_deadline: a handler's request ends by the handler's deadline.
        :param tags: the tags that the instance must have.
        :param key: requests with the same key reach the same instance.
        :param headers: text for the handler, beside the payload.
        :param priority: from -10 to 10. Under overload, a higher one goes first.
        :param wait_for_ready: if the service has no instance, wait for one until the deadline.
        :param affinity: the prefixes of its prompt, for the balancer.
        :param identity: the caller that the handler sees.
        :returns: the `Reply`, or with `reply` its payload.
        :raises RequestError: the request failed.

        Example::

            from mpreg_core import Principal

            await node.request("billing.total", {"items": [1, 2]}, identity=Principal("ada", ("operator",)))
        """

    async def publish(
        self,
        topic: str,
        payload: Payload,
        *,
        at_least_once: bool = False,
        allow_no_receivers: bool = False,
        headers: Mapping[str, str] | None = None,
        identity: Principal | None = None,
    ) -> Message:
        """Publish as a client does, perhaps for a caller that this node has authenticated and authorized.

        :param topic: words with dots between them.
        :param payload: bytes, a JSON value or an object.
        :param at_least_once: each hop stores the message until the next hop has it.
        :param allow_no_receivers: such a message may have no subscriber.
        :param headers: text for the subscribers, beside the payload.
        :param identity: the publisher that subscribers see.
        :returns: the `Message`.
        :raises PayloadTooLargeError: the payload is too large.

        Example::

            await node.publish("orders.paid", {"id": 7})
        """

    def status(self) -> Status:
        """Describe this node, as `GET /api/status` does.

        :returns: the node, its pools, its parent hub and its children.

        Example::

            assert node.status().node.state == "ready"
        """

    def members(self) -> Sequence[MemberView]:
        """List the members of this node's pools.

        :returns: a `MemberView` for each, sorted by pool and id.

        Example::

            statuses = {view.member.id: view.member.status for view in node.members()}
        """

    def health(self) -> HealthReport:
        """Run the health checks, as `GET /health` does.

        The checks are `gossip_protocol`, `membership_protocol`, `consensus_manager`, `transport`, `storage`,
        `journals`, `certificates`, `hub`, `clock` and `reachability`.

        :returns: a `HealthReport`, whose `status` is that of the worst check, or `draining`.

        Example::

            failing = [name for name, check in node.health().checks.items() if check.status != "healthy"]
        """

    def feature(self, name: str) -> Any:
        """Get the API of a plugin's feature.

        :param name: the name of the feature.
        :returns: the object that the feature's `FeatureSpec.api` made.
        :raises NotFoundError: the feature is not installed, or is blocked.

        Example::

            operations = node.feature("operations")
        """

    def add_check(self, name: str, check: AddedCheck) -> None:
        """Add a health check, or replace the one with this name. If the check raises, the node is unhealthy.

        :param name: the name under which `health` reports it.
        :param check: a function that gets the built-in checks by name, and returns a `Check`. It must not block.

        Example::

            node.add_check("database", lambda checks: Check("healthy", {"connections": 4}))
            assert node.health().checks["database"].status == "healthy"
        """

    def ready(self) -> bool:
        """Check readiness. `GET /readyz` does this, and also waits for the node's listeners.

        :returns: True if the node has joined its pools and accepts requests. A node of tier `cluster` also needs a hub.

        Example::

            while not node.ready():
                await anyio.sleep(0.1)
        """

    def hubs(self) -> Sequence[HubView]:
        """List the hubs of all tiers that this node knows, without a network call.

        :returns: a `HubView` for each, those of the node's lowest pool first.

        Example::

            regions = {hub.region for hub in node.hubs()}
        """

    async def fetch_hubs(self) -> Sequence[HubView]:
        """As `hubs`, but a node of a local pool fetches the `clusters` and `services` of each from its hub.

        :returns: a `HubView` for each hub.

        Example::

            services = {hub.id: hub.services for hub in await node.fetch_hubs()}
        """

    def gossip_stats(self) -> dict[str, Any]:
        """Report the state of gossip.

        :returns: the counters and queue lengths of each pool, as JSON.

        Example::

            print(node.gossip_stats())
        """

    def consensus_status(self) -> dict[str, Any]:
        """Report the state of the consensus engines.

        :returns: the strategy, voters, quorum, leader and open proposals of each pool, as JSON.

        Example::

            print(node.consensus_status())
        """

    def counters(self) -> Mapping[tuple[str, tuple[tuple[str, str], ...]], float]:
        """Read the node's counters and gauges.

        :returns: a mapping from (metric name, sorted label pairs) to the value.

        Example::

            requests = sum(value for (name, _), value in node.counters().items() if name == "mpreg_requests_total")
        """

    async def propose(
        self, key: str, value: Value, *, scope: Scope = DEFAULT_SCOPE, timeout: float | None = None, wait: bool = True
    ) -> Decision:
        """Propose a value for a key, as `Federation.propose` does, optionally without waiting.

        :param key: the key to write.
        :param value: a JSON value, a dataclass, a msgspec Struct or a pydantic model.
        :param scope: the scope whose pool votes. The default is `federation.default_scope`.
        :param timeout: seconds to wait for a quorum. The default is the engine's `proposal_timeout`.
        :param wait: if False, and this node is a member of that pool, return immediately.
        :returns: the `Decision`. Its `status` is `committed` or `rejected`, or `pending` without `wait`.
        :raises NoQuorumError: no quorum responded in time. The proposal may still commit.
        :raises OverloadedError: too many proposals are open.

        Example::

            decision = await node.propose("max_queue", 500, wait=False)
            print(decision.id, decision.status)
        """

    def proposals(self) -> Sequence[Decision]:
        """List the open and recently completed proposals of the node's pools.

        :returns: a `Decision` for each.

        Example::

            pending = [each.id for each in node.proposals() if each.status == "pending"]
        """

    async def vote(self, proposal: str, yes: bool) -> Decision:
        """Cast this node's vote on a proposal manually. If the node has voted already, nothing changes.

        :param proposal: the `Decision.id`.
        :param yes: the vote.
        :returns: the `Decision` after the vote.
        :raises NotFoundError: the node does not know this proposal.

        Example::

            decision = await node.propose("maintenance", True, wait=False)
            await node.vote(decision.id, yes=True)
        """

    async def register(self, cluster: Cluster) -> Cluster:
        """Register an instance with this hub or the hub above. Raises `InvalidInputError` or `UnavailableError`."""

    async def deregister(self, cluster: str) -> None:
        """Remove a registered instance, whichever hub has it. Raises `NotFoundError`."""

    async def heartbeat(
        self, cluster: str, *, load: float | None = None, status: str | None = None, check: str = "", output: str = ""
    ) -> Cluster:
        """Send the heartbeat of a registered instance, whichever hub has it. Raises `NotFoundError`."""

    async def maintenance(self, cluster: str, reason: str | None) -> Cluster:
        """Take a registered instance out of rotation, or with None put it back. Raises `NotFoundError`."""

    async def set_tags(self, cluster: str, tags: dict[str, str]) -> Cluster:
        """Replace the tags of a registered instance, at whichever node has it.

        :param cluster: the id of the registered application.
        :param tags: all its new tags.
        :returns: the updated `Cluster`.
        :raises NotFoundError: no node has this id.

        Example::

            await node.register(Cluster(id="db-1", services=["db"]))
            await node.set_tags("db-1", {"role": "primary"})
        """

    def topology(self) -> dict[str, Any]:
        """Describe the topology that this node knows, without a network call.

        :returns: a dict with `nodes`, `edges`, `pools` and `clusters`.

        Example::

            print(len(node.topology()["nodes"]), "nodes")
        """

    def registry_status(self) -> dict[str, Any]:
        """Count the registrations that this node knows, without a network call.

        :returns: the numbers of instances, services and hubs by region, as JSON.

        Example::

            print(node.registry_status())
        """

    def clusters(self) -> Sequence[Cluster]:
        """List the registered instances whose full records this node has.

        :returns: each `Cluster`, sorted by id.

        Example::

            unhealthy = [cluster.id for cluster in node.clusters() if cluster.status == "unhealthy"]
        """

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
        """Explain the first hop of a route, without sending anything.

        :param to: a node, instance, service or region.
        :param policy: the metric: `optimal` (latency), `fastest` (hops), `balanced` (load) or `geographic` (distance).
        :returns: a `RouteView` with the next hop, its cost, the alternatives and the reason.
        :raises NoRouteError: there is no route.

        Example::

            route = node.route("billing.total")
            print(route.next_hop, route.reason)
        """

    recent: Any
    """The latest events with their numbers: an `EventRing`."""

    def events(self, *kinds: type[Event]) -> AbstractAsyncContextManager[AsyncIterator[Occurrence]]:
        """Stream the node's events from now on. A slow consumer loses the oldest.

        :param kinds: event classes from `mpreg_core`. The default is all events.
        :returns: a context manager that yields an iterator of `Occurrence`.

        Example::

            async with node.events(StateChanged) as events:
                await node.state.put("deploy/stage", "canary")
                async for occurrence in events:
                    print(occurrence.event.key)
                    break
        """

    async def drain(self) -> None:
        """Start draining: accept no new requests, and finish those in flight. It does not wait; see `remaining`.

        Example::

            await node.drain()
            assert not node.ready()
        """

    def remaining(self) -> Remaining:
        """Report the progress of a drain.

        :returns: the requests, clients, nodes, instances and leaderships that must still finish or move.

        Example::

            print(node.remaining().requests, "requests in flight")
        """

    async def resume(self) -> None:
        """End a drain, and accept requests again. A node that is shutting down goes on draining.

        Example::

            await node.drain()
            await node.resume()
        """

    async def reload(self) -> Reloaded:
        """Reload the configuration. Keys that need no restart take effect immediately.

        :returns: the keys that changed, and those that wait for a restart.
        :raises ConfigProblems: the new configuration is invalid. Nothing has changed.
        :raises InvalidInputError: the `Node` has no `read` function; use `Node.change`.

        Example::

            async with Node(load_config("hub.yaml"), read=lambda: load_config("hub.yaml")) as node:
                assert (await node.reload()).changed == []
        """

    async def shutdown(self) -> None:
        """Drain the node, and request its stop. It returns when the drain has begun.

        Under `mpreg run`, the node then leaves its pools and exits. An embedded node stops when its context ends.

        Example::

            await node.shutdown()
        """
