"""The calls between a gateway and the hubs, as MessagePack in the payload of requests. Fields are only appended."""

from typing import Annotated, Any, TypeAlias

import msgspec
from msgspec import Meta, Struct

from mpreg_client.wire.opaque import HEAD_BYTES, frame_chunk
from mpreg_core import DECODE_ERRORS, InvalidInputError
from mpreg_core.limits import HOPS_MAX
from mpreg_gateway.options import TIMEOUT_S_MAX
from mpreg_node import FeatureAccess, NoRoom, Result, RouteState

PICKS_MAX = 256
OUTCOMES_MAX = 1_024
MESSAGE_CHARACTERS_MAX = 200

Seconds: TypeAlias = Annotated[float, Meta(gt=0, le=TIMEOUT_S_MAX)]

Outcome: TypeAlias = tuple[str, str, Result, str, Annotated[int, Meta(ge=0, le=1 << 50)], bool]
"""Service, backend, result, message, duration in ns, and whether it is an unbiased sample."""

OpenStreams: TypeAlias = tuple[str, str, int, int]
"""As in `LoadBalancer.record_streams`."""


class PickCall(Struct, array_like=True):
    """Asks a hub for the instances of `count` requests on `route`, except the backends in `avoid`.

    With `wants_lease`, the route is that of one request, which may wait there. Its ticket holds a slot at each hub.
    """

    route: RouteState
    count: Annotated[int, Meta(ge=1, le=PICKS_MAX)]
    avoid: Annotated[tuple[str, ...], Meta(max_length=16 * HOPS_MAX)]
    timeout_s: Seconds
    wants_lease: bool = False


class Ticket(Struct, frozen=True, array_like=True):
    """The instance for one request: the endpoint `key` of `service`, which is registered with `hub`.

    `hub_host` and `networks` are that hub's address and `hubs.application_networks`. `breakers` has the node, the
    service and the backend of each circuit breaker on the path that wants the outcome. `concurrency`,
    `is_last_resort`, `streams` and `needs_lease` are as in `Pick`. Each of `leases` is a node and an id.
    """

    service: str
    key: str
    endpoint: str
    hub: str
    hub_host: str = ""
    networks: tuple[str, ...] = ()
    breakers: tuple[tuple[str, str, str], ...] = ()
    concurrency: Annotated[int, Meta(ge=0)] = 0
    is_last_resort: bool = False
    streams: Annotated[int, Meta(ge=0)] = 0
    needs_lease: bool = False
    leases: tuple[tuple[str, str], ...] = ()


class Picked(Struct, array_like=True):
    """The tickets in the order of their picks, or the `reason` why there is none.

    `is_timeout`: the hub did not respond.
    """

    tickets: list[Ticket]
    reason: str = ""
    is_timeout: bool = False
    no_room: NoRoom | None = None


class Report(Struct, array_like=True):
    """Outcomes of requests whose tickets passed the receiver, and perhaps all such `streams` that are open now.

    `held` and `ended` are as in `LoadBalancer.renew`.
    """

    outcomes: Annotated[list[Outcome], Meta(max_length=OUTCOMES_MAX)]
    streams: list[OpenStreams] | None = None
    held: list[str] = []
    ended: list[str] = []


class Open(Struct, array_like=True, tag=1):
    """Opens a tunnel to a registered endpoint. The hub closes it after `idle_s` without a call.

    `is_raw`: the hub begins no TLS, also to an https endpoint.
    """

    service: str
    key: str
    idle_s: Seconds
    is_raw: bool = False


class Write(Struct, array_like=True, tag=2):
    """Sends bytes, or ends the direction if there are none. The response comes when the socket has taken them.

    `is_first`: they begin a request, so the hub must not send them if the application has closed the connection.
    """

    tunnel: str
    data: bytes
    is_first: bool


class Read(Struct, array_like=True, tag=3):
    """A long poll for the application's next bytes."""

    tunnel: str
    wait_s: Seconds


class Close(Struct, array_like=True, tag=4):
    """Closes a tunnel."""

    tunnel: str


class TunnelState(Struct, array_like=True):
    """The response to each call about a tunnel. `data` is None if nothing was read, and empty at the end.

    `error` is set if the connection to the application failed, and `is_unsent` if it got nothing of this call.
    """

    tunnel: str = ""
    data: bytes | None = None
    error: str = ""
    is_unsent: bool = False


def encode(message: Struct | None) -> bytes:
    """Encode a call or a response as opaque content, so that relayed bodies do not fill the flight recorder."""
    return frame_chunk(msgspec.msgpack.encode(message))


def decode(payload: bytes, kind: Any) -> Any:
    """Decode a call or a response. Raises `InvalidInputError`."""
    try:
        return msgspec.msgpack.decode(memoryview(payload)[HEAD_BYTES:], type=kind)
    except (*DECODE_ERRORS, TypeError) as error:
        raise InvalidInputError(f"expected a call of a gateway: {error}") from None


async def ask(access: FeatureAccess, node: str, service: str, call: Struct, kind: Any, timeout_s: float) -> Any:
    """Call a node, and return its response as a `kind`. Raises `MpregError`."""
    reply = await access.request(service, encode(call), target=node, timeout=timeout_s)
    return decode(reply.payload, kind)
