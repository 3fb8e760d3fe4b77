"""The messages of a polled body."""

from msgspec import Struct

from mpreg_client.bodies.parts import Carried

AHEAD = 4
"""The window: most parts in flight, and most parts buffered for a reader. Both ends must use the same number."""


class Opened(Struct):
    """The response to `Open`: where to send the parts."""

    body: str
    parts: str


class Part(Struct, tag="part", forbid_unknown_fields=True):
    """One part, in base64 on the wire. The `last` one has no data; that of a request is answered by `Ended`."""

    body: str
    number: int
    data: bytes = b""
    last: bool = False


class Ended(Carried):
    """The handler returned: a payload, or a body to `Fetch`."""

    body_follows: bool = False


class Fetch(Struct, tag="fetch", forbid_unknown_fields=True):
    """Requests a part of the reply. With `stop`, it aborts the exchange instead."""

    body: str
    number: int
    stop: bool = False


class Stay(Struct, tag="stay", forbid_unknown_fields=True):
    """A request that stays in flight until the body and its reply are complete.

    It is under way all that time, so every node and client on the way counts the body as running work: one that drains
    waits for it.
    """

    body: str
