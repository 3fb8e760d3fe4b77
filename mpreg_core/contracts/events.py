"""Events are facts. Strategies and the core emit them. The other machines of the pool get those that concern them.

Observers get every event. An event is a notification: it has no response, and cannot be vetoed. A plugin may add its
own events as subclasses of `Event`: only observers get these.
"""

from typing import Literal

from msgspec import Struct

from mpreg_core.api.catalog import BreakerState
from mpreg_core.api.identity import Principal
from mpreg_core.api.members import Status
from mpreg_core.contracts.members import Member
from mpreg_core.ids import ClusterId, Family, NodeId, Plane, PoolId, Region


class Event(Struct, frozen=True, tag=True):
    """Base of all events. The tag is the name of the class."""


class Occurrence(Struct, frozen=True, gc=False):
    """An event as observers get it. `at_ns` is a monotonic time. `pool` is empty if it concerns the whole node."""

    at_ns: int
    node: NodeId
    pool: PoolId
    event: Event


# emitted by failure detectors


class Verdict(Event, frozen=True):
    """A detector's verdict on a peer. If this is new, the core updates the member table and gossips the change.

    `incarnation` is the peer's incarnation that the detector has judged. If the table has another one, the core ignores
    the verdict. If the verdict suspects this node itself, the core refutes it with a higher incarnation. `cause` is a
    short word: `probe`, `gossip`, `refused`, `phi`. `by` is the member that found it first.
    """

    peer: NodeId
    status: Literal["alive", "suspect", "failed"]
    incarnation: int
    cause: str
    by: NodeId = ""


class RoundTrip(Event, frozen=True):
    """The detector measured a round trip to a peer."""

    peer: NodeId
    rtt_ns: int


# emitted by gossip strategies


class Delivered(Event, frozen=True):
    """An item arrived that is new to this node. The core stores it. `hops` counts from its origin, 1 or more."""

    key: str
    stamp: int
    payload: bytes
    origin: NodeId
    born_ms: int
    hops: int
    kept: bool = True
    priority: int = 1


# emitted by consensus engines


class Decided(Event, frozen=True):
    """A proposal ended at this node. `committed` is final. `timeout` means undecided: it may still be committed.

    `votes` has the votes that this node knows. `index` orders the decisions of a key: a later decision has a higher
    index, and every member gives a decision the same index. A committed decision has an index of 1 or more, above
    `Proposal.above`. There may be gaps between two indexes.

    `created_ms` is that of the proposal, for the metrics; 0 if unknown. `gone` is that of the proposal, for the engine
    that follows this one.

    An engine with one log for all keys may set `is_ordered`: this member has already reported each earlier decision of
    the pool, or a later decision of the same key. Queues then need no read barrier before they deliver a job.
    """

    proposal: str
    key: str
    value: bytes
    proposer: NodeId
    status: Literal["committed", "rejected", "timeout"]
    votes: dict[NodeId, bool]
    index: int = 0
    created_ms: int = 0
    gone: bool = False
    is_ordered: bool = False


class Compacted(Event, frozen=True):
    """The consensus engine has forgotten the removed keys whose last decision has an index below `floor`."""

    floor: int


class EngineDiscarded(Event, frozen=True):
    """The consensus engine has met one that was founded apart, and has given up its own decisions to join that.

    It has reported all of them before. The core keeps their keys and jobs, unless the other engine has the same keys.
    """


class LeaderChanged(Event, frozen=True):
    """The consensus engine follows another leader from `term` on. None: it follows nobody."""

    leader: NodeId | None
    term: int


class ReadDone(Event, frozen=True):
    """The answer to `on_read`. If `ok`, this node has applied all that was committed before the read began."""

    read: str
    ok: bool
    reason: str = ""


class SnapshotInstalled(Event, frozen=True):
    """The engine got the application's state from another member. The core replaces its own state with it."""

    state: bytes


