"""Requests with `wait_for_ready` that have no route: they are parked at their first node until one appears.

The requests for one target share a timer, so their number costs nothing while they wait. A hub learns of a new instance
from its directory. A node of a local pool does not, and tags, policies and broken paths also decide on a route. So the
timer sends the first request as a probe. If that is not refused in the usual time, ever larger batches follow.
"""

from collections.abc import Callable, Mapping
from heapq import heappop, heappush

from msgspec import Struct

from mpreg_client.wire.outcomes import DRAINING
from mpreg_client.wire.reasons import Reason
from mpreg_core.units import NEVER_NS, NS_PER_MS, NS_PER_S
from mpreg_node.features.registry.directory import Directory
from mpreg_node.features.requests.lifecycle.frames import FlowKey, ReplyFrame
from mpreg_node.features.requests.lifecycle.request_state import PendingRequest
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import TimerQueue

PROBE_NS, ABSENT_PROBE_NS = 200 * NS_PER_MS, 2 * NS_PER_S
"""Interval between the probes of a target, and the same while the directory has no live instance."""

SPACING_NS = 5 * NS_PER_MS
"""Least mean interval between the probes of all targets."""

MARGIN_NS, REFUSAL_NS_MAX = 20 * NS_PER_MS, 300 * NS_PER_MS
"""A refusal is expected within twice the time of the last one, up to this bound, plus the margin."""

GROWTH, BATCH_MAX = 8, 256


class ParkedQueue(Struct):
    """The parked requests of one target."""

    heap: list[tuple[int, int, str]] = []
    """Negated priority, start and id. A request that has ended stays until it is popped or pruned."""
    prune_at: int = BATCH_MAX
    batch: int = 1
    due_ns: int = NEVER_NS
    released_ns: int = 0
    refusal_ns: int = 0
    is_absent: bool = False
    """True if the directory had no live instance when it was last read."""

    @property
    def patience_ns(self) -> int:
        """The time after which a request that was not refused has probably found an instance."""
        return 2 * self.refusal_ns + MARGIN_NS


class ParkedRequests:
    """The parked requests by service and target. `in_flight` has all requests of the node by id."""

    def __init__(
        self,
        state: NodeState,
        directory: Directory,
        in_flight: Mapping[str, PendingRequest],
        dispatch: Callable[[PendingRequest], None],
        finish: Callable[[PendingRequest, ReplyFrame], None],
    ) -> None:
        self._state = state
        self._directory = directory
        self._in_flight = in_flight
        self._dispatch = dispatch
        self._finish = finish
        self._queues: dict[str, dict[FlowKey, ParkedQueue]] = {}
        self._targets = 0
        self.timers: TimerQueue[FlowKey] = TimerQueue(self._on_deadline)
        directory.observers.append(self._on_service)

    def __len__(self) -> int:
        """The entries, also those of requests that have ended and are not pruned yet."""
        return sum(len(it.heap) for queues in self._queues.values() for it in queues.values())

    def park(self, pending: PendingRequest) -> int:
        """Add a request that has just found no route. Return the time for which it may be held."""
        now_ns, target = self._state.now_ns, pending.flow.target
        queues = self._queues.setdefault(target.service, {})
        if (queue := queues.get(target)) is None:
            queue = queues[target] = ParkedQueue(is_absent=self._is_absent(target))
            self._targets += 1
        if len(queue.heap) >= queue.prune_at:
            queue.heap = sorted(it for it in queue.heap if it[2] in self._in_flight)
            queue.prune_at = 2 * len(queue.heap) + BATCH_MAX
        heappush(queue.heap, (-pending.envelope.priority, pending.started_ns, pending.id))
        queue.refusal_ns = min(REFUSAL_NS_MAX, now_ns - max(pending.started_ns, queue.released_ns))
        if queue.batch > 1:  # the next batch is called off
            queue.batch, queue.due_ns = 1, NEVER_NS
        interval_ns = max(ABSENT_PROBE_NS if queue.is_absent else PROBE_NS, self._targets * SPACING_NS)
        self._hurry(target, queue, 0 if self._state.draining else interval_ns)
        return pending.deadline_ns - now_ns

    def _is_absent(self, target: FlowKey) -> bool:
        knows_all = self._state.upper != "local" and target.is_open
        return knows_all and not any(it.live for it in self._directory.groups(target.service))

    def _hurry(self, target: FlowKey, queue: ParkedQueue, within_ns: int) -> None:
        if self._state.now_ns + within_ns < queue.due_ns:
            queue.due_ns = self._state.now_ns + within_ns
            self.timers.set(target, queue.due_ns)

    def _on_service(self, service: str | None) -> None:
        if not self._queues:
            return
        for name in self._queues if service is None else (service,):
            for target, queue in self._queues.get(name, {}).items():
                was_absent, queue.is_absent = queue.is_absent, self._is_absent(target)
                if self._state.draining or (was_absent and not queue.is_absent):
                    queue.batch, queue.refusal_ns = BATCH_MAX, 0
                    self._hurry(target, queue, 0)
                elif queue.batch == 1 and not queue.is_absent:
                    self._hurry(target, queue, MARGIN_NS)

    def _on_deadline(self) -> None:
        for target in self.timers.pop_due(self._state.now_ns):
            queues = self._queues[target.service]
            if queues[target].heap:
                self._release(target, queues[target])
                continue
            del queues[target]
            self._targets -= 1
            if not queues:
                del self._queues[target.service]

    def _release(self, target: FlowKey, queue: ParkedQueue) -> None:
        """Dispatch the next batch. A draining node refuses it, so that clients wait at their next hub."""
        state, batch = self._state, self._take(queue)
        queue.batch, queue.released_ns, queue.due_ns = min(GROWTH * queue.batch, BATCH_MAX), state.now_ns, NEVER_NS
        self._hurry(target, queue, queue.patience_ns)
        for pending in batch:
            if pending.state != "held":
                continue
            if state.draining:
                self._finish(pending, pending.refusal(state.id, DRAINING, Reason.DRAINING.value))
            else:
                pending.search_again()
                self._dispatch(pending)

    def _take(self, queue: ParkedQueue) -> list[PendingRequest]:
        """Pop a batch. A request whose refusal could come after its deadline is left to time out, which is definite."""
        batch: list[PendingRequest] = []
        while queue.heap and len(batch) < queue.batch:
            pending = self._in_flight.get(heappop(queue.heap)[2])
            if pending is not None and pending.deadline_ns > self._state.now_ns + queue.patience_ns:
                batch.append(pending)
        return batch
