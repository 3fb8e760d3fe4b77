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

    Most requests end long before their deadline, at a node that is far from its limits. So a new one only counts in the
    totals. It is indexed, by its deadline and its host, once a timer is due or a host may be at its limit.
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
        size = len(pending.envelope.payload) if pending.host else 0
        total_bytes = self._bytes + size
        is_half_full = 2 * len(self.pending) >= REQUESTS_PENDING_MAX or 2 * total_bytes > REQUESTS_BYTES_MAX
        if (is_half_full or pending.flow.service in WAITS) and (why := self._objection(pending, size)):
            return why
        self.pending[pending.id], self._bytes = pending, total_bytes
        if pending.deadline_ns < self.due_ns:
            self.due_ns = pending.deadline_ns
        return ""

    def _objection(self, pending: PendingRequest, size: int) -> str:
        """Return the limit that a request would exceed, or an empty string."""
        host, free = pending.host, REQUESTS_PENDING_MAX - len(self.pending)
        if free <= 0:
            return f"{REQUESTS_PENDING_MAX} requests are in flight at this node"
        if not host:
            return ""
        self._index_new()
        share = self._shares.get(host) or HostUsage()
        if share.requests >= free:
            return f"{share.requests} requests from {host} are in flight here, which is the limit per host"
        if pending.flow.service in WAITS and share.waits >= WATCHES_WAITING_MAX - self._waits:
            return f"{share.waits} blocking queries from {host} are open here, which is the limit per host"
        if share.bytes + size > REQUESTS_BYTES_MAX - self._bytes:
            return f"requests from {host} hold {share.bytes} bytes here, which is the limit per host"
        return ""

    def leave(self, pending: PendingRequest) -> None:
        """Release the slot and the timer of a request that has ended."""
        del self.pending[pending.id]
        if pending.host:
            self._bytes -= len(pending.envelope.payload)
        if pending.is_indexed:
            self._timers.cancel(pending.id)
            self._count_for_host(pending, -1)
        if not self.pending:
            self.due_ns = NEVER_NS

    def schedule(self, pending: PendingRequest, at_ns: int) -> None:
        """Set the timer of a request to `at_ns`, or to its deadline if that is earlier."""
        self._index_new()
        self._timers.set(pending.id, min(at_ns, pending.deadline_ns))
        self.due_ns = self._timers.due_ns

    def due(self, now_ns: int) -> Iterator[PendingRequest]:
        """Yield the requests whose timer has fired. The caller may admit and release requests meanwhile."""
        self._index_new()
        for request_id in self._timers.pop_due(now_ns):
            pending = self.pending[request_id]
            if pending.deadline_ns > now_ns:
                self.schedule(pending, pending.deadline_ns)
            yield pending
        self._index_new()
        self.due_ns = self._timers.due_ns

    def _index_new(self) -> None:
        """Index all requests. Those that lack it are the newest."""
        new = list(takewhile(lambda it: not it.is_indexed, reversed(self.pending.values())))
        for pending in reversed(new):
            pending.is_indexed = True
            self._timers.set(pending.id, pending.deadline_ns)
            self._count_for_host(pending, 1)

    def _count_for_host(self, pending: PendingRequest, sign: int) -> None:
        if not pending.host:
            return
        share = self._shares.get(pending.host) or self._shares.setdefault(pending.host, HostUsage())
        share.requests += sign
        share.bytes += sign * len(pending.envelope.payload)
        if pending.flow.service in WAITS:
            share.waits += sign
            self._waits += sign
        if not share.requests:
            del self._shares[pending.host]
