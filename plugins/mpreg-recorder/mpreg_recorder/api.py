"""The recorder's async API, which the HTTP API uses."""

import time
from collections.abc import AsyncIterator

import anyio

from mpreg_core import NodeId, NotFoundError
from mpreg_node import FeatureAccess
from mpreg_recorder.collector import Collector
from mpreg_recorder.feature import Recorder
from mpreg_recorder.proxy import unwrap
from mpreg_recorder.recording import head_of, lines_of

POLL_S = 0.02

NOTHING = (
    "this node records nothing: `recorder.minutes` is 0, or the recorder failed, and the log of the node shows why"
)


class RecorderApi:
    """The object that `node.feature("recorder")` returns."""

    def __init__(self, recorder: Recorder, access: FeatureAccess) -> None:
        self._recorder: Recorder = unwrap(recorder)
        self._access = access
        self._collector = Collector(access, self.recording)

    def recording_of(self, node: NodeId) -> AsyncIterator[str]:
        """Return the lines of a recording of any node of the federation."""
        is_here = node in ("", self._access.node.status().node.id)
        return self.recording() if is_here else self._collector.lines_of(node)

    async def recording(self) -> AsyncIterator[str]:
        """Yield the lines of a recording, the first with its span. Raises `NotFoundError` if the node records none."""
        log, ring = self._recorder.log, self._recorder.ring
        if log is None or ring is None:
            raise NotFoundError(NOTHING)
        if not ring.is_full:  # else a new snapshot could evict all that there is
            log.flush()
        snapshot, segments, span = ring.snapshot(), ring.segments(), ring.span(time.monotonic_ns())
        while not snapshot.poll():
            await anyio.sleep(POLL_S)
        lines = lines_of(head_of(self._access.node.status().node.id, span), snapshot.read, segments)
        while line := await anyio.to_thread.run_sync(next, lines, ""):
            yield line