class Closed(Event, frozen=True):
    """After `on_close`: this engine commits nothing more, and this member has applied all its decisions.

    The next engine gets this event as `ConsensusContext.follows`. `number` and `voters` are the same at every member:
    these members bootstrap it together. `number` grows from engine to engine. `forgot`: this member has lost its state
    since then, so it may have voted in the next engine. `reads` are unanswered, and go to the next engine.
    """

    number: int
    voters: tuple[NodeId, ...]
    forgot: bool = False
    reads: tuple[str, ...] = ()


# emitted by routers


class RouteChanged(Event, frozen=True):
    """The next hop towards a node or region changed. None: there is no route now."""

    target: str
    next_hop: NodeId | None
    reason: str


# made by core


MemberChange = Literal["joined", "suspect", "failed", "left", "recovered", "refuted", "updated"]


class MemberChanged(Event, frozen=True):
    """A pool's table changed. `joined`: the member is new. `recovered`: it was failed. `refuted`: it was suspect.

    If a member left before this node knew it, there is no event.
    """

    change: MemberChange
    member: Member
    previous: Status | None
    cause: str
    by: NodeId = ""


class PoolJoined(Event, frozen=True):
    """This node became a member of the pool. `via` is the hub that admitted it; empty if this node leads the pool."""

    via: NodeId
    members: int


class PoolLeft(Event, frozen=True):
    """This node is no longer a member of the pool."""

    reason: str


class JoinRefused(Event, frozen=True):
    """A hub did not accept this node. `hint` says what to do."""

    by: str
    reason: str
    hint: str


class ParentChanged(Event, frozen=True):
    """This node has a new parent hub. None: it has none now."""

    parent: NodeId | None
    previous: NodeId | None
    reason: str


class SuccessionChanged(Event, frozen=True):
    """This node, which stands by for another hub, now leads that hub's pool (`leads`), or no longer does."""

    leads: bool
    reason: str


class RegionContested(Event, frozen=True):
    """Another regional hub has led this region for longer. This hub becomes its standby until it stops."""

    hub: NodeId
    region: Region


class ClusterMisplaced(Event, frozen=True):
    """An instance registered with this hub, although `hub` is much nearer to it and has room."""

    cluster: ClusterId
    distance_km: float
    hub: NodeId
    hub_distance_km: float


class RegionDoubted(Event, frozen=True):
    """This node and its hub name the same region, but they are too far apart for that. One configuration is wrong."""

    hub: NodeId
    region: Region
    distance_km: float


class RollbackStarted(Event, frozen=True):
    """The consensus engine has lost writes, as etcd does in a restore. This node reverts them on all replicas."""

    strategy: str


class NameConflict(Event, frozen=True):
    """Two processes use the same node id. The one that started later steps down. `ours`: that is this node."""

    id: NodeId
    kept: str
    refused: str
    ours: bool


class ChannelRefused(Event, frozen=True):
    """A member has another strategy or wire version for a family. The two ignore each other in that family."""

    peer: NodeId
    family: Family
    ours: str
    theirs: str


class FrameDropped(Event, frozen=True):
    """An inbound frame was invalid, and was dropped. At most one event a second for each reason; `count` has them all.

    `detail` says what is wrong about a certificate, if `reason` is `certificate` or `impostor`.
    """

    plane: Plane
    reason: str
    source: str
    count: int
    detail: str = ""


class StrategyFailed(Event, frozen=True):
    """A strategy raised or broke its contract. The node built a new one, or stopped it if `stopped`."""

    family: Family
    strategy: str
    error: str
    stopped: bool


class CoreFailed(Event, frozen=True):
    """mpreg or a feature of a plugin raised while it did `work`. The node dropped that input, and continues.

    `cause` names the sender, if there is one. At most one event a second for each place in the code; `count` has them
    all.
    """

    work: str
    error: str
    cause: str
    count: int


class DecisionSkipped(Event, frozen=True):
    """The node cannot decode what its pool has committed for `key`, and has not applied it.

    `key` is empty for the snapshot of another member. At most one event a second; `count` has them all.
    """

    key: str
    error: str
    count: int


class StateChanged(Event, frozen=True):
    """A replicated key changed at this node."""

    key: str
    scope: str
    revision: int
    deleted: bool


