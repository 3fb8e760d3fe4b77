"""The limiters of instances at other hubs, to which this node's listeners connect directly.

Their hubs do not see these requests, so each limit counts for this node alone.
"""

from collections.abc import Mapping

from mpreg_node.features.requests.adaptive_limit import UNLIMITED
from mpreg_node.features.requests.breakers import FORGET_NS
from mpreg_node.features.requests.limiter import Limiter, Limiters
from mpreg_node.kernel.timers import TimerQueue


class RemoteInstance:
    """Implements `Load`. `limits` are its `concurrency` and `streams`. Without the first, that limit adapts."""

    def __init__(self, limiters: Limiters) -> None:
        self.active, self.streaming, self.room, self.is_gone = 0, 0, UNLIMITED, False
        self.limits, self.used_ns = (0, 0), 0
        self.limiter = Limiter(limiters, self)
        self.limiter.configure(0, is_adaptive=True)


class RemoteLimits:
    """The remote instances in use, by service and key."""

    def __init__(self, limiters: Limiters) -> None:
        self._limiters = limiters
        self._services: dict[str, dict[str, RemoteInstance]] = {}
        self.timers: TimerQueue[tuple[str, str]] = TimerQueue(self._expire)

    def of(self, service: str) -> Mapping[str, RemoteInstance]:
        return self._services.get(service, {})

    def use(self, service: str, key: str, concurrency: int, streams: int) -> RemoteInstance:
        """Return an instance, creating it at first use."""
        instances, now_ns = self._services.setdefault(service, {}), self._limiters.state.now_ns
        if (instance := instances.get(key)) is None:
            instance = instances[key] = RemoteInstance(self._limiters)
            self.timers.set((service, key), now_ns + FORGET_NS)
        may_be_unused = instance.active < instance.room < UNLIMITED  # `configure` lifts such a limit
        if (concurrency, streams) != instance.limits or may_be_unused:
            instance.limiter.configure(concurrency, is_adaptive=not concurrency, streams=streams)
        instance.limits, instance.used_ns = (concurrency, streams), now_ns
        return instance

    def _expire(self) -> None:
        now_ns = self._limiters.state.now_ns
        for service, key in self.timers.pop_due(now_ns):
            instances = self._services[service]
            if (it := instances[key]).active or it.streaming or it.limiter.queue or now_ns - it.used_ns < FORGET_NS:
                self.timers.set((service, key), now_ns + FORGET_NS)
            elif len(instances) > 1:
                del instances[key]
            else:
                del self._services[service]
