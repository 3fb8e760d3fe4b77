"""Requests and replies between nodes, on `REQUEST_CHANNEL` of the routing plane, always by stream."""

from typing import Annotated

from msgspec import Meta, Struct, structs

from mpreg_client.wire.error_details import details_of
from mpreg_client.wire.frames import Answer, ErrorText, Micros, Path, Port, RequestEnvelope, Share
from mpreg_client.wire.outcomes import effective_code
from mpreg_client.wire.reasons import Reason, reason_of
from mpreg_core.api.headers import HeaderBlock
from mpreg_core.api.identity import Principal
from mpreg_core.contracts.router import Policy
from mpreg_core.frames.numbers import Natural
from mpreg_core.ids import PoolTier
from mpreg_core.limits import HOPS_MAX, PATH_NODES_MAX, RELAYS_MAX
from mpreg_core.names import Name
from mpreg_node.features.requests.capacity.limiter import Shed
from mpreg_node.features.requests.capacity.overload_counts import Spilled
from mpreg_node.features.requests.routing.subsets import Selection


class Waypoint(Struct, frozen=True, array_like=True, gc=False):
    """A hub and its routing port."""

    id: Name
    host: Name
    port: Port


class FlowKey(Struct, frozen=True, gc=False, cache_hash=True):
    """All that decides the route of a request. Requests with equal keys are a flow. Each hop may narrow the key.

    - `node`, `instance`, `hub` and `region` narrow the target. `climb` instead targets the nearest member of the global
      or regional pool above.
    - `served_in` is the region to try first, by the service's failover policy or the caller's own. None means the
      region of the receiving hub. `zone` is the zone to try first.
    - `beyond_pool`: a local hub has given the instances of its regional pool their share, and this request is for the
      others.
    - `is_own`: this node's own program calls, so its own handler comes first. This field does not travel.
    - `selection`: the tags, the key and the share of a split, if it has any.
    - `is_proxied`: a proxy connects to the instance, which must have an HTTP endpoint. This field does not travel.
    """

    service: Name
    node: Name | None = None
    instance: Name | None = None
    hub: Name | None = None
    region: Name | None = None
    climb: PoolTier | None = None
    policy: Policy = "optimal"
    served_in: Name | None = None
    zone: Name = ""
    beyond_pool: bool = False
    is_own: bool = False
    selection: Selection | None = None
    is_proxied: bool = False

    @property
    def key(self) -> int:
        """The hash of the key of a sticky request, or 0."""
        return 0 if self.selection is None else self.selection.key

    @property
    def is_open(self) -> bool:
        """True if any instance of the service will do."""
        return self.node is None and self.instance is None and self.climb is None

    @property
    def kind(self) -> FlowKey:
        """The same for all flows that differ only in the value of a sticky request's key."""
        return self if self.selection is None else structs.replace(self, selection=self.selection.kind)

    @property
    def target(self) -> FlowKey:
        """The key of all requests for the same service, node, instance and tags, whichever way they take.

        For a proxy's requests, any tags count alike.
        """
        tags = () if self.selection is None or self.is_proxied else self.selection.tags
        tagged = Selection(tags) if tags else None
        return FlowKey(self.service, self.node, self.instance, selection=tagged, is_proxied=self.is_proxied)


NO_ENVELOPE = RequestEnvelope(b"", 0)
"""The envelope of a frame that only describes a flow."""


