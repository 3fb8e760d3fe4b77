"""The messages between a client and its hub, on `CLIENT_CHANNEL` of the routing plane.

A client numbers its calls, and each response repeats the `number`. Fields are only ever appended, with defaults.
"""

from typing import Annotated

from msgspec import Meta, Struct

from mpreg_client.wire.load import Load
from mpreg_client.wire.selectors import Selector, Tags
from mpreg_core.api.headers import HeaderBlock
from mpreg_core.api.identity import Principal
from mpreg_core.api.state import Scope
from mpreg_core.errors import InvalidInputError
from mpreg_core.limits import ERROR_CHARACTERS_MAX, PATH_NODES_MAX, SHORTCUTS_MAX, UNCLAIMED_S_MAX
from mpreg_core.names import Name

Path = Annotated[tuple[Name, ...], Meta(max_length=PATH_NODES_MAX)]
type ErrorText = Annotated[str, Meta(max_length=ERROR_CHARACTERS_MAX)]
type Share = Annotated[float, Meta(gt=0, le=1.001)]
"""A fraction of a flow. The margin is for rounding errors."""
PADDING_BYTES = 10_000
"""Size of the first probe of a path and of its reply: above any MTU, so a path that drops large packets fails it."""
type Padding = Annotated[bytes, Meta(max_length=PADDING_BYTES)]
type Port = Annotated[int, Meta(ge=0, le=65_535)]
type Micros = Annotated[int, Meta(ge=0, le=2**40)]


class RequestEnvelope(Struct, frozen=True, gc=False):
    """All that travels with a request from its caller to the handler. Hops pass it on whole.

    - `budget_ms`: the time that was left when the request arrived here. Each hop sends on what it has not used.
    - `client`: the name of the calling client, set by its hub. Empty if a node's own program calls.
    - `trace`: the caller's `traceparent` (W3C Trace Context), or empty.
    - `identity`: the verified caller, set by the first node. No frame from a client has this field.
    - `headers`: the caller's, encoded. Without any, send empty bytes: after None, 0.5.0 refuses a reply with headers.
    - `credit`: the bytes that the handler may push in parts at first. 0 if the caller takes no parts.
    - `priority`: a higher one waits less, and is refused later. The first node has checked the grant.

    On the wire, the fields are spread over `ClientRequest`, `RequestFrame` and `Call`, whose `of` and `envelope`
    convert. To add a field, append it here and to those three, with a default.
    """

    payload: bytes
    budget_ms: int
    client: Name = ""
    trace: Name = ""
    identity: Principal | None = None
    headers: HeaderBlock | None = b""
    credit: int = 0
    priority: int = 0


class InstanceScope(Struct, frozen=True, array_like=True, gc=False):
    """The instances for which a shortcut leads to `hub`: those at that node if `is_here`, else also those below it.

    `region` and `zone` come first among them.
    """

    hub: Name
    is_here: bool = False
    region: Name | None = None
    zone: Name = ""


class HubShare(Struct, frozen=True, array_like=True, gc=False):
    """A hub that serves a `share` of a flow. `tree_rtt_us` is its round trip from the client's hub, along the tree."""

    scope: InstanceScope
    host: Name
    port: Port
    region: Name
    share: Share
    tree_rtt_us: Micros


class ClientHello(Struct, frozen=True, array_like=True, tag=1):
    """The first message of a connection. `token` authenticates the client, if the node asks for that.

    If it `is_shortcut`, the client has another hub, and a refusal costs it nothing. `home` names that other hub, in
    whose region the client's calls count. A hub of 0.5.0 needs `has_metadata` to be true. `protocol` is the client's
    `PROTOCOL_VERSION`, which 0.5.0 does not send. From 11 on, it says `Took` for a `Delivery` that asks.
    """

    federation: Name
    wire: int
    token: str = ""
    is_shortcut: bool = False
    has_metadata: bool = False
    home: Name = ""
    protocol: int = 0


