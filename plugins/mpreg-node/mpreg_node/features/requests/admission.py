"""Admission control: bounds the requests in flight at a node, and shares that capacity between hosts.

One host that fills all slots, such as a faulty member or a program whose handler hangs, would block all others. So each
host may take only as many slots as it leaves free. One host alone gets half of them, two get a third each (Choudhury
and Hahne 1998, "Dynamic Queue Length Thresholds for Shared-Memory Packet Switches"). The unit is the host, because a
member can claim any name and a client can open many connections. The node's own program may take all slots.

Long polls, such as watches, stay for long. They are limited to a part of the slots, which is shared by the same rule.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import takewhile

from mpreg_client.wire.services import WAITS
from mpreg_core.limits import REQUESTS_BYTES_MAX, REQUESTS_PENDING_MAX, WATCHES_WAITING_MAX
from mpreg_core.units import NEVER_NS
from mpreg_node.features.requests.request_state import PendingRequest
from mpreg_node.kernel.timers import TimerQueue


@dataclass(slots=True)
class HostUsage:
    """Capacity that one host uses: requests in flight, their payload bytes, and how many of them are long polls."""

    requests: int = 0
    bytes: int = 0
    waits: int = 0


class AdmissionControl:
    """Requests in flight by id, at most `REQUESTS_PENDING_MAX`, with one timer each.

    Nearly all requests end long before their deadline. So a new one only lowers `due_ns`, and gets its entry in the
    heap if it is still here at that time.
    """

    def __init__(self, on_deadline: Callable[[], object]) -> None:
        self.pending: dict[str, PendingRequest] = {}  # the oldest first
        self.due_ns, self.on_deadline = NEVER_NS, on_deadline
        self._timers: TimerQueue[str] = TimerQueue(on_deadline)
        self._shares: dict[str, HostUsage] = {}  # by host
        self._bytes = self._waits = 0  # of all hosts

    def __len__(self) -> int:
        return len(self.pending)

    def __iter__(self) -> Iterator[PendingRequest]:
        return iter(self.pending.values())

    def enter(self, pending: PendingRequest) -> str:
        """Admit a request with a new id. Return the reason for a refusal, or an empty string."""
        host, free = pending.host, REQUESTS_PENDING_MAX - len(self.pending)
        if free <= 0:
            return f"{REQUESTS_PENDING_MAX} requests are in flight at this node"
        if host:
            share, size = self._shares.get(host) or HostUsage(), len(pending.envelope.payload)
            if share.requests >= free:
                return f"{share.requests} requests from {host} are in flight here, which is the limit per host"
            is_wait = pending.flow.service in WAITS
            if is_wait and share.waits >= WATCHES_WAITING_MAX - self._waits:
                return f"{share.waits} blocking queries from {host} are open here, which is the limit per host"
            host_bytes = share.bytes + size
            if host_bytes + self._bytes > REQUESTS_BYTES_MAX:
                return f"requests from {host} hold {share.bytes} bytes here, which is the limit per host"
            if not share.requests:
                self._shares[host] = share
            share.requests += 1
            share.bytes = host_bytes
            self._bytes += size
            if is_wait:
                share.waits += 1
                self._waits += 1
        self.pending[pending.id] = pending
        if pending.deadline_ns < self.due_ns:
            self.due_ns = pending.deadline_ns
        return ""

    def leave(self, pending: PendingRequest) -> None:
        """Release the slot and the timer of a request that has ended."""
        del self.pending[pending.id]
        if pending.has_timer:
            self._timers.cancel(pending.id)
        if not self.pending:
            self.due_ns = NEVER_NS
        if pending.host:
            share, size = self._shares[pending.host], len(pending.envelope.payload)
            share.requests -= 1
            share.bytes -= size
            self._bytes -= size
            if share.waits and pending.flow.service in WAITS:
                share.waits -= 1
                self._waits -= 1
            if not share.requests:
                del self._shares[pending.host]

    def schedule(self, pending: PendingRequest, at_ns: int) -> None:
        """Set the timer of a request to `at_ns`, or to its deadline if that is earlier."""
        self._set_new_timers()
        self._timers.set(pending.id, min(at_ns, pending.deadline_ns))
        self.due_ns = self._timers.due_ns

    def due(self, now_ns: int) -> Iterator[PendingRequest]:
        """Yield the requests whose timer has fired. The caller may admit and release requests meanwhile."""
        self._set_new_timers()
        for request_id in self._timers.pop_due(now_ns):
            pending = self.pending[request_id]
            if pending.deadline_ns > now_ns:
                self.schedule(pending, pending.deadline_ns)
            yield pending
        self._set_new_timers()
        self.due_ns = self._timers.due_ns

    def _set_new_timers(self) -> None:
        """Give all requests their timers. Those without one are the newest."""
        new = list(takewhile(lambda it: not it.has_timer, reversed(self.pending.values())))
        for pending in reversed(new):
            pending.has_timer = True
            self._timers.set(pending.id, pending.deadline_ns)
