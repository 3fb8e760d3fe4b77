"""The calls between a proxy's node and the hubs, as MessagePack in payloads. Fields are only appended."""

from typing import Annotated, Any, Literal

import msgspec
from msgspec import Meta, Struct

from mpreg_client.wire.opaque import HEAD_BYTES, frame_chunk
from mpreg_client.wire.payload import encode_payload
from mpreg_core.api.clusters import ProxyOptions
from mpreg_core.errors import InvalidInputError
from mpreg_core.frames.codec import DECODE_ERRORS
from mpreg_core.frames.numbers import Natural
from mpreg_core.limits import HOPS_MAX
from mpreg_core.units import NS_PER_S
from mpreg_node.features.requests.health.breakers import Result
from mpreg_node.features.requests.lifecycle.frames import RequestFrame

PICKS_MAX = 256
AVOIDED_MAX = 16 * HOPS_MAX
OUTCOMES_MAX = 1_024
WAIT_S_MAX = 86_400

FAR_MS, WARM_NS = 10, 30 * NS_PER_S
"""With such a round trip to an instance's hub, a node has tickets ready for so long after a request."""

type Outcome = tuple[str, str, Result, str, Annotated[int, Meta(ge=0, le=1 << 50)], bool]
"""Service, backend, result, message, duration in ns, and whether it is an unbiased sample."""

type OpenStreams = tuple[str, str, int, int]
"""The service and the key of a backend, its open streams, and how many of those are quiet."""

type Lending = Literal["", "once", "later", "kept", "idle"]
"""The terms on which a node has the slot of a claim. Unless this is empty, any request of the flow may use it.

It may hand a slot that is `kept` from call to call. One that may be `idle` also stays with it during a pause. With
`later`, a slot may be kept once the claims which wait at the hub have had their turn. With `once`, other nodes want the
slots too.
"""

KEPT: tuple[Lending, ...] = ("kept", "idle")


class PickCall(Struct, array_like=True):
    """Asks a hub for the instances of `count` requests on `route`, except the backends in `avoid`.

    With `wants_lease`, it is a claim: the route is that of one request, which may wait there, and its ticket holds a
    slot at each hub. If the proxy's node `may_keep` that slot, it obeys a recall. `rtt_ms` is that node's round
    trip to the receiver. `is_surplus` and `size` are as in `PendingRequest`.
    """

    route: RequestFrame
    count: Annotated[int, Meta(ge=1, le=PICKS_MAX)]
    avoid: Annotated[tuple[str, ...], Meta(max_length=AVOIDED_MAX)]
    timeout_s: Annotated[float, Meta(gt=0, le=WAIT_S_MAX)]
    wants_lease: bool = False
    may_keep: bool = False
    rtt_ms: Natural = 0
    is_surplus: bool = False
    size: Natural = 0

    @property
    def is_far(self) -> bool:
        return self.rtt_ms >= FAR_MS


class Ticket(Struct, frozen=True, array_like=True):
    """The instance for one attempt: the `endpoint` with the `key`, which is registered for `service` with `hub`.

    `hub_host` and `networks` are that hub's address and `hubs.application_networks`. `concurrency` and `streams` are
    the instance's limits, or 0. `rtt_ms` is the round trip to that hub, or 0 if it is not known. `proxy` is as the
    instance has registered it. One that `is_http_only` lacks the tag `raw-tunnels`: an authenticated caller must not
    send it bytes that the proxy has not read. The other fields are for the nodes.
    """

    service: str
    key: str
    endpoint: str
    hub: str
    hub_host: str = ""
    networks: tuple[str, ...] = ()
    breakers: tuple[tuple[str, str, str], ...] = ()  # the node, service and backend of each that wants the outcome
    concurrency: Annotated[int, Meta(ge=0)] = 0
    is_last_resort: bool = False
    streams: Annotated[int, Meta(ge=0)] = 0
    needs_lease: bool = False
    leases: tuple[tuple[str, str], ...] = ()  # a node and an id, the instance's hub first
    rtt_ms: Natural = 0
    lending: Lending = ""
    is_observed: bool = False  # the balancer of a hub with a lease wants the latency and the result
    proxy: ProxyOptions | None = None
    is_http_only: bool = False


class NoRoom(Struct, frozen=True, array_like=True):
    """A request has found no slot. If it `is_busy`, the node before is to let it wait, and else to refuse it."""

    message: str
    retry_after_ms: int
    is_busy: bool


class Picked(Struct, array_like=True):
    """The tickets in the order of their picks, or the `reason` why there is none.

    `is_timeout`: the hub was silent. `refusal`: a balancer has refused the request. `is_transient`: as in a reply.
    """

    tickets: list[Ticket]
    reason: str = ""
    is_timeout: bool = False
    no_room: NoRoom | None = None
    refusal: Literal["", "temporary", "final"] = ""
    is_transient: bool = False


class Report(Struct, array_like=True):
    """Outcomes of requests whose tickets passed the receiver, and perhaps all such `streams` that are open now.

    The sender renews the leases that it has `held`, and frees the `ended` ones. It has `kept` the slots of others after
    their requests. A hub sends a report with the leases that it has `recalled`. For leases whose ticket
    `is_observed`, `latencies` has the time to the first item in ns, and `results` what came of the call.
    """

    outcomes: Annotated[list[Outcome], Meta(max_length=OUTCOMES_MAX)] = []
    streams: list[OpenStreams] | None = None
    held: list[str] = []
    ended: list[str] = []
    kept: list[str] = []
    recalled: list[str] = []
    latencies: dict[str, Natural] = {}
    results: dict[str, Result] = {}


def encode(message: Struct | None) -> bytes:
    """Encode a call or a response."""
    return encode_payload(frame_chunk(msgspec.msgpack.encode(message)))


def decode(payload: bytes, kind: Any) -> Any:
    """Decode a call or a response. Raises `InvalidInputError`."""
    try:
        return msgspec.msgpack.decode(memoryview(payload)[1 + HEAD_BYTES :], type=kind)
    except DECODE_ERRORS as error:
        raise InvalidInputError(f"expected a call of a gateway: {error}") from None
