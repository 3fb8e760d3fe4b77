"""Queries, bodies and responses, beside the core's own records.

Names and shapes are the contract with clients. Class names and docstrings appear in the OpenAPI document.
"""

from typing import Annotated, Literal

from msgspec import UNSET, Meta, Struct, UnsetType

from mpreg_core import (
    DEFAULT_SCOPE,
    LEASE_S_MAX,
    LEASE_S_MIN,
    Candidate,
    Cluster,
    Consistency,
    Coordinates,
    FindingView,
    HealthCheck,
    Json,
    NodeStatus,
    Policy,
    PoolSeen,
    PoolStatus,
    ProxyOptions,
    Remaining,
    Scope,
    Setting,
    ShortcutView,
    StateEntry,
)
from mpreg_core.api.members import Happening
from mpreg_core.limits import STATE_KEY_BYTES_MAX

KeyScope = Annotated[Scope, Meta(description="If left out, the node's `federation.default_scope` applies.")]
Timeout = Annotated[float, Meta(gt=0, le=300)]
Wait = Annotated[float, Meta(ge=0, le=60)]
"""Seconds of a long poll."""
Key = Annotated[str, Meta(min_length=1, max_length=STATE_KEY_BYTES_MAX)]
Name = Annotated[str, Meta(min_length=1, max_length=256)]
HealthWord = Literal["healthy", "degraded", "unhealthy"]