class ClientRequest(Struct, frozen=True, array_like=True, tag=2, gc=False):
    """A request; `Answer` follows within `budget_ms`.

    With a `scope`, the request takes a shortcut: the hub serves it from there, or refuses it at once. If it
    `is_retry`, a handler has already failed it, and the instances of the node `failed_at` do not get it again.
    `deadline_ns` is its deadline on the hub's monotonic clock, or 0.

    The hub refuses a `priority` that the client may not have, or lowers it if it `is_inherited`. With
    `wait_for_ready`, the hub holds the request while its service has no instance.
    """

    number: int
    service: Name
    payload: bytes
    budget_ms: int
    idempotent: bool = False
    target: Name | None = None
    hedge_ms: int = 0
    trace: Name = ""
    scope: InstanceScope | None = None
    deadline_ns: int = 0
    is_retry: bool = False
    failed_at: Name = ""
    headers: HeaderBlock = b""
    selector: Selector | None = None
    credit: int = 0
    priority: int = 0
    is_inherited: bool = False
    wait_for_ready: bool = False

    @staticmethod
    def of(
        number: int,
        service: str,
        it: RequestEnvelope,
        *,
        idempotent: bool = False,
        target: str | None = None,
        hedge_ms: int = 0,
        scope: InstanceScope | None = None,
        selector: Selector | None = None,
    ) -> ClientRequest:
        """Return the frame that carries an envelope to the hub. Raises `InvalidInputError`."""
        if type(idempotent) is not bool:  # the hub would drop the frame, and the caller would time out
            raise InvalidInputError(f"idempotent: expected True or False, got {idempotent!r:.80}")
        return ClientRequest(
            number, service, it.payload, it.budget_ms, idempotent, target, hedge_ms, it.trace, scope, 0, False, "",
            it.headers or b"", selector, it.credit, it.priority,
        )  # fmt: skip

    def envelope(self, client: str, identity: Principal | None = None) -> RequestEnvelope:
        """Return the envelope, with the name and the identity that the hub knows the client by."""
        return RequestEnvelope(
            self.payload, self.budget_ms, client, self.trace, identity, self.headers, self.credit, self.priority
        )


class Offer(Struct, frozen=True, array_like=True, tag=3):
    """The client serves a service from now on, or no longer; `Done` follows.

    `concurrency` is the most calls that it runs at once, or 0. If it `is_adaptive`, the hub may find a lower limit.
    The client's services with the same `shared_limit` have that `concurrency` together, unless it is 0.
    To report a new `load`, the client repeats its offer with the `number` 0.
    """

    number: int
    service: Name
    until_further_notice: bool = True
    concurrency: Annotated[int, Meta(ge=0)] = 0
    is_adaptive: bool = True
    tags: Tags = ()
    load: Load = ()
    shared_limit: int = 0


class Handled(Struct, frozen=True, array_like=True, tag=4, gc=False):
    """The result of a `Call`: `code` is empty on success, else an error's. If not `delivered`, no handler began."""

    call: Name
    code: Name
    payload: bytes
    message: ErrorText = ""
    delivered: bool = True
    headers: HeaderBlock = b""


class Publish(Struct, frozen=True, array_like=True, tag=5, gc=False):
    """A message for all who subscribed to its topic; `Done` with its id follows, at least once when it is durable.

    If nobody subscribes within `wait_ms`, one that is to arrive `at_least_once` fails, unless `allow_no_receivers`.
    It waits as long for room at the hub.
    """

    number: int
    topic: Name
    payload: bytes
    at_least_once: bool = False
    allow_no_receivers: bool = False
    wait_ms: int = UNCLAIMED_S_MAX * 1000
    headers: HeaderBlock = b""


class Subscribe(Struct, frozen=True, array_like=True, tag=6):
    """Send what matches a pattern from now on, or no longer; of a `queue` group one member gets it. `Done` follows.

    If the client comes from another hub and subscribes `again`, it may have missed messages: it gets the last ones that
    are to arrive at least once.
    """

    number: int
    pattern: Name
    until_further_notice: bool = True
    queue: Name = ""
    again: bool = False


class Ping(Struct, frozen=True, array_like=True, tag=7):
    """A keepalive. `Pong` follows. If it `is_probe`, it comes before the hello, to find out which node listens.

    `sent_ns` is the client's monotonic time, if it wants to know the hub's.
    """

    is_probe: bool = False
    padding: Padding = b""
    sent_ns: int = 0


class ClientWelcome(Struct, frozen=True, array_like=True, tag=8):
    """The node takes the client; with a `code` it does not, and says why. `default_scope` is the node's.

    `wall_ms` is its time, and `now_ns` its monotonic time. `region` is its own. It is empty only if the node refuses
    the client, or runs a release before 0.5.0. The three `has_` fields must be true: clients of 0.5.0 read them.
    """

    node: Name
    code: Name = ""
    message: ErrorText = ""
    default_scope: Scope = "federation"
    has_shortcuts: bool = False
    wall_ms: Annotated[int, Meta(ge=0, le=2**46)] = 0
    now_ns: int = 0
    has_metadata: bool = False
    has_balancers: bool = False
    region: Name = ""


class Answer(Struct, frozen=True, array_like=True, tag=9, gc=False):
    """The outcome of a `ClientRequest`, as `ReplyFrame` has it.

    The `kind` is `renewal` for a lease's, which waits for no message. It is `change` for a watch's, which keeps its
    place among the messages.
    """

    number: int
    code: Name
    payload: bytes
    where: Name
    path: Path
    message: ErrorText = ""
    delivered: bool = False
    retry_after_ms: int = 0
    instance: Name = ""
    was_retried: bool = False
    headers: HeaderBlock = b""
    kind: Name = ""


