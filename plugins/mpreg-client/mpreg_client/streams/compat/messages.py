"""The messages of a polled stream.

The reply to the opening request has the first `Batch`. Its header `STREAM` has the stream's id, a space, and the
service at which the caller polls for the others.
"""

from msgspec import Struct

AHEAD_ITEMS, AHEAD_BYTES = 256, 128 * 1024
"""Flow control: a handler waits at its `yield` while so much waits for the next poll."""

POLL_S = 10.0
"""The longest wait of a poll, and the interval of keepalives. A stream without either for `IDLE_S` is aborted."""


class Batch(Struct, array_like=True):
    """Encoded items. If it `is_last`, the handler has ended after them, with the error `code` if there is one."""

    items: list[bytes]
    is_last: bool = False
    code: str = ""
    message: str = ""
    retry_after_ms: int = 0
    details: bytes = b""


class Poll(Struct, tag="poll"):
    """Acknowledges the first `received` items, and asks for a `Batch` of the next. It may be repeated."""

    stream: str
    received: int


class KeepAlive(Struct, tag="keepalive"):
    """The caller is still there, although it reads slowly."""

    stream: str


class Cancel(Struct, tag="cancel"):
    """The caller wants no more items."""

    stream: str


class Hold(Struct, tag="hold"):
    """The server's request to itself, in flight while the stream is open, so that a drain waits for the stream."""

    stream: str
