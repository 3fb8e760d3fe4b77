"""The leases of slots that the proxies of other nodes hold at this hub, and the streams that they report.

A lease is an attempt that runs for as long as its holder renews it. If the holder keeps the slot after its request,
the attempt ends, and the limiter counts the slot as lent. The hub recalls such slots when any other request finds the
instance full, or when the service changes. It then lends none for a while.

A recall takes a round trip. So at most half of an instance's slots may stay idle at other nodes, one at each.
"""

from collections.abc import Sequence

from msgspec import Struct

from mpreg_core.ids import NodeId
from mpreg_core.units import NS_PER_MS, NS_PER_S
from mpreg_node.features.requests.capacity.limiter import Limiter
from mpreg_node.features.requests.health.breakers import Backend, Caller
from mpreg_node.features.requests.lifecycle.request_state import PendingRequest
from mpreg_node.features.requests.lifecycle.requests import Requests
from mpreg_node.features.requests.proxies.attempts import ProxyAttempt
from mpreg_node.features.requests.proxies.hubs import Hubs
from mpreg_node.features.requests.proxies.messages import KEPT, Lending, OpenStreams, Outcome, Report
from mpreg_node.features.shared.bounded_cache import BoundedCache
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import TimerQueue

LEASE_NS = 5 * NS_PER_S
"""A lease or a report that is not renewed counts for so long."""

CONTESTED_NS, CONTESTED_MAX = 10 * NS_PER_S, 1_024
"""After a recall, a hub lends no slot of that service for this time. It remembers so many services."""

type ClaimId = tuple[NodeId, str]
"""The other node, and the id of the request."""


class Lease(Struct, eq=False):
    """A slot of `holder`, with its `attempt` until it is kept. A recall clears its `lending`.

    It answers a `claim`, for which this hub may have sent one `onward`. `rtt_ms` is the holder's round trip.
    """

    holder: NodeId
    id: str
    service: str
    attempt: ProxyAttempt | None
    limiter: Limiter | None
    lending: Lending = ""
    claim: ClaimId = ("", "")
    onward: ClaimId | None = None
    rtt_ms: int = 0