class Call(Struct, frozen=True, array_like=True, tag=10, gc=False):
    """A request for a service that the client serves; `Handled` is to follow within `budget_ms`.

    `deadline_ns` is the end of that budget on the hub's monotonic clock, or 0.
    """

    call: Name
    service: Name
    payload: bytes
    path: Path
    budget_ms: int
    client: Name = ""
    trace: Name = ""
    deadline_ns: int = 0
    identity: Principal | None = None
    headers: HeaderBlock | None = None
    credit: int = 0
    priority: int = 0

    @staticmethod
    def of(call: str, service: str, it: RequestEnvelope, path: Path, budget_ms: int, deadline_ns: int = 0) -> Call:
        """Return the frame that carries an envelope to a client's handler, with the budget that is left."""
        return Call(
            call, service, it.payload, path, budget_ms, it.client, it.trace, deadline_ns, it.identity, it.headers,
            it.credit, it.priority,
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


class Delivery(Struct, frozen=True, array_like=True, tag=11, gc=False):
    """A message that matches one of the client's patterns or several; it comes once.

    With `to_acknowledge`, the hub keeps it until the client says `Took`: its plain subscribers have read it.
    """

    id: Name
    topic: Name
    payload: bytes
    origin: Name
    identity: Principal | None = None
    headers: HeaderBlock = b""
    to_acknowledge: bool = False


class Done(Struct, frozen=True, array_like=True, tag=12):
    """An `Offer`, `Publish` or `Subscribe` took effect; with a `code` it did not.

    `id` is the published message's, `receivers` for how many it is kept if it is to arrive at least once.
    """

    number: int
    code: Name = ""
    message: ErrorText = ""
    id: Name = ""
    receivers: int | None = None


class Pong(Struct, frozen=True, array_like=True, tag=13):
    """The response to `Ping`. `known` is False if the node has no `ClientHello` of this connection.

    `node` and `padding` are set in the response to a probe. A `sent_ns` of the ping is repeated; then `now_ns` is
    the hub's monotonic time.
    """

    known: bool = True
    node: Name = ""
    padding: Padding = b""
    sent_ns: int = 0
    now_ns: int = 0


class MoveOn(Struct, frozen=True, array_like=True, tag=14):
    """The node drains: finish the calls in flight, and connect elsewhere."""


class CancelRequest(Struct, frozen=True, array_like=True, tag=15):
    """Client to hub: cancel a request."""

    number: int


class CancelCall(Struct, frozen=True, array_like=True, tag=16):
    """Hub to client: cancel a call."""

    call: Name


class QueueDelivery(Struct, frozen=True, array_like=True, tag=17, gc=False):
    """A message for queue groups of the client's; `plain` when it matches a subscription outside of groups, too.

    With `to_acknowledge`, of one group, another member gets it unless the client says `Took` in time.
    """

    message: Delivery
    queues: tuple[Name, ...]
    plain: bool
    to_acknowledge: bool = False


class Took(Struct, frozen=True, array_like=True, tag=18):
    """The acknowledgement of a message by its id, for a queue group. Without one, it is for the plain subscribers."""

    id: Name
    queue: Name


class FindShortcut(Struct, frozen=True, array_like=True, tag=19):
    """The client has steady traffic for a service; `ShortcutOffer` follows. `reason` is why it takes no shortcut.

    If it `is_suspended`, the client has seen an outlier, and wants its requests to take the tree. No offer follows.
    """

    number: int
    service: Name
    reason: ErrorText = ""
    is_suspended: bool = False


class ShortcutOffer(Struct, frozen=True, array_like=True, tag=20):
    """The `hubs` that serve the client's requests for a service. Without any, `reason` says why.

    - `is_pending`: the hub is resolving the route, and will know it in a moment.
    - `has_others`: the tree has more than one destination for the requests.
    - `needs_tls`: the hubs encrypt the requests between them, so a shortcut must do that too.
    """

    service: Name
    hubs: Annotated[tuple[HubShare, ...], Meta(max_length=SHORTCUTS_MAX)] = ()
    reason: ErrorText = ""
    is_pending: bool = False
    federation: Name = ""
    has_others: bool = False
    needs_tls: bool = False


class Part(Struct, frozen=True, array_like=True, tag=21, gc=False):
    """A part of a call with `credit`, in either direction. The instance accepts the call with its first part.

    `call` is the number of a `ClientRequest`, or the id of a `Call`. Unless it `has_items`, it only controls the flow.
    """

    call: int | Name
    payload: bytes
    has_items: bool = False


class Stalled(Struct, frozen=True, array_like=True, tag=22):
    """The client's subscribers of a topic that have long read nothing are to end, or all in the group `queue`."""

    topic: Name
    queue: Name = ""


FROM_CLIENT = (
    ClientHello, ClientRequest, Offer, Handled, Publish, Subscribe, Ping, CancelRequest, Took, FindShortcut, Part,
)  # fmt: skip
TO_CLIENT = (
    ClientWelcome, Answer, Call, Delivery, Done, Pong, MoveOn, CancelCall, QueueDelivery, ShortcutOffer, Part, Stalled,
)  # fmt: skip
