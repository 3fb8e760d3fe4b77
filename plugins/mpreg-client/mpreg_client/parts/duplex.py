"""Drives a `Channel` in an event loop: what the caller's and the instance's end of a call have in common."""

import time
from collections.abc import Awaitable, Hashable

import anyio

from mpreg_client.flow_control.call_windows import CallShare, CallWindows
from mpreg_client.parts.channel import PROBE_S, SEGMENT_BYTES, Channel
from mpreg_client.parts.messages import End, Segment
from mpreg_client.runtime.call_path import CallPath
from mpreg_client.runtime.timers import Alarm, OneShot, one_shots
from mpreg_client.wire.parts import KEEPALIVE_S, PATH_IDLE_S
from mpreg_core.errors import InvalidInputError
from mpreg_core.frames.framing import LARGE_BYTES

BURST_S = 0.001
"""A sender that never waits holds the event loop for so long. The items of that time share a segment."""

RISKY_PAUSE_S, RECOVERY_S = PATH_IDLE_S - KEEPALIVE_S, 5.0
"""After so long a pause of this process, a hub may have interrupted the call. It gets so much time to resume."""


class Duplex:
    """One end of a call. Its `path` is None while it has none. Once it `is_over`, nothing more comes or goes.

    Calls with the same `peer` have the same program at their other end, and the same hubs between.
    """

    def __init__(self, channel: Channel) -> None:
        self.channel = channel
        self.path: CallPath | None = None
        self.is_over = self.has_refused_item = False
        self.peer: Hashable = None
        self._share: tuple[CallPath, CallShare] | None = None  # most calls never need one
        self._was_paused = False
        self._alarm = Alarm()
        self._one_shot = one_shots()
        self._waiters: list[OneShot[None]] = []
        self._burst_until_s = self._wakes_at_s = 0.0

    @property
    def is_closed(self) -> bool:
        """True if the peer takes and sends no more items."""
        return self.is_over or self.channel.reset is not None

    def may_send(self) -> bool:
        """Return True if there is credit for an item that is ready. If not, the peer learns that."""
        sender = self.channel.sender
        if sender.has_credit:
            return True
        if not sender.is_waiting:
            sender.is_waiting = True
            self._alarm.wake()
        return False

    async def send(self, item: bytes) -> bool:
        """Wait for credit, and send an item. Return False if nobody wants it."""
        while not (self.may_send() or self.is_closed):
            await self.changed()
        if self.is_closed:
            self.has_refused_item = True
            return False
        self.channel.sender.put(item)
        if (now_s := time.monotonic()) < self._burst_until_s:
            self._alarm.wake()
            return True
        if not self._send_now(now_s):
            self._alarm.wake()
        is_late = 0 < self._wakes_at_s <= now_s - RISKY_PAUSE_S  # the sender itself has held the event loop
        await (self._recover() if is_late or self._was_paused else anyio.lowlevel.checkpoint())
        self._burst_until_s = time.monotonic() + BURST_S
        return True

    async def _recover(self) -> None:
        """Wait until the peer has all items. A sender that blocked again at once would leave no time to resume."""
        with anyio.move_on_after(RECOVERY_S):
            while (self.channel.sender.unsent or self.channel.sender.in_flight) and not self.is_closed:
                await self.changed()
        self._was_paused = False

    def _send_now(self, now_s: float) -> bool:
        """Send an item without waking the task that flushes, if that wakes in time for the probe."""
        path = self.path
        if path is None or not now_s < self._wakes_at_s <= now_s + PROBE_S.first or not _has_room(path):
            return False
        if (segment := self._next_segment(path, now_s)) is not None:
            path.send(segment.encode(), bool(segment.items))
        return not self.channel.sender.unsent

    def _next_segment(self, path: CallPath, now_s: float) -> Segment | None:
        """Return the segment that is due, within the bounds that the calls of the path's connection share."""
        channel, sender, receiver = self.channel, self.channel.sender, self.channel.receiver
        is_large = sender.unsent_bytes > LARGE_BYTES and channel.has_items
        if not (self._share or is_large or now_s >= receiver.tuning.due_s):
            return channel.next_segment(now_s)
        self._share = self._share or (path, CallShare(path.windows or CallWindows(), self.peer, self._alarm.wake))
        _, share = self._share
        receiver.tuning.tune(now_s, receiver.window)
        if receiver.tuning.growth or share.has_grown:
            receiver.tuning.limit(share.grow(receiver.tuning.growth, receiver.granted_growth))
        if is_large:
            least, most = max(len(sender.unsent[0]), LARGE_BYTES), min(sender.unsent_bytes, SEGMENT_BYTES)
            channel.allowance = share.allowance(time.monotonic_ns(), least, most, sender.first_credit)
        else:
            share.withdraw(time.monotonic_ns())
            channel.allowance = SEGMENT_BYTES
        segment = channel.next_segment(now_s)
        if is_large and segment is not None and segment.items:
            segment.is_probe = segment.is_probe or not share.is_alone
            share.on_sent(segment.number + len(segment.items))
        return segment

    def end(self, end: End) -> None:
        """Send no more items."""
        self.channel.end(end)
        self.notify()

    def abort(self, reset: End) -> None:
        """End both directions."""
        self.channel.abort(reset)
        self.notify()

    def take(self) -> bytes | None:
        """Return the next item if it has arrived."""
        receiver = self.channel.receiver
        if not receiver.items:
            self._on_wait()
            return None
        item = receiver.take()
        if receiver.owes_credit:
            self._alarm.wake()
        return item

    def _on_wait(self) -> None:
        if self.channel.receiver.tuning.on_wait(time.monotonic()):
            self._alarm.wake()

    def changed(self) -> Awaitable[None]:
        """Wait until a segment has come, or the state of the call has changed."""
        self._waiters.append(waiter := self._one_shot())
        return waiter

    def notify(self) -> None:
        """Wake all tasks of the call. It must follow each change of `path`."""
        if self._share is not None and (self._share[0] is not self.path or self.is_closed):
            self._share[1].close(time.monotonic_ns())
            self._share, self.channel.allowance = None, SEGMENT_BYTES
            self.channel.receiver.tuning.limit(0)
        self._alarm.wake()
        self._wake_waiters()

    def _wake_waiters(self) -> None:
        waiters, self._waiters = self._waiters, []
        for waiter in waiters:
            if not waiter.done():
                waiter.set_result(None)

    def on_segment(self, segment: Segment) -> None:
        """Handle a segment of the peer."""
        sender = self.channel.sender
        had_in_flight, epoch = bool(sender.in_flight), sender.epoch
        try:
            self.channel.on_segment(segment, time.monotonic())
        except InvalidInputError as error:
            self.channel.abort(End(error.code, error.message))
        if self._share is not None:
            self._share[1].on_ack(time.monotonic_ns(), sender.acknowledged)
            if sender.epoch != epoch:
                self._share[1].on_loss(time.monotonic_ns())
        if segment.items and not self.channel.owes_segment and self.channel.reset is None and not had_in_flight:
            self._wake_waiters()
        else:
            self.notify()

    async def sleep_until(self, time_s: float) -> None:
        """Wait between two calls of `flush`."""
        if self.path is not None:
            time_s = min(time_s, self.channel.report_s, self.channel.receiver.tuning.due_s)
        self._wakes_at_s = time_s
        await self._alarm.sleep(time_s - time.monotonic())
        if time.monotonic() - time_s >= RISKY_PAUSE_S:
            self._was_paused = True

    async def flush(self) -> None:
        """Send what is due, if there is a path."""
        while (path := self.path) is not None:
            if self.channel.sender.unsent and path.buffer is not None and not _has_room(path):
                await path.buffer.wait_for_room()
            elif (segment := self._next_segment(path, time.monotonic())) is not None:
                path.send(segment.encode(), bool(segment.items))
                if self.channel.sender.is_waiting and self.channel.sender.has_credit:
                    self._wake_waiters()
            else:
                return


def _has_room(path: CallPath) -> bool:
    return path.buffer is None or path.buffer.has_room_for_parts
