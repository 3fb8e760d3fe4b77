"""Outgoing stream frames: bounded queues that never block the sender, written in batches.

An endpoint and plane that cannot be written at once gets a queue and a writer task. The writer sends all queued frames
together, so a burst costs one write. It ends when the queue is empty.
"""

import logging
from collections import defaultdict, deque
from collections.abc import Callable, Sequence

import anyio
from anyio.abc import TaskGroup

from mpreg_core.contracts.transport import Transport
from mpreg_core.errors import MpregError, in_words
from mpreg_core.ids import Plane
from mpreg_core.limits import OUTBOX_BYTES_MAX, OUTBOX_PEERS_MAX
from mpreg_core.names import Endpoint
from mpreg_node.runtime.traffic import Traffic

logger = logging.getLogger("mpreg.node")

BATCH_BYTES_MAX = 256 * 1024
TROUBLES_MAX = 256

Destination = tuple[Endpoint, Plane]
SendNow = Callable[[Endpoint, Plane, Sequence[bytes]], bool]
Dropped = Callable[[Plane, str, int], None]
"""Called with the plane, the reason and the number of dropped frames."""

Unsent = Callable[[Endpoint, bytes, str], None]
"""Called with the destination, a frame that certainly did not leave, and the error; empty if the queue was full.

It may `put` other frames.
"""


class Queue:
    """The frames for one endpoint and plane. `bytes` includes the batch that the transport is sending."""

    __slots__ = ("bytes", "frames")

    def __init__(self) -> None:
        self.frames: deque[bytes] = deque()
        self.bytes = 0

    def take(self) -> list[bytes]:
        """The next batch; at least one frame when there is any."""
        batch: list[bytes] = []
        size = 0
        while self.frames and (not batch or size + len(self.frames[0]) <= BATCH_BYTES_MAX):
            frame = self.frames.popleft()
            size += len(frame)
            batch.append(frame)
        return batch


class Outbox:
    """All outgoing queues of a node.

    The frames of a step are written at its end if the transport can do that without waiting. Only the rest is queued.
    `troubles` is endpoint -> why the last attempt to reach it failed. `is_optional` is true for an endpoint whose
    frames need not arrive, so that their loss is not counted. `fresh` has the frames for the next `write`, which counts
    them in `traffic`.
    """

    def __init__(
        self,
        transport: Transport,
        tasks: TaskGroup,
        dropped: Dropped,
        unsent: Unsent = lambda to, frame, why: None,
        traffic: Traffic | None = None,
    ) -> None:
        self._transport = transport
        self._tasks = tasks
        self._dropped = dropped
        self._unsent = unsent
        self.fresh: defaultdict[Destination, list[bytes]] = defaultdict(list)
        self._sent = (traffic or Traffic()).sent
        self._writing = False
        self._queues: dict[Destination, Queue] = {}
        self.troubles: dict[Endpoint, str] = {}
        self.is_optional: Callable[[Endpoint, Plane], bool] = lambda to, plane: False

    @property
    def waiting_bytes(self) -> int:
        """Bytes waiting, all peers together."""
        return sum(queue.bytes for queue in self._queues.values())

    @property
    def fullest_bytes(self) -> int:
        """Bytes waiting for the endpoint for which most wait."""
        return max((queue.bytes for queue in self._queues.values()), default=0)

    def put(self, to: Endpoint, plane: Plane, *frames: bytes) -> None:
        """Add frames for the next `write`, which drops and counts those that do not fit."""
        self.fresh[to, plane] += frames

    def write(self) -> None:
        """Write the added frames at once where possible, and queue the others."""
        if self._writing:  # re-entered from a write error: the outer call sends the new frames
            return
        self._writing, fresh = True, self.fresh
        try:
            while fresh:
                for to in tuple(fresh):
                    frames, sent = fresh.pop(to), self._sent[to[1]]
                    sent.frames += len(frames)
                    sent.bytes += sum(map(len, frames))
                    send_now: SendNow | None = getattr(self._transport, "send_now", None)  # it may change
                    if send_now is None or to in self._queues or not send_now(*to, frames):
                        self._begin(*to, frames)
        finally:
            self._writing = False

    async def flush(self, timeout_s: float) -> None:
        """Wait until the transport has taken everything, for `timeout_s` at most, and then for its own queues."""
        self.write()
        with anyio.move_on_after(timeout_s):
            while self.waiting_bytes:
                await anyio.sleep(0.005)
        if (settle := getattr(self._transport, "settle_flows", None)) is not None:
            await settle()

    def _begin(self, to: Endpoint, plane: Plane, frames: list[bytes]) -> None:
        queue = self._queues.get((to, plane))
        if queue is None:
            if len(self._queues) >= OUTBOX_PEERS_MAX:
                self._dropped(plane, "outbox_peers", len(frames))
                return
            queue = self._queues[to, plane] = Queue()
            self._tasks.start_soon(self._write, to, plane, queue)
        for frame in frames:
            self._wait(to, queue, plane, frame)

    def _wait(self, to: Endpoint, queue: Queue, plane: Plane, frame: bytes) -> None:
        if queue.bytes + len(frame) > OUTBOX_BYTES_MAX:
            self._dropped(plane, "outbox_full", 1)
            self._unsent(to, frame, "")
            return
        queue.frames.append(frame)
        queue.bytes += len(frame)

    async def _write(self, to: Endpoint, plane: Plane, queue: Queue) -> None:
        try:
            while batch := queue.take():
                await self._send(to, plane, queue, batch)
        finally:
            del self._queues[to, plane]

    async def _send(self, to: Endpoint, plane: Plane, queue: Queue, batch: list[bytes]) -> None:
        try:
            await self._transport.send(to, plane, batch)
        except Exception as error:
            if not isinstance(error, MpregError):
                logger.exception("the transport failed to send to %s", to, extra={"event": "TransportFailed"})
            if len(self.troubles) >= TROUBLES_MAX:
                del self.troubles[next(iter(self.troubles))]
            self.troubles[to] = error.message if isinstance(error, MpregError) else in_words(error)
            # The queued frames have the same destination. Requests can take another route; all else is lost.
            unsent = [*(batch if isinstance(error, MpregError) and error.definite else ()), *queue.frames]
            if not self.is_optional(to, plane):
                self._dropped(plane, "unreachable", len(batch) + len(queue.frames))
            queue.frames.clear()
            for frame in unsent if plane == "routing" else ():
                self._unsent(to, frame, self.troubles[to])
        else:
            queue.bytes -= sum(map(len, batch))
            self.troubles.pop(to, None)