class RequestFrame(Struct, frozen=True, array_like=True, tag=1, gc=False):
    """A request between nodes: the fields of its `FlowKey` and its `RequestEnvelope`, and these.

    - `id` is unique in the federation and the same on all hops. `path` lists the visited nodes, the caller first.
    - `hops_left` is the remaining hop limit.
    - `hedge_ms` is the delay after which the node that knows the candidates hedges an idempotent request; 0 is never.
    - `is_hedge` marks the hedged request. A node that already has the request refuses it, because it must reach
      another instance.
    - `is_retry`: a handler has already failed it.
    - `route`: the receiver only relays the request, over these hubs (source routing).
    - `is_shortcut`: this copy has taken a shortcut, so any other one is later.
    - `may_spill`: an earlier hop has another candidate, so the request is refused if it would wait long.
    - `failed_at`: the node whose handler failed it after a shortcut. The instances there do not get it again.
    - `queued_ms`: for how long earlier hops have found no room for it.
    - `return_ms`: if the sender has no choice, its round trip to the node that has one.
    - `wait_for_ready`: its first node parks it if no instance is left.
    - `transit_ms`: the round trip from its first node to the receiver. `budget_ms` still includes that time.
    """

    id: Name
    service: Name
    payload: bytes
    path: Path
    hops_left: int
    budget_ms: int
    idempotent: bool = False
    node: Name | None = None
    instance: Name | None = None
    hub: Name | None = None
    region: Name | None = None
    climb: PoolTier | None = None
    policy: Policy = "optimal"
    hedge_ms: int = 0
    is_hedge: bool = False
    client: Name = ""
    trace: Name = ""
    served_in: Name | None = None
    zone: Name = ""
    beyond_pool: bool = False
    is_retry: bool = False
    route: Annotated[tuple[Waypoint, ...], Meta(max_length=PATH_NODES_MAX)] = ()
    is_shortcut: bool = False
    may_spill: bool = False
    failed_at: Name = ""
    identity: Principal | None = None
    headers: HeaderBlock | None = None
    selection: Selection | None = None
    credit: int = 0
    priority: int = 0
    queued_ms: Natural = 0
    return_ms: Natural = 0
    wait_for_ready: bool = False
    transit_ms: Natural = 0

    @staticmethod
    def of(
        id: str,
        flow: FlowKey,
        it: RequestEnvelope,
        path: Path,
        *,
        budget_ms: int = 0,
        hops_left: int = HOPS_MAX,
        idempotent: bool = False,
        hedge_ms: int = 0,
        is_hedge: bool = False,
        is_retry: bool = False,
        route: tuple[Waypoint, ...] = (),
        is_shortcut: bool = False,
        may_spill: bool = False,
        failed_at: str = "",
        queued_ms: int = 0,
        return_ms: int = 0,
        wait_for_ready: bool = False,
        transit_ms: int = 0,
    ) -> RequestFrame:
        """Return the frame that carries an envelope to the next hop, with the budget that is left."""
        return RequestFrame(
            id, flow.service, it.payload, path, hops_left, budget_ms, idempotent, flow.node, flow.instance, flow.hub,
            flow.region, flow.climb, flow.policy, hedge_ms, is_hedge, it.client, it.trace, flow.served_in, flow.zone,
            flow.beyond_pool, is_retry, route, is_shortcut, may_spill, failed_at, it.identity, it.headers,
            flow.selection, it.credit, it.priority, queued_ms, return_ms, wait_for_ready, transit_ms,
        )  # fmt: skip

    def envelope(self) -> RequestEnvelope:
        """Return the envelope."""
        return RequestEnvelope(
            self.payload,
            self.budget_ms,
            self.client,
            self.trace,
            self.identity,
            self.headers,
            self.credit,
            self.priority,
        )

    def flow(self) -> FlowKey:
        """Return the key."""
        return FlowKey(
            self.service, self.node, self.instance, self.hub, self.region, self.climb, self.policy, self.served_in,
            self.zone, self.beyond_pool, False, self.selection,
        )  # fmt: skip


class Hop(Struct, frozen=True, array_like=True, gc=False):
    """Timing of a request at one node, in microseconds.

    `stay_us` is the time from arrival to reply. `before_us` is the part before the last attempt began, spent waiting
    for a route or on failed attempts. `requests` counts the other requests in flight at the time of the reply, and
    `lag_us` is the event loop's lag. `to` is the next hop of the last attempt.
    """

    node: Name
    stay_us: int
    before_us: int
    requests: int = 0
    lag_us: int = 0
    to: Name = ""


