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
    Json,
    NodeStatus,
    Policy,
    PoolSeen,
    PoolStatus,
    Remaining,
    Scope,
    Setting,
    StateEntry,
)

KeyScope = Annotated[Scope, Meta(description="If left out, the node's `federation.default_scope` applies.")]
Timeout = Annotated[float, Meta(gt=0, le=300)]
Key = Annotated[str, Meta(min_length=1, max_length=512)]
Name = Annotated[str, Meta(min_length=1, max_length=256)]
HealthWord = Literal["healthy", "degraded", "unhealthy"]


class Input(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Base of queries and bodies: what is not known is refused."""


class Nothing(Input, frozen=True):
    """No query, or no body."""


# health


class Alive(Struct, frozen=True):
    """The process answers."""

    status: str


class Ready(Struct, frozen=True):
    """Whether the node takes requests; `hub_trouble` says why it has no hub.

    `state` is its place in its life cycle, or `no_hub` if it is not ready for that reason alone.
    """

    ready: bool
    state: str
    hub_trouble: list[str] | UnsetType = UNSET


# the node and its pools


class DoctorAnswer(Struct, frozen=True):
    """What is wrong in the federation, as far as this node knows."""

    findings: list[FindingView]


class FederationAnswer(Struct, frozen=True):
    """All pools of the federation, each as one of its members saw it."""

    pools: list[PoolSeen]


class DrainAnswer(Struct, frozen=True):
    """The node's place in its life cycle, and what is left of its work."""

    state: str
    left: Remaining


class SettingsAnswer(Struct, frozen=True):
    """The configuration in force: each key that is set, in the order of the file."""

    settings: list[Setting]


class StatusAnswer(Struct, frozen=True):
    """The node, its pools, and the hubs above and below it."""

    node: NodeStatus
    pools: list[PoolStatus]
    parent_hub: str | None
    children: list[str]
    hub_trouble: list[str] = []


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

    `error` is how far off estimates were of late: 0.1 is a tenth.
    """

    position_ms: tuple[float, float, float]
    height_ms: float
    error: float


class MemberAnswer(Struct, frozen=True, kw_only=True):
    """A member of one pool. `address` is host and membership port; `since` the time of its last change.

    `rtt_ms` was measured last; `rtt_estimate_ms` is what the network coordinates of both nodes say.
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
    """By pool and id."""

    members: list[MemberAnswer]


class RoutesQuery(Input, frozen=True):
    """`to` is a node, cluster, service or region."""

    to: Name
    policy: Policy = "optimal"


class RouteAnswer(Struct, frozen=True):
    """The way from here as far as this node decides it: `path` is this node and the next hop."""

    to: str
    path: list[str]
    next_hop: str | None
    pool: str
    cost_ms: float
    alternatives: list[str]
    reason: str


# gossip


class SpreadAnswer(Struct, frozen=True):
    """How many members a test message reached, of how many, in how many seconds."""

    id: str
    reached: int
    of: int
    seconds: float


# consensus


class ProposeQuery(Input, frozen=True):
    """Whether to answer only when the proposal ended."""

    wait: bool = True


class ProposeBody(Input, frozen=True):
    """A proposal. Without `timeout` the configured one counts."""

    key: Key
    value: Json
    scope: KeyScope = DEFAULT_SCOPE
    timeout: Timeout | None = None


class VoteBody(Input, frozen=True):
    """This node's vote, by hand."""

    vote: bool | Literal["yes", "no"]


class ProposalAnswer(Struct, frozen=True):
    """A proposal, and the pool that decides. `threshold` is the share of its voters that must say yes."""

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
    """Open and recently ended ones."""

    proposals: list[ProposalAnswer]


class Tally(Struct, frozen=True):
    """Votes cast."""

    yes: int
    no: int


class VotesAnswer(Struct, frozen=True):
    """Statistics over the proposals known here: how they stand, and how each voter voted."""

    proposals: int
    by_status: dict[str, int]
    voters: dict[str, Tally]


# state


class StateQuery(Input, frozen=True):
    """Which copy of a key, and how fresh."""

    scope: KeyScope = DEFAULT_SCOPE
    consistency: Consistency = "eventual"


class StateListQuery(Input, frozen=True):
    """Entries whose key begins with `prefix`, after the key `after`, at most `limit`. Large values shorten a page."""

    prefix: str = ""
    scope: Scope | None = None
    after: str = ""
    limit: Annotated[int, Meta(ge=1, le=10_000)] = 10_000


class DeleteQuery(StateQuery, frozen=True):
    """Only if the entry still has this version."""

    if_version: str | None = None


class WatchQuery(Input, frozen=True):
    """Which copy of a key; with `prefix` of all keys that begin so.

    `since` is the revision of an earlier answer of this node: what changed after it comes, and nothing before. Without
    it the entries come as they are now.
    """

    scope: KeyScope = DEFAULT_SCOPE
    since: Annotated[int, Meta(ge=0)] | None = None
    prefix: bool = False


class PutBody(Input, frozen=True):
    """A value. With `if_version` only over that version, with `if_absent` only if there is no key; else 409.

    `if_absent` makes the write linearizable. The key ends `ttl` seconds after its last write, an `ephemeral` one when
    the node asked fails, leaves or restarts.
    """

    value: Json
    policy: str | None = None
    if_version: str | None = None
    if_absent: bool = False
    ttl: Annotated[float, Meta(ge=LEASE_S_MIN, le=LEASE_S_MAX)] | None = None
    ephemeral: bool = False


class EntriesAnswer(Struct, frozen=True):
    """By key. `next` is what to pass as `after` for more, null at the end."""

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


# registry


class ClusterBody(Input, frozen=True):
    """A cluster to register with this hub, or with the node's own hub.

    `capacity` is requests at once; `ttl` how many seconds it lives without a heartbeat (null = until deregistered).
    `check` is where the hub asks how it is: `http://...`, `tcp://host:port`, `grpc://host:port/service`, `command:...`.
    """

    id: Name
    services: Annotated[tuple[Name, ...], Meta(max_length=128)]
    endpoints: Annotated[tuple[Name, ...], Meta(max_length=16)] = ()
    coordinates: Coordinates | None = None
    capacity: Annotated[float, Meta(gt=0)] = 1.0
    load: Annotated[float, Meta(ge=0)] = 0.0
    status: HealthWord = "healthy"
    node: str = ""
    tags: Annotated[dict[str, str], Meta(max_length=16)] = {}
    ttl: Annotated[float, Meta(gt=0)] | None = None
    check: Annotated[str, Meta(max_length=256)] = ""
    check_interval: Annotated[float, Meta(ge=1, le=3600)] = 10.0


class HeartbeatBody(Input, frozen=True):
    """The cluster lives, and how it is."""

    load: Annotated[float, Meta(ge=0)] | None = None
    status: HealthWord | None = None


class ClustersAnswer(Struct, frozen=True):
    """The clusters known here in full, by id."""

    clusters: list[Cluster]


class DeregisteredAnswer(Struct, frozen=True):
    """The cluster is no longer registered."""

    id: str
    deregistered: bool


class DiscoverQuery(Input, frozen=True):
    """`near` is `LATITUDE,LONGITUDE`; without it this node's own place counts."""

    service: Name
    near: str | None = None
    limit: Annotated[int, Meta(ge=1, le=1_000)] = 10


class DiscoverAnswer(Struct, frozen=True):
    """Best first."""

    service: str
    candidates: list[Candidate]


# admin


class StateAnswer(Struct, frozen=True):
    """Where the node's life cycle stands as the command was taken."""

    state: str
