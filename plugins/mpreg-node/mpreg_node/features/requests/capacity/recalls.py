"""Sends waiting requests back to a node that had no other choice, after a new policy or new instances elsewhere."""

from math import inf

from mpreg_core.contracts.events import StateChanged
from mpreg_core.units import NS_PER_MS
from mpreg_node.features.registry.directory import Directory
from mpreg_node.features.registry.policies import FAILOVER, SERVICE_POLICY
from mpreg_node.features.requests.capacity.service_queue import ServiceQueues
from mpreg_node.kernel.feature import Feature
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import TimerQueue

SPREAD_NS = 250 * NS_PER_MS
"""The time in which that node probably learns of them too."""

POLICIES = (FAILOVER.prefix, SERVICE_POLICY.prefix)


class Recalls(Feature):
    """Follows the instances and policies of the services that have a queue."""

    def __init__(self, state: NodeState, directory: Directory, queues: ServiceQueues) -> None:
        self._state, self._directory, self._queues = state, directory, queues
        self._changed: dict[str, bool] = {}  # by service: its policy has changed
        self._timers: TimerQueue[str] = TimerQueue(self._recall)
        self.timed = (self._timers,)
        self.events = {StateChanged: self._on_key}
        directory.observers.append(self._on_service)

    def count_others(self, service: str) -> int:
        """Return the healthy instances that are not below this node, as far as it knows."""
        offers = (it for it in self._directory.offers(service) if it.stack.tier != self._state.lower)
        return sum(group.healthy for it in offers for group in it.groups)

    def _on_service(self, service: str | None) -> None:
        if service and (queue := self._queues.services.get(service)):
            queue.changed_ns = self._state.now_ns
            if queue.length and service not in self._changed:
                self._changed[service] = False
                self._timers.set(service, self._state.now_ns + SPREAD_NS)

    def _on_key(self, _: object, event: StateChanged) -> None:
        if event.key.startswith(POLICIES):
            self._on_service(service := event.key.partition("/")[2])
            if service in self._changed:
                self._changed[service] = True

    def _recall(self) -> None:
        for service in self._timers.pop_due(self._state.now_ns):
            has_new_policy = self._changed.pop(service)
            if (queue := self._queues.services.get(service)) is not None:
                others = inf if has_new_policy else self.count_others(service)
                for waiter in [it for it in queue.waiters.in_order() if it.others is not None and it.others < others]:
                    queue.remove(waiter)
                    waiter.resume("busy")