class ReplyFrame(Struct, frozen=True, array_like=True, tag=2, gc=False):
    """A reply, sent back along the request's path. `code` is empty for a success, else an error code.

    - `where` is the node that served the request or gave up. `instance` is the client or application that
      answered there.
    - `delivered` is true if the request may have taken effect.
    - `retry_after_ms` is set by an overloaded node.
    - `hops` has timings, the last node's first, if the request is traced or slow.
    - `was_retried`: a node has tried a second instance or had no retry budget left, so earlier nodes must not retry.
    - `is_transient`: a node has no route, but had one a moment ago. The first node may hold the request.
    - `is_from_handler`: the error is one that a handler raised, perhaps of a request of its own. The route is healthy.
    - `shed`: the instances are at their limits, as `Shed` says. The route is healthy.
    - `spilled`: an instance was full, and another one took the request, as `ShedOutcome` says.
    - `is_refused`: a balancer has refused the request, for good or, with `no_route`, for now. The route is healthy.
    """

    id: Name
    code: Name
    payload: bytes
    where: Name
    path: Path
    message: ErrorText = ""
    delivered: bool = False
    retry_after_ms: int = 0
    instance: Name = ""
    hops: Annotated[tuple[Hop, ...], Meta(max_length=PATH_NODES_MAX)] = ()
    was_retried: bool = False
    is_transient: bool = False
    is_from_handler: bool = False
    shed: Shed = ""
    spilled: Spilled = ""
    headers: HeaderBlock = b""
    is_refused: bool = False

    @property
    def reason(self) -> Reason | None:
        """The cause of the error, if it is one that nodes act on."""
        return reason_of(self.message)

    @property
    def effective_code(self) -> str:
        """The code by which retries and circuit breakers judge the error."""
        details = details_of(self.payload)
        return effective_code(self.code, details.status, is_declared=bool(details.classes))

    def answer(self, number: int, kind: str = "") -> Answer:
        """Return the reply as the response to a client's request `number`."""
        return Answer(
            number, self.code, self.payload, self.where, self.path, self.message, self.delivered, self.retry_after_ms,
            self.instance, self.was_retried, self.headers, kind,
        )  # fmt: skip


class CancelFrame(Struct, frozen=True, array_like=True, tag=3):
    """Cancels a request whose sender stopped waiting. It follows the request's path."""

    id: Name


class PartFrame(Struct, frozen=True, array_like=True, tag=6, gc=False):
    """A `Part` between nodes. It follows the request's path, in either direction."""

    id: Name
    payload: bytes
    has_items: bool = False


class RoomFrame(Struct, frozen=True, array_like=True, tag=7):
    """Tells a node whose request was refused as `busy` of free slots. 0 only shows that the sender is alive."""

    service: Name
    slots: Natural


class TreePath(Struct, frozen=True, array_like=True):
    """The path of a flow along the tree, from its first hub to some other one.

    - `relays`: each hub between the two, with the standby hubs that share its traffic.
    - `rtt_us`: the sum of the round trips.
    - `forbidden_by`: the first hub that has shortcuts off.
    - `has_others`: a hub between the two has more than one destination for the flow.
    - `is_encrypted`: a hub encrypts its connections.
    - `has_metadata`: always true. Without it, a hub of 0.5.0 sends no headers, tags or keys over the shortcut.
    """

    relays: Annotated[
        tuple[Annotated[tuple[Waypoint, ...], Meta(max_length=RELAYS_MAX)], ...], Meta(max_length=PATH_NODES_MAX)
    ] = ()
    rtt_us: Micros = 0
    forbidden_by: Name = ""
    has_others: bool = False
    is_encrypted: bool = False
    has_metadata: bool = True


class Exit(Struct, frozen=True, array_like=True):
    """A hub at which a `share` of a flow leaves the tree. `request` is one of the flow as that hub gets it."""

    hub: Waypoint
    region: Name
    share: Share
    request: RequestFrame
    tree: TreePath


class RouteQuery(Struct, frozen=True, array_like=True, tag=4):
    """Asks for the exits of the `share` of a flow that reaches the receiver. `number` is chosen by the first hub."""

    number: Natural
    request: RequestFrame
    share: Share
    tree: TreePath


class RouteFound(Struct, frozen=True, array_like=True, tag=5):
    """One exit of a flow, or the `reason` why its route cannot be fixed. It goes back along `path`."""

    number: Natural
    path: Annotated[tuple[Name, ...], Meta(min_length=1, max_length=PATH_NODES_MAX)]
    exit: Exit | None
    reason: ErrorText = ""
