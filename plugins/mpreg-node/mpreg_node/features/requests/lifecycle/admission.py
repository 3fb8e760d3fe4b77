"""Admission control: bounds the requests in flight at a node, and shares that capacity fairly.

One host that fills all slots, such as a faulty member or a program whose handler hangs, would block all others. So each
host may take only as many slots as it leaves free. One host alone gets half of them, two get a third each (Choudhury
and Hahne 1998, "Dynamic Queue Length Thresholds for Shared-Memory Packet Switches"). The unit is the host, because a
member can claim any name and a client can open many connections. The node's own program may take all slots.

Likewise, a service may take three times what it leaves free, however many hosts call it. A host or a service at its
limit must not block its neighbours, so two reserves lie beyond these limits:

- Up to four times what is free: for a caller that has little in flight to the requested service.
- Up to six times: if both the caller and the service have little in flight at all.

"Little" is half of what is left of the reserve. Half of the slots that the node's own program takes are added to
the reserves. Payload bytes are shared like slots. Leases, heartbeats and probes have further slots of their own.

Long polls, such as watches, stay for long. They are limited to a part of the slots, which is shared by the same rule.
A proxied request takes no slot. It has no payload here, and its proxy bounds its own connections.
"""

from collections.abc import Callable, Hashable, Iterator
from dataclasses import dataclass
from itertools import takewhile
from operator import countOf
from typing import NamedTuple

from msgspec import structs

from mpreg_client.calls.states import TRANSITIONS
from mpreg_client.wire.jobs import QUEUES
from mpreg_client.wire.services import CLUSTERS, ECHO, LEASE_AGES, RENEW, WAITS
from mpreg_core.limits import REQUESTS_BYTES_MAX, REQUESTS_PENDING_MAX, WATCHES_WAITING_MAX
from mpreg_node.features.requests.lifecycle.request_state import PendingRequest
from mpreg_node.features.requests.routing.shortcut_paths import PROBE
from mpreg_node.kernel.timers import Timer, TimerQueue

URGENT = frozenset((CLUSTERS, ECHO, LEASE_AGES, PROBE, QUEUES, RENEW, "mpreg.state"))
"""The services that carry leases, heartbeats and probes. Each has 1/20 more slots for requests up to `URGENT_BYTES`."""
URGENT_BYTES = 4_096

PROXIED = None
"""The account of all proxied requests."""


@dataclass(slots=True)
class Usage:
    """Capacity in use: requests in flight, their payload bytes, and how many of them are long polls."""

    requests: int = 0
    bytes: int = 0
    waits: int = 0


_UNUSED = Usage()


class Shares(NamedTuple):
    """The use of one resource by a request's host, its service, its caller, and that caller at that service."""

    host: int
    service: int
    caller: int
    pair: int

    def admit(self, need: int, free: int, added: int = 0) -> bool:
        """Return True if the request may take `need` of what is `free`. The reserves have `added` more."""
        if self.host + need <= free and self.service + need <= 3 * free:
            return True
        return (
            2 * (self.pair + need) <= free + added - max(self.host, self.service) / 4
            or 2 * (max(self.service, self.caller) + need) <= free + added - self.host / 6
        )

    def explain(self, text: str, pending: PendingRequest, need: int, free: int) -> str:
        """Return the reason for a refusal. `text` has places for an amount and for whose it is."""
        if self.host + need > free:
            return text.format(self.host, f"from {pending.host}") + ", which is the limit per host"
        return text.format(self.service, f"for {pending.flow.service}") + ", which is the limit per service"


