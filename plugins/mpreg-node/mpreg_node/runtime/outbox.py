"""Frames waiting for their streams: bounded, never waited for, written in batches.

One queue and one writer for an endpoint and plane that has to be waited for. The writer takes all that came since it
last looked, so a burst of frames costs one write; it ends when nothing is left.
"""

import logging
from collections import deque
from collections.abc import Callable, Sequence

import anyio
from anyio.abc import TaskGroup

from mpreg_core.contracts.transport import Transport
from mpreg_core.errors import MpregError, in_words
from mpreg_core.ids import Plane
from mpreg_core.limits import OUTBOX_BYTES_MAX, OUTBOX_PEERS_MAX
from mpreg_core.names import Endpoint

logger = logging.getLogger("mpreg.node")

BATCH_BYTES_MAX = 256 * 1024
TROUBLES_MAX = 256

Destination = tuple[Endpoint, Plane]
SendNow = Callable[[Endpoint, Plane, Sequence[bytes]], bool]
Dropped = Callable[[Plane, str, int], None]
"""Told of drops: plane, reason, how many frames."""

Unsent = Callable[[Endpoint, bytes, str], None]
"""Told of a frame that certainly did not leave, where it was to go, and why it cannot: empty if it did not fit.

May `put` others.
"""


class Queue:
    """What waits for one endpoint on one plane. `bytes` also has the batch that the transport is sending."""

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
    """All queues of a node.

    What the frames of one step need not wait for is written at its end, where the transport can do that; only what is
    left has a queue. `troubles` says why an endpoint could not be reached when that was last tried.
    """

    def __init__(
        self, transport: Transport, tasks: TaskGroup, dropped: Dropped, unsent: Unsent = lambda to, frame, why: None
    ) -> None:
        self._transport = transport
        self._tasks = tasks
        self._dropped = dropped
        self._unsent = unsent
        self._fresh: dict[Destination, list[bytes]] = {}
        self._writing = False
        self._queues: dict[Destination, Queue] = {}
        self.troubles: dict[Endpoint, str] = {}

    @property
    def waiting_bytes(self) -> int:
        """Bytes waiting, all peers together."""
        return sum(queue.bytes for queue in self._queues.values())

    @property
    def fullest_bytes(self) -> int:
        """Bytes waiting for the endpoint for which most wait."""
        return max((queue.bytes for queue in self._queues.values()), default=0)

    def put(self, to: Endpoint, plane: Plane, frame: bytes) -> None:
        """Take a frame in; `write` is to follow. One that does not fit is dropped and counted."""
        destination = (to, plane)
        fresh = self._fresh.get(destination)
        if fresh is not None:
            fresh.append(frame)
            return
        queue = self._queues.get(destination)
        if queue is not None:
            self._wait(to, queue, plane, frame)
        else:
            self._fresh[destination] = [frame]

    def write(self) -> None:
        """Have all that was put written, now if that needs no waiting."""
        if not self._fresh or self._writing:  # by an error that a write met: what it caused comes after the rest
            return
        self._writing = True
        try:
            while self._fresh:
                fresh, self._fresh = self._fresh, {}
                for (to, plane), frames in fresh.items():
                    send_now: SendNow | None = getattr(self._transport, "send_now", None)  # it may change
                    if send_now is None or (to, plane) in self._queues or not send_now(to, plane, frames):
                        self._begin(to, plane, frames)
        finally:
            self._writing = False

    async def flush(self, timeout_s: float) -> None:
        """Wait until the transport has taken everything, for `timeout_s` at most."""
        self.write()
        with anyio.move_on_after(timeout_s):
            while self.waiting_bytes:
                await anyio.sleep(0.005)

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
            # What waits behind it is for the same dead end. Requests can go another way; all else is lost.
            unsent = [*(batch if isinstance(error, MpregError) and error.definite else ()), *queue.frames]
            self._dropped(plane, "unreachable", len(batch) + len(queue.frames))
            queue.frames.clear()
            for frame in unsent if plane == "routing" else ():
                self._unsent(to, frame, self.troubles[to])
        else:
            queue.bytes -= sum(map(len, batch))
            self.troubles.pop(to, None)
