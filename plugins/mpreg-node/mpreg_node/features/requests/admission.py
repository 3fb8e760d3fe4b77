"""The places that a node has for requests, and who has taken them.

A host that takes all places stops the requests of everybody else: a member that lies does this, or a program whose
handler hangs. So each host may take only as many places as it leaves free. One host alone gets half of them, two get a
third each (Choudhury and Hahne 1998, "Dynamic Queue Length Thresholds for Shared-Memory Packet Switches"). Hosts are
counted, because a member can sign with any name, and a client can open many connections. The node's own program may
take all.

Requests that wait for news, such as watches, stay for long. So they have a part of the places, shared in the same way.
"""

from collections.abc import Callable, Iterator

from msgspec import Struct

from mpreg_client.wire.services import WAITS
from mpreg_core.limits import REQUESTS_BYTES_MAX, REQUESTS_PENDING_MAX, WATCHES_WAITING_MAX
from mpreg_node.features.requests.pending import Pending
from mpreg_node.kernel.timers import TimerQueue


class Share(Struct, gc=False):
    """What the requests of one host take: how many there are and wait for news, and the bytes of their payloads."""

    requests: int = 0
    bytes: int = 0
    waits: int = 0


class Room:
    """The requests at a node by id, at most `REQUESTS_PENDING_MAX`, and when to look at each again."""

    def __init__(self, on_deadline: Callable[[], object]) -> None:
        self._pending: dict[str, Pending] = {}
        self.timers: TimerQueue[str] = TimerQueue(on_deadline)
        self._shares: dict[str, Share] = {}  # by host
        self._bytes = self._waits = 0  # of all hosts
        self.get = self._pending.get

    def __len__(self) -> int:
        return len(self._pending)

    def __iter__(self) -> Iterator[Pending]:
        return iter(self._pending.values())

    def enter(self, pending: Pending) -> str:
        """Give a request a place until it leaves, or say why there is none."""
        host, free = pending.host, REQUESTS_PENDING_MAX - len(self._pending)
        if free <= 0:
            return f"{REQUESTS_PENDING_MAX} requests are open at this node"
        if host:
            share, size = self._shares.get(host) or Share(), len(pending.frame.payload)
            if share.requests >= free:
                return f"{share.requests} requests from {host} are open here, and the other places are for others"
            waits = pending.frame.service in WAITS
            if waits and share.waits >= WATCHES_WAITING_MAX - self._waits:
                return f"{share.waits} requests from {host} wait for news here, and the other places are for others"
            if share.bytes + size > REQUESTS_BYTES_MAX - self._bytes:
                return f"requests from {host} take {share.bytes} bytes here, and the other room is for others"
            self._shares[host] = share
            share.requests += 1
            share.bytes += size
            share.waits += waits
            self._bytes += size
            self._waits += waits
        if pending.frame.id in self._pending:
            self.leave(pending.frame.id)  # of a member that guessed the next id of this node
        self._pending[pending.frame.id] = pending
        self.timers.set(pending.frame.id, pending.deadline_ns)
        return ""

    def leave(self, request_id: str) -> None:
        """A request is over."""
        pending = self._pending.pop(request_id, None)
        if pending is None:
            return
        self.timers.cancel(request_id)
        for way in pending.ways:
            way.release()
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

    def look_at(self, pending: Pending, at_ns: int) -> None:
        """Have a request looked at again then, or when its time is up."""
        self.timers.set(pending.frame.id, min(at_ns, pending.deadline_ns))

    def due(self, now_ns: int) -> Iterator[Pending]:
        """The requests to look at now, and when their time is up. They may leave meanwhile, and others may enter."""
        for request_id in self.timers.pop_due(now_ns):
            pending = self._pending[request_id]
            if pending.deadline_ns > now_ns:
                self.look_at(pending, pending.deadline_ns)
            yield pending