class AdmissionControl(Timer):
    """Requests in flight by id, with one timer each.

    Most requests end long before their deadline, at a node that is far from its limits. So a new one only counts in the
    totals. It is indexed, by its deadline and its host, once a timer is due or a host may be at its limit. `due_ns`
    stays when a request ends, so requests that come one by one share a timer.
    """

    def __init__(self, on_deadline: Callable[[], object]) -> None:
        self.pending: dict[str, PendingRequest] = {}  # the oldest first
        self.on_deadline = on_deadline
        self._timers: TimerQueue[str] = TimerQueue(on_deadline)
        self._shares: dict[Hashable, Usage] = {}  # by the keys of `_accounts`
        self._urgent: dict[str, dict[str, str]] = {}  # the hosts of requests in the further slots, by service and id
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
        if (
            (is_half_full or pending.flow.service in WAITS)
            and (why := self._objection(pending, size))
            and not self._take_urgent_slot(pending)
        ):
            return why
        self.pending[pending.id], self._bytes = pending, total_bytes
        if pending.deadline_ns < self.due_ns:
            self.due_ns = pending.deadline_ns
        return ""

    def _objection(self, pending: PendingRequest, size: int) -> str:
        """Return the limit that a request would exceed, or an empty string."""
        if pending.proxy is not None or (not pending.host and len(self.pending) < REQUESTS_PENDING_MAX):
            return ""
        self._index_new()
        usages = [self._shares.get(key, _UNUSED) for key in _accounts(pending)]
        free = REQUESTS_PENDING_MAX - len(self.pending) + self._shares.get(PROXIED, _UNUSED).requests
        added = self._shares.get("", _UNUSED).requests
        slots = Shares(*(it.requests for it in usages))
        if not pending.host:
            slots = slots._replace(host=max(0, slots.host - REQUESTS_PENDING_MAX))
        if not slots.admit(1, free, min(added, REQUESTS_PENDING_MAX) // 2):
            if free <= 0:
                return f"{REQUESTS_PENDING_MAX} requests are in flight at this node"
            return slots.explain("{0} requests {1} are in flight here", pending, 1, free)
        if not pending.host:
            return ""
        if pending.flow.service in WAITS:
            waits, free = Shares(*(it.waits for it in usages)), WATCHES_WAITING_MAX - self._waits
            if not waits.admit(1, free):
                return waits.explain("{0} blocking queries {1} are open here", pending, 1, free)
        held, free = Shares(*(it.bytes for it in usages)), REQUESTS_BYTES_MAX - self._bytes
        return "" if held.admit(size, free) else held.explain("requests {1} hold {0} bytes here", pending, size, free)

    def _take_urgent_slot(self, pending: PendingRequest) -> bool:
        """Return True if the request has got one. A host may take as many as it leaves free."""
        if pending.flow.service not in URGENT or len(pending.envelope.payload) > URGENT_BYTES:
            return False
        taken = self._urgent.setdefault(pending.flow.service, {})
        if countOf(taken.values(), pending.host) >= REQUESTS_PENDING_MAX // 20 - len(taken):
            return False
        taken[pending.id] = pending.host
        self._index(pending)
        return True

    def leave(self, pending: PendingRequest) -> None:
        """End a request, and release its slot and its timer."""
        pending.state = TRANSITIONS[pending.state]["end"]
        del self.pending[pending.id]
        if pending.host:
            self._bytes -= len(pending.envelope.payload)
        if pending.is_indexed:
            self._timers.cancel(pending.id)
            self._count(pending, -1)
            self._urgent.get(pending.flow.service, {}).pop(pending.id, None)

    def schedule(self, pending: PendingRequest, at_ns: int) -> None:
        """Set the timer of a request to `at_ns`, or to its deadline if that is earlier."""
        self._index_new()
        self._timers.set(pending.id, min(at_ns, pending.deadline_ns))
        self.due_ns = self._timers.due_ns

    def stop_timer(self, pending: PendingRequest) -> None:
        """Let a request outlast its deadline, until `schedule`."""
        self._index_new()
        self._timers.cancel(pending.id)

    def drop_payload(self, pending: PendingRequest) -> None:
        """Release the payload of a request without a timer that will not be sent again."""
        self._count(pending, -1)
        if pending.host:
            self._bytes -= len(pending.envelope.payload)
        pending.envelope = structs.replace(pending.envelope, payload=b"")
        self._count(pending, 1)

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
            self._index(pending)

    def _index(self, pending: PendingRequest) -> None:
        pending.is_indexed = True
        self._timers.set(pending.id, pending.deadline_ns)
        self._count(pending, 1)

    def _count(self, pending: PendingRequest, sign: int) -> None:
        size = sign * len(pending.envelope.payload) if pending.host else 0
        waits = sign if pending.host and pending.flow.service in WAITS else 0
        self._waits += waits
        for key in _accounts(pending):
            share = self._shares.get(key) or self._shares.setdefault(key, Usage())
            share.requests += sign
            share.bytes += size
            share.waits += waits
            if not share.requests:
                del self._shares[key]


def _accounts(pending: PendingRequest) -> tuple[Hashable, ...]:
    """Return the keys under which a request counts, in the order of the fields of `Shares`."""
    if pending.proxy is not None:
        return (PROXIED,)
    caller, service = (pending.host, pending.path[0], pending.envelope.client), pending.flow.service
    return pending.host, (service,), caller, (caller, service)
