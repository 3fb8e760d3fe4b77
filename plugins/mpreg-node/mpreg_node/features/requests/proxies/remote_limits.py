"""The limiters of instances at other hubs, to which this node's listeners connect directly.

Their hubs do not see these requests, so each limit counts for this node alone.
"""

from collections.abc import Mapping

from mpreg_node.features.requests.capacity.adaptive_limit import UNLIMITED
from mpreg_node.features.requests.capacity.limiter import Limiter
from mpreg_node.features.requests.capacity.service_queue import ServiceQueue, ServiceQueues
from mpreg_node.features.requests.health.breakers import FORGET_NS
from mpreg_node.kernel.timers import TimerQueue


class RemoteInstance:
    """Implements `Load`. `limits` are its `concurrency` and `streams`. Without the first, that limit adapts."""

    def __init__(self, queue: ServiceQueue) -> None:
        self.active, self.streaming, self.room, self.is_gone = 0, 0, UNLIMITED, False
        self.limits, self.used_ns = (0, 0), 0
        self.limiter = Limiter(queue, self)
        self.limiter.configure(0, is_adaptive=True)


class RemoteLimits:
    """The remote instances in use, by service and key."""

    def __init__(self, queues: ServiceQueues) -> None:
        self._queues = queues
        self._services: dict[str, dict[str, RemoteInstance]] = {}
        self.timers: TimerQueue[tuple[str, str]] = TimerQueue(self._expire)

    def of(self, service: str) -> Mapping[str, RemoteInstance]:
        return self._services.get(service, {})

    def use(self, service: str, key: str, concurrency: int, streams: int) -> RemoteInstance:
        """Return an instance, creating it at first use."""
        instances, now_ns = self._services.setdefault(service, {}), self._queues.state.now_ns
        if (instance := instances.get(key)) is None:
            instance = instances[key] = RemoteInstance(self._queues.acquire(service))
            self.timers.set((service, key), now_ns + FORGET_NS)
        may_be_unused = instance.active < instance.room < UNLIMITED  # `configure` lifts such a limit
        if (concurrency, streams) != instance.limits or may_be_unused:
            instance.limiter.configure(concurrency, is_adaptive=not concurrency, streams=streams)
        instance.limits, instance.used_ns = (concurrency, streams), now_ns
        return instance

    def _expire(self) -> None:
        now_ns = self._queues.state.now_ns
        for service, key in self.timers.pop_due(now_ns):
            instances = self._services[service]
            if (
                (it := instances[key]).active
                or it.streaming
                or it.limiter.is_saturated
                or now_ns - it.used_ns < FORGET_NS
            ):
                self.timers.set((service, key), now_ns + FORGET_NS)
                continue
            it.limiter.queue.release()
            if len(instances) > 1:
                del instances[key]
            else:
                del self._services[service]