class Leases:
    """The leases of one hub. `_lendable` has those that may be kept and are not recalled, by service."""

    def __init__(self, state: NodeState, requests: Requests, hubs: Hubs) -> None:
        self._state, self._hubs, self._planner = state, hubs, requests.locator.planner
        self._leases: dict[tuple[NodeId, str], Lease] = {}
        self._by_claim: dict[ClaimId, Lease] = {}
        self._lendable: dict[str, dict[Lease, None]] = {}
        self._contested: BoundedCache[str, bool] = BoundedCache(CONTESTED_MAX)
        self._streams: dict[Caller, list[tuple[Backend, int, int]]] = {}
        self._timers: TimerQueue[Lease | Caller] = TimerQueue(self._expire)
        self._recalls: TimerQueue[tuple[NodeId, str]] = TimerQueue(self._send_recalls)
        self.timed = (self._timers, self._recalls)
        requests.scheduler.on_full, requests.on_ignored_reply = self._on_full, self._on_ignored
        requests.locator.directory.observers.append(self._on_service)

    def grant(self, holder: NodeId, service: str, attempt: ProxyAttempt, *, may_keep: bool) -> Lease:
        """Turn an attempt into a lease. If its holder asks whether it `may_keep` the slot, the lease tells."""
        attempt.is_uploading = True  # only the holder sees the latency
        attempt.on_head()
        lease = Lease(holder, self._state.new_id(), service, attempt, attempt.near.limiter)
        self._leases[holder, lease.id] = lease
        self._timers.set(lease, self._state.now_ns + LEASE_NS)
        lease.lending = self._lending(lease) if may_keep else ""
        if lease.lending in KEPT:
            self._lendable.setdefault(service, {})[lease] = None
        return lease

    def answer(self, lease: Lease, claim: ClaimId, onward: ClaimId | None) -> None:
        """Note that a lease answers a claim. It ends if the sender has cancelled that meanwhile."""
        lease.claim, lease.onward, self._by_claim[claim] = claim, onward, lease

    def _lending(self, lease: Lease) -> Lending:
        queue = self._planner.breakers.queues.services.get(lease.service)
        heads = () if queue is None else queue.waiters.heads()
        is_contested = self._state.draining or self._contested.get(self._state.now_ns, lease.service)
        if is_contested or any(it.caller[0] != lease.holder for it in heads):
            return "once"
        if not all(it.stay_ns for it in heads):
            return "later"
        lent = self._lendable.get(lease.service, ())
        holders = [it.holder for it in lent if it.lending == "idle" and it.limiter is lease.limiter]
        streams = 0 if lease.limiter is None else lease.limiter.streams_max
        return "idle" if lease.holder not in holders and len(holders) < streams // 2 else "kept"

    def on_report(self, origin: NodeId, listener: str, report: Report) -> None:
        """Take the outcomes, the streams and the leases of a report."""
        self._record(origin, listener, report.outcomes)
        if report.streams is not None:
            self._count((origin, listener), report.streams)
        for name in (*report.latencies, *report.results):
            self._observe(self._leases.get((origin, name)), report)
        for name in (*report.held, *report.kept):
            if (lease := self._leases.get((origin, name))) is not None:
                self._timers.set(lease, self._state.now_ns + LEASE_NS)
        for name in report.kept:
            if (lease := self._leases.get((origin, name))) is not None:
                self._keep(lease)
            if lease is None or lease.lending not in KEPT:  # its recall may have been lost
                self._recalls.set((origin, name), self._state.now_ns)
        for name in report.ended:
            if (lease := self._leases.get((origin, name))) is not None:
                self._end(lease)

    def _observe(self, lease: Lease | None, report: Report) -> None:
        """Tell the balancer what the holder has seen of a call. The latency is that from this hub."""
        if lease is not None and lease.attempt is not None and (call := lease.attempt.near.observed) is not None:
            if lease.id in report.latencies:
                call.on_item(self._state.now_ns - report.latencies[lease.id] + lease.rtt_ms * NS_PER_MS)
            call.reported = report.results.get(lease.id)

    def _record(self, origin: NodeId, listener: str, outcomes: Sequence[Outcome]) -> None:
        breakers = self._planner.breakers
        for service, key, result, message, took_ns, is_sample in outcomes:
            if (backend := breakers.find(service, key)) is not None:
                caller = (origin, listener) if is_sample else None
                breakers.record(backend, caller, self._state.now_ns - took_ns, result, message)

    def _count(self, proxy: Caller, report: Sequence[OpenStreams]) -> None:
        """Replace the streams of a proxy. They count for balancing and in the gauges, and not against a limit."""
        for backend, streams, quiet in self._streams.pop(proxy, ()):
            backend.reported, backend.quiet = backend.reported - streams, backend.quiet - quiet
        for service, key, streams, quiet in report:
            if 0 <= quiet <= streams and (found := self._planner.find(service, key)) is not None:
                found.reported, found.quiet = found.reported + streams, found.quiet + quiet
                self._streams.setdefault(proxy, []).append((found, streams, quiet))
                self._timers.set(proxy, self._state.now_ns + LEASE_NS)

    def _keep(self, lease: Lease) -> None:
        if lease.attempt is not None and lease.limiter is not None:
            attempt, lease.attempt = lease.attempt, None
            lease.limiter.lend(1)
            attempt.end(None)

    def _on_ignored(self, sender: NodeId, claim: str) -> None:
        """End a lease whose holder will never learn of it, and those of the further hubs."""
        if (lease := self._by_claim.get((sender, claim))) is not None:
            self._end(lease)
            if lease.onward is not None:
                self._hubs.cancel(*lease.onward)

    def _end(self, lease: Lease) -> None:
        del self._leases[lease.holder, lease.id]
        self._by_claim.pop(lease.claim, None)
        self._timers.cancel(lease)
        self._unlist(lease)
        if lease.attempt is not None:
            lease.attempt.end(None)
        elif lease.limiter is not None:
            lease.limiter.lend(-1)

    def _expire(self) -> None:
        for due in self._timers.pop_due(self._state.now_ns):
            if isinstance(due, Lease):
                self._end(due)
            else:
                self._count(due, ())

    # recalls

    def _on_full(self, pending: PendingRequest, limiters: Sequence[Limiter]) -> None:
        """Recall slots for a request. A claim that may go back to their holder can wait for them there."""
        service, now_ns = pending.flow.service, self._state.now_ns
        own = pending.path[0] if pending.may_spill and pending.flow.is_proxied else None
        for lease in [it for it in self._lendable.get(service, ()) if it.holder != own and it.limiter in limiters]:
            self._recall(lease)
            if pending.path[0] != lease.holder:
                self._contested.keep(now_ns, service, True, now_ns + CONTESTED_NS)

    def _on_service(self, service: str | None) -> None:
        for name in list(self._lendable) if service is None else (service,):
            for lease in list(self._lendable.get(name, ())):
                self._recall(lease)

    def _recall(self, lease: Lease) -> None:
        self._unlist(lease)
        self._recalls.set((lease.holder, lease.id), self._state.now_ns)

    def _unlist(self, lease: Lease) -> None:
        lease.lending = ""
        self._lendable.get(lease.service, {}).pop(lease, None)
        if not self._lendable.get(lease.service, True):
            del self._lendable[lease.service]

    def _send_recalls(self) -> None:
        reports: dict[NodeId, Report] = {}
        for holder, lease in self._recalls.pop_due(self._state.now_ns):
            reports.setdefault(holder, Report()).recalled.append(lease)
        for holder, report in reports.items():
            self._hubs.report(holder, report)