class Published(Event, frozen=True):
    """A published message reached this node. `payload` is JSON text, or a zero byte followed by the published bytes.

    `chosen` are the subscribers here that get the message for their queue groups. If not `plain`, the other subscribers
    have it already. `identity` is the verified publisher. `headers` are a JSON object, or empty.
    If it is `at_least_once`, the node keeps it until its subscribers have read it.
    """

    id: str
    topic: str
    payload: bytes
    origin: NodeId
    chosen: tuple[int, ...] = ()
    plain: bool = True
    identity: Principal | None = None
    headers: bytes = b""
    at_least_once: bool = False


class SubscriberStalled(Event, frozen=True):
    """A subscriber of `topic` has read nothing for a minute with a full backlog, so its subscription ends.

    `client` is the address of its client, or empty if it is in this process. `queue` is its group, if it has one.
    """

    topic: str
    client: str
    queue: str = ""


class SpreadMeasured(Event, frozen=True):
    """The spread of a test message of this node: `reached` of `of` members, the last one after `duration_ns`."""

    id: str
    reached: int
    of: int
    duration_ns: int


class ClusterChanged(Event, frozen=True):
    """An instance of this hub was registered, changed or removed.

    If the hub's own check changed the instance's status, `status` is the new one, and `reason` says what the check
    found.
    """

    cluster: str
    change: Literal["registered", "updated", "expired", "deregistered"]
    status: str = ""
    reason: str = ""


class ClusterRefused(Event, frozen=True):
    """This hub does not list an instance that a node below it owns, for example because its id is taken."""

    cluster: ClusterId
    owner: NodeId
    reason: str


class ClusterTakenOver(Event, frozen=True):
    """This hub now checks and serves a registered instance, because its `hub` is gone or has forgotten it."""

    cluster: ClusterId
    hub: NodeId


class BreakerChanged(Event, frozen=True):
    """A circuit breaker of this node has a new state. `backend` is an instance here, or the member that leads to some.

    `reason` says why it opened. It begins with `errors`, `timeouts`, `rejections`, `slow` or `unreachable`.
    """

    service: str
    backend: str
    state: BreakerState
    reason: str = ""


class RequestDone(Event, frozen=True, gc=False):
    """A request that began at this node ended.

    `outcome` is `ok` or the code of an mpreg error. If a handler raised an error with its own code, it is
    `handler_failed`. `trace` is the `traceparent` of the caller, if it has one.
    """

    service: str
    outcome: str
    hops: int
    duration_ns: int
    trace: str = ""


class RequestPassed(Event, frozen=True):
    """A traced request that this node forwarded got its reply.

    It went to another node, or to a client or an application at this one. `trace` is the `traceparent` of the caller.
    """

    service: str
    outcome: str
    duration_ns: int
    trace: str


class NodeStateChanged(Event, frozen=True):
    """The node is now starting, joining, ready, draining or stopped."""

    state: str
    reason: str = ""


class JournalDamaged(Event, frozen=True):
    """A journal of the node has lost acknowledged records. `evidence` says how its files or its peers show that."""

    journal: str
    evidence: str


class StorageFailed(Event, frozen=True):
    """The node cannot write its journal: the disk is full or read-only. It refuses durable writes until it can."""

    error: str


class Actor(Struct, frozen=True):
    """A caller, for the audit log. `door` is where it came in, such as `client`, and `source` its address, if known."""

    subject: str
    roles: tuple[str, ...]
    token_id: str
    door: str
    source: str


class AccessRefused(Event, frozen=True):
    """A caller tried `what` without what is `needed`. Unless the role `is_enforced`, the call went ahead."""

    actor: Actor
    what: str
    needed: str
    is_enforced: bool = True


class ServingChanged(Event, frozen=True):
    """A client changed who serves: `action` is `serve`, `withdraw`, `register` or the like.

    `name` is that of the client or of the registration. `services` are those that the call named.
    """

    actor: Actor
    action: str
    name: str
    services: tuple[str, ...] = ()
