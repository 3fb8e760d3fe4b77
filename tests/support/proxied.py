"""Requests of a proxy at a simulated node."""

from collections import Counter, defaultdict, deque
from dataclasses import dataclass
from itertools import permutations
from math import inf

from services import Services

from mpreg_core.units import seconds
from mpreg_node import Ticket


def proxied(
    services, at, timeout_s=30, *, priority=0, selector=None, idempotent=False, wait_for_ready=False, keep_alive_s=30
):
    """Open a request for the service of a `Services`. Its `outcome` becomes a ticket or an error."""
    calls, ms = [], round(timeout_s * 1000)
    given = (
        "gateway",
        "pay",
        "caller",
        ms,
        ms,
        priority,
        b"",
        selector,
        idempotent,
        wait_for_ready,
        False,
        keep_alive_s * 1000,
    )
    services.world.command(at, lambda core: calls.append(core.proxies.open(*given)))
    return calls[0]


class FarModels(Services):
    """Regions that are `rtt_s` apart, whose applications take direct connections of proxies.

    `calls` has each request. `running` counts those at each application, and `most` has the highest such count.
    An application queues the calls beyond its `slots`.
    """

    def __init__(self, federation, rtt_s=0.15):
        super().__init__(federation)
        self.rtt_s, self.running, self.most = rtt_s, Counter(), Counter()
        self.slots, self._queued = inf, defaultdict(deque)
        self.regions = {name: node.settings.region for name, node in self.world.nodes.items()}
        self.world.network.use_round_trips(
            self.regions, dict.fromkeys(permutations(("us", "eu", "ap"), 2), rtt_s * 1e3)
        )
        self.world.run(20)

    def ask(self, at, cost_s, then_s=0.0, **how):
        """Send a request that takes `cost_s` at its application, and let `then_s` pass."""
        it = Sent(proxied(self, at, **how), at, cost_s, self.world.now_ns)
        self.calls.append(it)
        self.world.command(at, lambda core: core.proxies.wait(lambda _: self._on_outcome(it), it.call.request.id))
        if then_s:
            self.world.run(then_s)
        return it

    def finish(self):
        assert self.world.run_until(lambda: all(it.code is not None for it in self.calls), 120) < 120

    def _on_outcome(self, it):
        outcome = it.call.outcome
        if isinstance(outcome, Ticket):
            it.instance, way_s = outcome.key, self.rtt_s / 2 * (self.regions[outcome.hub] != self.regions[it.at])
            self.world.later(way_s, lambda: self._begin(it, way_s))
        else:
            self.world.later(0, lambda: self._end(it, outcome.code))

    def _begin(self, it, way_s):
        if self.running[it.instance] >= self.slots:
            self._queued[it.instance].append((it, way_s))
            return
        self.running[it.instance] += 1
        self.most[it.instance] = max(self.most[it.instance], self.running[it.instance])
        self.world.later(way_s, lambda: self._on_first_byte(it))
        self.world.later(it.cost_s, lambda: self._free(it.instance))
        self.world.later(it.cost_s + way_s, lambda: self._end(it, ""))

    def _free(self, instance):
        self.running[instance] -= 1
        if self._queued[instance]:
            self._begin(*self._queued[instance].popleft())

    def _on_first_byte(self, it):
        it.answered_ns = self.world.now_ns
        self.world.command(it.at, lambda core: core.proxies.on_response(it.call.request.id, True))

    def _end(self, it, code):
        it.code, result = code, None if code else "ok"
        self.world.command(it.at, lambda core: core.proxies.end(it.call.request.id, result, "", code, 0))


@dataclass(eq=False)
class Sent:
    """A request. `code` is None until it has ended, and empty for a success."""

    call: object
    at: str
    cost_s: float
    asked_ns: int
    answered_ns: int = 0
    instance: str = ""
    code: str | None = None

    @property
    def waited_s(self):
        return seconds(self.answered_ns - self.asked_ns)
