"""The accounts of an attempt that a proxy carries, and the limits of the instances at other hubs.

Such a hub does not see the requests of this node. So a limit of `concurrency`, and an adaptive one, count for this node
alone.
"""

from msgspec import Struct

from mpreg_node.features.requests.capacity.adaptive_limit import UNLIMITED
from mpreg_node.features.requests.capacity.limiter import Limiter
from mpreg_node.features.requests.health.breakers import (
    FORGET_NS,
    Backend,
    Caller,
    CircuitBreakers,
    Judge,
    Result,
    ServiceHealth,
)
from mpreg_node.features.requests.lifecycle.attempt import HERE, Attempt
from mpreg_node.features.requests.streams.open_attempts import OpenAttempts
from mpreg_node.kernel.timers import TimerQueue


class ProxyAttempt(Struct, eq=False):
    """An attempt at a backend of this node, `near`. If that is a hub, `far` is the one at the instance behind it.

    `judge` takes the outcome of the far one. While the attempt `is_uploading`, its latency says nothing.
    """

    opener: OpenAttempts
    near: Attempt
    sample: Caller | None
    is_uploading: bool = False
    far: Attempt | None = None
    judge: Judge | None = None
    is_open: bool = False

    @property
    def at_instance(self) -> Attempt | None:
        """The attempt whose backend is the instance, once that is known."""
        return self.near if self.near.to == HERE else self.far

    def reach(self, instance: Backend, judge: Judge, budget_ms: int) -> None:
        """Take a slot of the instance behind a hub. The latency begins now."""
        self.near.sent_ns = now_ns = self.opener.state.now_ns
        self.far, self.judge = Attempt(self.near.id, now_ns, instance, budget_ms=budget_ms), judge
        self.far.begin()

    def on_uploaded(self) -> None:
        """Note the end of the request's body. Unless the response has begun, the latency begins now."""
        if not self.is_open:
            self.is_uploading = False
            self.near.sent_ns = (self.far or self.near).sent_ns = self.opener.state.now_ns

    def on_head(self) -> None:
        """Note that a response has begun. That frees its slot of a fixed `concurrency`."""
        self.is_open = True
        for it, judge in ((self.far, self.judge), (self.near, self.opener.breakers)):
            if it is None or it.backend is None or judge is None:
                continue
            it.opened = self.opener.open(judge, it.backend, self.sample, it.sent_ns, it.budget_ms, it.in_flight)
            it.opened.owes_item = not self.is_uploading
            if self.is_uploading:
                it.opened.on_idle()
            elif it is self.at_instance and not it.backend.limiter.is_adaptive:
                it.opened.release(is_answered=True)

    def on_body(self) -> None:
        """Note that bytes of a response's body have come."""
        for it in (self.far, self.near):
            if it is not None and it.opened is not None:
                it.opened.on_item()
        if self.near.observed is not None:
            self.near.observed.on_item(self.near.sent_ns)

    @property
    def is_idle(self) -> bool:
        """True if the response has no latency."""
        opened = (self.far or self.near).opened
        return opened is not None and opened.timing == "idle"

    def end_far(self, result: Result | None, message: str) -> Result | None:
        """End the attempt at another hub's instance, if there is one. Return the result that counts."""
        if self.is_uploading and not self.is_open:
            (self.far or self.near).budget_ms = 0
            if result == "ok":
                self.on_head()
            elif result == "abandoned":
                result = None
        if self.far is not None and self.judge is not None:
            self.far.end(self.judge, self.sample, result, message)
        return result

    def end(self, result: Result | None, message: str = "", *, is_declined: bool = False) -> None:
        """End the attempt, and offer its slot. If it `is_declined`, the instance has refused it as overloaded."""
        self.near.end(self.opener.breakers, self.sample, self.end_far(result, message), message)
        if (instance := (self.far or self.near).backend) is not None:
            if is_declined and self.at_instance is not None:
                instance.limiter.on_refusal()
            if not instance.room:
                instance.limiter.queue.drain()


class FarInstances:
    """The instances of other hubs that this node's proxies use. Each is a backend without a circuit breaker."""

    def __init__(self, breakers: CircuitBreakers) -> None:
        self._breakers, self._state = breakers, breakers.queues.state
        self.services: dict[str, ServiceHealth] = {}
        self._limits: dict[Backend, tuple[int, int]] = {}
        self.timers: TimerQueue[Backend] = TimerQueue(self._expire)

    def use(self, service: str, key: str, concurrency: int, streams: int) -> Backend:
        """Return an instance, creating it at first use. Without a `concurrency`, its limit adapts."""
        health = self.services.get(service) or self.services.setdefault(service, ServiceHealth(service, 0))
        if (it := health.backends.get(key)) is None:
            it = health.backends[key] = Backend(health, key, key, 0, None)
            it.limiter = Limiter(self._breakers.queues.acquire(service), it)
            self.timers.set(it, self._state.now_ns + FORGET_NS)
        if self._limits.get(it) != (concurrency, streams) or it.active < it.room < UNLIMITED:  # it may be unused
            self._limits[it] = concurrency, streams
            it.limiter.configure(concurrency, is_adaptive=not concurrency, streams=streams)
        it.used_ns = self._state.now_ns
        return it

    def saturated(self, service: str) -> tuple[str, ...]:
        """Return the keys of the instances that have no room, as far as this node knows."""
        own, far = self._breakers.services.get(service), self.services.get(service)
        found = [it for it in own.backends.values() if it.windows is not None] if own else []
        found += far.backends.values() if far else ()
        return tuple(it.key for it in found if it.limiter.is_wanted or not it.limiter.has_room)

    def _expire(self) -> None:
        now_ns = self._state.now_ns
        for it in self.timers.pop_due(now_ns):
            if it.in_flight or it.limiter.is_saturated or now_ns - it.used_ns < FORGET_NS:
                self.timers.set(it, now_ns + FORGET_NS)
                continue
            it.limiter.queue.release()
            del self._limits[it], it.service.backends[it.key]
            if not it.service.backends:
                del self.services[it.service.name]


def has_slot(instance: Backend) -> bool:
    """Return True if an instance has a free slot for which no request waits."""
    return instance.active < instance.room or (instance.limiter.has_room and not instance.limiter.is_wanted)
