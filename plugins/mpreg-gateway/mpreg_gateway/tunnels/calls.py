"""The calls of a tunnel, as MessagePack in the payload of requests. Fields are only appended.

The tags 2 and 3 are reserved.
"""

from typing import Annotated, Any

import msgspec
from msgspec import Meta, Struct

from mpreg_client.wire.opaque import HEAD_BYTES, frame_chunk
from mpreg_core import DECODE_ERRORS, InvalidInputError
from mpreg_gateway.options import TIMEOUT_S_MAX
from mpreg_node import FeatureAccess

POLL_S, TRANSIT_S = 5.0, 3.0
"""The longest wait of a `Watch`, and the time that a call may spend between the nodes."""

type Seconds = Annotated[float, Meta(gt=0, le=TIMEOUT_S_MAX)]


class StaleError(ConnectionError):
    """The application had closed a kept connection, and got nothing of the request."""


class RelayError(ConnectionError):
    """The hubs did not carry a call. That says nothing about the instance."""


class Open(Struct, array_like=True, tag=1):
    """Opens a tunnel to a registered endpoint. The hub closes it after `idle_s` without a call.

    `is_raw`: the hub begins no TLS, also to an https endpoint. The gateway chooses the random `name` of the tunnel.
    """

    service: str
    key: str
    idle_s: Seconds
    is_raw: bool
    name: Annotated[str, Meta(min_length=1, max_length=64)]


class Close(Struct, array_like=True, tag=4):
    """Closes a tunnel."""

    tunnel: str


class Push(Struct, array_like=True, tag=5):
    """The next bytes from either end, or the end of that direction if there are none.

    `is_first`: they begin a request, so the hub must not send them if the application has closed the connection.
    """

    tunnel: str
    number: int
    data: bytes
    is_first: bool
    error: str


class Watch(Struct, array_like=True, tag=6):
    """A long poll that ends early with the tunnel. If it `wants_room`, it also ends once the receiver has room."""

    tunnel: str
    wants_room: bool


type Call = Open | Close | Push | Watch


class TunnelState(Struct, array_like=True):
    """The response to each call about a tunnel. Only that to an `Open` names the `tunnel`.

    `error` is set if the connection to the application failed, and `is_unsent` if it got nothing of this call. If the
    receiver `is_full`, the sender is to wait for room.
    """

    tunnel: str = ""
    reserved: None = None
    error: str = ""
    is_unsent: bool = False
    is_full: bool = False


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
