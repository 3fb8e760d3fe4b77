"""The frame sink and counters that the parts of the transport share."""

from collections import defaultdict
from collections.abc import Sequence
from typing import Any

import anyio

from mpreg_core import Endpoint, FrameSink, Identity, Lane, Plane, Trouble
from mpreg_core.sockets import certificate_trouble, evidence_of
from mpreg_transport_tcp.admission import PARTIAL_BYTES_MAX, PartialFrames
from mpreg_transport_tcp.machine import EvidenceLimiter


class Reports:
    """Hands frames, drops and evidence to the sink and counts them.

    `partial_frames` are the frames that are half received, over all connections.
    """

    def __init__(self, sink: FrameSink, counts: defaultdict[str, int]) -> None:
        self.counts = counts
        self._sink = sink
        self.screen = sink.screen
        self._limiter = EvidenceLimiter()
        self.partial_frames: PartialFrames[Any] = PartialFrames(PARTIAL_BYTES_MAX)

    def frames(
        self,
        plane: Plane,
        source: Endpoint,
        frames: Sequence[bytes],
        lane: Lane = "stream",
        identity: Identity | None = None,
    ) -> None:
        """Frames came in."""
        self.counts["frames_in"] += len(frames)
        self._sink.on_frames(plane, source, frames, lane, identity)

    def closed(self, source: Endpoint, plane: Plane) -> None:
        """Report that an inbound connection has closed."""
        self._sink.on_closed(source, plane)

    def dropped(self, plane: Plane, reason: str, source: Endpoint, count: int = 1, detail: str = "") -> None:
        """Something that came in was dropped."""
        self.counts[f"dropped_{reason}"] += count
        self._sink.on_dropped(plane, reason, source, count, detail)

    def failed(self, plane: Plane, peer: Endpoint, error: Exception) -> None:
        """Report a connection's error as evidence about the peer, or as a rejected certificate."""
        self.evidence(peer, evidence_of(error))
        if trouble := certificate_trouble(error):
            self.dropped(plane, "certificate", peer, detail=trouble)

    def evidence(self, peer: Endpoint, evidence: Trouble | None) -> None:
        """Report evidence about a peer, rate limited. None is ignored."""
        if evidence is not None and self._limiter.passes(peer, evidence, anyio.current_time()):
            self.counts[f"evidence_{evidence}"] += 1
            self._sink.on_evidence(peer, evidence)
