"""Per-peer flow control for streams over NATS."""

import asyncio
from collections.abc import Iterator, Sequence

from mpreg_core import Endpoint, stream_batches
from mpreg_transport_nats.subjects import ABSENT, ACK, MORE, STREAM, subject_of

WINDOW_BYTES = 512 * 1024
"""Limit on unacknowledged bytes to one peer."""

PIECE_BYTES = 256 * 1024
"""Of one message. Servers take 1 MiB by default, and a frame may have as much."""


class Peer:
    """The sending state for one remote address.

    The first message of a stream must be acknowledged. After that, `is_reachable` holds until a server reports no
    responders, and an ack is needed only once per window. `ack` is the future that `send` waits for.
    """

    __slots__ = ("_reply_prefix", "_subject", "ack", "is_reachable", "lock", "unacked_bytes")

    def __init__(self, base: str, to: Endpoint, own: Endpoint) -> None:
        self._subject = subject_of(base, to, own, "")
        self._reply_prefix = subject_of(base, own, to, "")
        self.lock = asyncio.Lock()
        self.is_reachable = False
        self.unacked_bytes = 0
        self.ack: asyncio.Future[str] | None = None

    def subject(self, kind: str) -> str:
        """Return the subject for a message of this kind."""
        return self._subject + kind

    def reply_subject(self, *, needs_ack: bool) -> str:
        """Return the subject for the peer's ack, or for a server's "no responders"."""
        return self._reply_prefix + (ACK if needs_ack else ABSENT)

    def settle(self, failure: str) -> None:
        """Complete the pending ack. `failure` is empty on success."""
        self.is_reachable = not failure
        self.unacked_bytes = 0
        if self.ack is not None and not self.ack.done():
            self.ack.set_result(failure)


def pieces(frames: Sequence[bytes], largest: int) -> Iterator[tuple[str, bytes]]:
    """The messages that carry frames, each with its kind."""
    size = min(largest, PIECE_BYTES)
    for batch in stream_batches(frames):
        for begin in range(0, len(batch), size):
            yield (MORE if begin else STREAM), batch[begin : begin + size]