class Input(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Base of queries and bodies: what is not known is refused."""


class Nothing(Input, frozen=True):
    """No query, or no body."""


# health


class Alive(Struct, frozen=True):
    """The process responds."""

    status: str


class Ready(Struct, frozen=True):
    """Whether the node accepts requests; `hub_trouble` says why it has no hub.

    `state` is its lifecycle state, or `no_hub` or `not_listening` if it is not ready for that reason. `not_listening`
    names the listeners that are starting.
    """

    ready: bool
    state: str
    hub_trouble: list[str] | UnsetType = UNSET
    not_listening: list[str] | UnsetType = UNSET


# the node and its pools


class DoctorAnswer(Struct, frozen=True):
    """The problems in the federation that this node knows of."""

    findings: list[FindingView]


class FederationAnswer(Struct, frozen=True):
    """All pools of the federation, each as one of its members saw it."""

    pools: list[PoolSeen]


class FederationEventsAnswer(Struct, frozen=True):
    """Recent events of other hubs, oldest first: failures, joins, failovers, registrations and circuit breakers."""

    events: list[Happening]


class DrainAnswer(Struct, frozen=True):
    """The node's lifecycle state, and its remaining work."""

    state: str
    left: Remaining


class SettingsAnswer(Struct, frozen=True):
    """The effective configuration: each key that is set, in the order of the file."""

    settings: list[Setting]


class StatusAnswer(Struct, frozen=True):
    """The node, its pools, and the hubs above and below it."""

    node: NodeStatus
    pools: list[PoolStatus]
    parent_hub: str | None
    children: list[str]
    hub_trouble: list[str] = []


class ToleranceQuery(Input, frozen=True):
    """Only the loss of this node, zone or region."""

    without: str = ""


class MembersQuery(Input, frozen=True):
    """Only the members of a pool, or with a status."""

    pool: str | None = None
    status: Literal["alive", "suspect", "failed", "left"] | None = None


class Ports(Struct, frozen=True):
    """A member's port of each plane and its HTTP API; 0 where it is not known."""

    gossip: int
    membership: int
    consensus: int
    routing: int
    http: int


class NetworkAnswer(Struct, frozen=True):
    """Network coordinates (Vivaldi): two nodes are as far apart as their points, plus both heights.

    `error` is the recent relative error of the estimates: 0.1 is 10 %.
    """

    position_ms: tuple[float, float, float]
    height_ms: float
    error: float


class MemberAnswer(Struct, frozen=True, kw_only=True):
    """A member of one pool. `address` is host and membership port; `since` the time of its last change.

    `rtt_ms` was measured last; `rtt_estimate_ms` is computed from the network coordinates of both nodes.
    """

    id: str
    pool: str
    status: Literal["alive", "suspect", "failed", "left"]
    incarnation: int
    hub_tier: Literal["global", "regional", "local", "cluster"]
    region: str
    coordinates: Coordinates | None
    address: str
    ports: Ports
    rtt_ms: float | None
    since: float
    parent: str | None
    version: str
    draining: bool
    load: float
    tags: dict[str, str]
    rtt_estimate_ms: float | None
    network: NetworkAnswer | None


class MembersAnswer(Struct, frozen=True):
    """The members, sorted by pool and id."""

    members: list[MemberAnswer]


class RoutesQuery(Input, frozen=True):
    """`to` is a node, instance, service or region."""

    to: Name
    policy: Policy = "optimal"


class RouteAnswer(Struct, frozen=True):
    """The first hop of a route: `path` is this node and the next hop, or the busiest of the `shortcuts`.

    `no_shortcut` says why steady requests do not go directly. `clients` has the same for each client with steady
    requests; an empty text means that the client goes directly.
    """

    to: str
    path: list[str]
    next_hop: str | None
    pool: str
    cost_ms: float
    alternatives: list[str]
    reason: str
    shortcuts: list[ShortcutView] = []
    no_shortcut: str = ""
    clients: dict[str, str] = {}


# gossip


class SpreadAnswer(Struct, frozen=True):
    """How many members a test message reached, of how many, in how many seconds."""

    id: str
    reached: int
    of: int
    seconds: float


# consensus


class ProposeQuery(Input, frozen=True):
    """Whether to wait for the outcome of the proposal."""

    wait: bool = True


class ProposeBody(Input, frozen=True):
    """A proposal. Without `timeout`, the configured timeout applies."""

    key: Key
    value: Json
    scope: KeyScope = DEFAULT_SCOPE
    timeout: Timeout | None = None


class VoteBody(Input, frozen=True):
    """A manual vote for this node."""

    vote: bool | Literal["yes", "no"]


class ProposalAnswer(Struct, frozen=True):
    """A proposal, and the pool that decides. `threshold` is the quorum, as a share of its voters."""

    id: str
    key: str
    value: Json
    proposer: str
    status: str
    votes: dict[str, bool]
    threshold: float
    needed: int
    voters: int
    created: float
    decided: float | None
    pool: str


class ProposalsAnswer(Struct, frozen=True):
    """The open and recently completed proposals."""

    proposals: list[ProposalAnswer]


class Tally(Struct, frozen=True):
    """Votes cast."""

    yes: int
    no: int


class VotesAnswer(Struct, frozen=True):
    """Statistics over the proposals known here: counts by status, and votes by voter."""

    proposals: int
    by_status: dict[str, int]
    voters: dict[str, Tally]


# state


class StateQuery(Input, frozen=True):
    """The scope of a key, and the consistency. By default, that is the key's own, and linearizable for a new key."""

    scope: KeyScope = DEFAULT_SCOPE
    consistency: Consistency | None = None


class StateListQuery(Input, frozen=True):
    """Entries whose key begins with `prefix`, after the key `after`, at most `limit`. Large values shorten a page.

    A list needs a quorum, unless `consistency` is `eventual`.
    """

    prefix: str = ""
    scope: Scope | None = None
    after: str = ""
    limit: Annotated[int, Meta(ge=1, le=10_000)] = 10_000
    consistency: Consistency | None = None


class DeleteQuery(StateQuery, frozen=True):
    """With `if_version`, delete only if the entry still has this version."""

    if_version: str | None = None


class WatchQuery(Input, frozen=True):
    """The scope of the key. With `prefix`, the key is a prefix.

    `since` is the revision of an earlier response of this node: the stream has only later changes. Without it, the
    stream starts with the current entries.
    """

    scope: KeyScope = DEFAULT_SCOPE
    since: Annotated[int, Meta(ge=0)] | None = None
    prefix: bool = False


class PutBody(Input, frozen=True):
    """A value. With `if_version` only over that version, with `if_absent` only if there is no key; else 409.

    An eventual key refuses `if_version`. The key expires `ttl` seconds after its last write. An `ephemeral` key is
    deleted when this node fails, leaves or restarts.
    """

    value: Json
    policy: str | None = None
    if_version: str | None = None
    if_absent: bool = False
    ttl: Annotated[float, Meta(ge=LEASE_S_MIN, le=LEASE_S_MAX)] | None = None
    ephemeral: bool = False


class EntriesAnswer(Struct, frozen=True):
    """A page of entries, sorted by key. Pass `next` as `after` for the next page; it is null on the last."""

    entries: list[StateEntry]
    revision: int
    next: str | None


class DeletedAnswer(Struct, frozen=True):
    """The entry is gone as of `revision`."""

    key: str
    deleted: bool
    revision: int
    scope: Scope
    pool: str


class NamesQuery(Input, frozen=True):
    """Only names that start with `prefix`, and sort after `after`.

    With `limit`, the list is sorted by name, and the response has `next`: the `after` of the next page, or null.
    """

    prefix: str = ""
    after: str = ""
    limit: Annotated[int, Meta(ge=1, le=10_000)] | None = None


# registry


class CheckBody(HealthCheck, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A health check: an `address` to poll, or a `ttl` that heartbeats renew. Times are in seconds."""


class ProxyBody(ProxyOptions, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """How the HTTP gateway treats an instance: its own address as `Host`, the seconds for a response, and its 503."""


class ClusterBody(Input, frozen=True):
    """An instance to register with this hub, or with the node's own hub.

    `capacity` is its load-balancing weight; `ttl` the seconds it stays without a heartbeat (null = until deregistered).
    `check` is its health check: `http://...`, `tcp://host:port`, `grpc://host:port/service`, `command:...`.
    `concurrency` is the most requests at once, at each endpoint for each service (null = the limit adapts).
    It counts a response until its head, and `streams` until its end (null = any number).
    `owner` is the id of the asked node, if that runs the checks and the instance fails with it.
    """

    id: Name
    services: Annotated[tuple[Name, ...], Meta(max_length=128)]
    endpoints: Annotated[tuple[Name, ...], Meta(max_length=16)] = ()
    coordinates: Coordinates | None = None
    capacity: Annotated[float, Meta(gt=0)] = 1.0
    load: Annotated[float, Meta(ge=0)] = 0.0
    status: HealthWord = "healthy"
    node: str = ""
    tags: dict[str, str] = {}
    ttl: Annotated[float, Meta(gt=0)] | None = None
    check: Annotated[str, Meta(max_length=256)] = ""
    check_interval: Annotated[float, Meta(ge=1, le=3600)] = 10.0
    concurrency: Annotated[int, Meta(ge=1)] | None = None
    owner: str = ""
    checks: tuple[CheckBody, ...] = ()
    streams: Annotated[int, Meta(ge=1)] | None = None
    proxy: ProxyBody | None = None


class HeartbeatBody(Input, frozen=True):
    """A heartbeat, with the instance's load and status. With `check`, `status` and `output` are of that check."""

    load: Annotated[float, Meta(ge=0)] | None = None
    status: HealthWord | None = None
    check: str = ""
    output: str = ""


class MaintenanceBody(Input, frozen=True):
    """Why an instance is out of rotation."""

    reason: str = ""


class ClustersAnswer(Struct, frozen=True):
    """The instances whose full registration this node has, by id."""

    clusters: list[Cluster]


class DeregisteredAnswer(Struct, frozen=True):
    """The instance is no longer registered."""

    id: str
    deregistered: bool


class DiscoverQuery(Input, frozen=True):
    """`near` is `LATITUDE,LONGITUDE`; the default is this node's location."""

    service: Name
    near: str | None = None
    limit: Annotated[int, Meta(ge=1, le=1_000)] = 10


class DiscoverAnswer(Struct, frozen=True):
    """The instances of a service, best first."""

    service: str
    candidates: list[Candidate]


# admin


class StateAnswer(Struct, frozen=True):
    """The node's lifecycle state when it accepted the command."""

    state: str
