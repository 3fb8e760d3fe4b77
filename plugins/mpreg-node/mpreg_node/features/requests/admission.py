"""Admission control: bounds the requests in flight at a node, and shares that capacity between hosts.

One host that fills all slots, such as a faulty member or a program whose handler hangs, would block all others. So each
host may take only as many slots as it leaves free. One host alone gets half of them, two get a third each (Choudhury
and Hahne 1998, "Dynamic Queue Length Thresholds for Shared-Memory Packet Switches"). The unit is the host, because a
member can claim any name and a client can open many connections. The node's own program may take all slots.

Long polls, such as watches, stay for long. They are limited to a part of the slots, which is shared by the same rule.
"""

from collections.abc import Callable, Iterator

from msgspec import Struct

from mpreg_client.wire.services import WAITS
from mpreg_core.limits import REQUESTS_BYTES_MAX, REQUESTS_PENDING_MAX, WATCHES_WAITING_MAX
from mpreg_node.features.requests.request_state import PendingRequest
from mpreg_node.kernel.timers import TimerQueue


class HostUsage(Struct, gc=False):
    """Capacity that one host uses: requests in flight, their payload bytes, and how many of them are long polls."""

    requests: int = 0
    bytes: int = 0
    waits: int = 0


class AdmissionControl:
    """Requests in flight by id, at most `REQUESTS_PENDING_MAX`, with one timer each."""

    def __init__(self, on_deadline: Callable[[], object]) -> None:
        self._pending: dict[str, PendingRequest] = {}
        self.timers: TimerQueue[str] = TimerQueue(on_deadline)
        self._shares: dict[str, HostUsage] = {}  # by host
        self._bytes = self._waits = 0  # of all hosts
        self.get = self._pending.get

    def __len__(self) -> int:
        return len(self._pending)

    def __iter__(self) -> Iterator[PendingRequest]:
        return iter(self._pending.values())

    def enter(self, pending: PendingRequest) -> str:
        """Admit a request. Return the reason for a refusal, or an empty string."""
        host, free = pending.host, REQUESTS_PENDING_MAX - len(self._pending)
        if free <= 0:
            return f"{REQUESTS_PENDING_MAX} requests are in flight at this node"
        if host:
            share, size = self._shares.get(host) or HostUsage(), len(pending.frame.payload)
            if share.requests >= free:
                return f"{share.requests} requests from {host} are in flight here, which is the limit per host"
            waits = pending.frame.service in WAITS
            if waits and share.waits >= WATCHES_WAITING_MAX - self._waits:
                return f"{share.waits} blocking queries from {host} are open here, which is the limit per host"
            if share.bytes + size > REQUESTS_BYTES_MAX - self._bytes:
                return f"requests from {host} hold {share.bytes} bytes here, which is the limit per host"
        self.adopt(pending)
        return ""

    def is_light(self, requests: int, size: int) -> bool:
        """Return True if the node is far from its limits, even with so many more requests and payload bytes."""
        return (
            8 * (len(self._pending) + requests) < REQUESTS_PENDING_MAX and 4 * (self._bytes + size) < REQUESTS_BYTES_MAX
        )

    def adopt(self, pending: PendingRequest) -> None:
        """Count a request whatever the limits are, because it has begun already."""
        if pending.frame.id in self._pending:
            self.leave(pending.frame.id)  # a member guessed the next id of this node
        if pending.host:
            share = self._shares.get(pending.host) or self._shares.setdefault(pending.host, HostUsage())
            size, waits = len(pending.frame.payload), pending.frame.service in WAITS
            share.requests += 1
            share.bytes += size
            share.waits += waits
            self._bytes += size
            self._waits += waits
        self._pending[pending.frame.id] = pending
        self.timers.set(pending.frame.id, pending.deadline_ns)

    def leave(self, request_id: str) -> None:
        """Release the slot, the timer and the attempts of a request that has ended."""
        pending = self._pending.pop(request_id, None)
        if pending is None:
            return
        self.timers.cancel(request_id)
        for attempt in pending.attempts:
            attempt.release()
        if pending.host:
            share, size = self._shares[pending.host], len(pending.frame.payload)
            share.requests -= 1
            share.bytes -= size
            self._bytes -= size
            if pending.frame.service in WAITS:
                share.waits -= 1
                self._waits -= 1
            if not share.requests:
                del self._shares[pending.host]

    def schedule(self, pending: PendingRequest, at_ns: int) -> None:
        """Set the timer of a request to `at_ns`, or to its deadline if that is earlier."""
        self.timers.set(pending.frame.id, min(at_ns, pending.deadline_ns))

    def due(self, now_ns: int) -> Iterator[PendingRequest]:
        """Yield the requests whose timer has fired. The caller may admit and release requests meanwhile."""
        for request_id in self.timers.pop_due(now_ns):
            pending = self._pending[request_id]
            if pending.deadline_ns > now_ns:
                self.schedule(pending, pending.deadline_ns)
            yield pending
