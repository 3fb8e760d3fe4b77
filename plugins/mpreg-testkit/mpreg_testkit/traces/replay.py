"""Replays a trace through real nodes and balancers. Callers do not wait for each other, or retry."""

from collections.abc import Callable, Iterator, Sequence
from itertools import cycle
from typing import NamedTuple

from mpreg_client.wire.key_prefixes import FAILOVER_POLICIES, SERVICE_POLICIES
from mpreg_core import Cluster, NodeId, StrategyFailed, Tier, UnavailableError, ns, seconds
from mpreg_node.kernel.bindings import PartsOf
from mpreg_testkit.sim.fleet import Fleet
from mpreg_testkit.sim.latency import LatencyMatrix
from mpreg_testkit.sim.scenario import FORM_S, SLACK_S, rare_collections
from mpreg_testkit.sim.stretch import warm_up
from mpreg_testkit.sim.watchdog import watched
from mpreg_testkit.traces.envelopes import SERVICE
from mpreg_testkit.traces.gateway_calls import GatewayCalls
from mpreg_testkit.traces.model import Instance, Request, Result
from mpreg_testkit.traces.setup import Setup
from mpreg_testkit.traces.unary_calls import UnaryCalls

UNUSED_FEATURES = ("operations",)
"""Findings and their gossip only inform operators. The other built-in features cost little while they are idle."""

STEP_S = 1.0
"""Progress is reported at least this often in simulated time."""


class Hub(NamedTuple):
    """A hub's place in the tree."""

    id: NodeId
    tier: Tier
    region: str
    parent: NodeId | None


def hubs_of(setup: Setup) -> Iterator[Hub]:
    """Yield the smallest tree for a setup, parents first.

    The first hub of the first region is the global one. The next hub of each region is regional, and the rest local.
    """
    top = f"{setup.regions[0]}-hub-1"
    yield Hub(top, "global", setup.regions[0], None)
    for region in setup.regions:
        count = max((it.hub for it in setup.instances if it.region == region), default=1)
        names = [name for number in range(1, count + 1) if (name := f"{region}-hub-{number}") != top]
        yield from (Hub(name, "regional", region, top) for name in names[:1])
        yield from (Hub(name, "local", region, names[0]) for name in names[1:])


class Replay:
    """One run of a trace. `failures` has the first error of each strategy."""

    def __init__(
        self,
        requests: Sequence[Request],
        setup: Setup,
        parts: PartsOf,
        seed: int = 1,
        latency: LatencyMatrix | None = None,
    ) -> None:
        self.failures: dict[str, str] = {}
        self._requests = requests
        self._setup = setup
        self._fleet = Fleet(parts, seed, latency=latency or setup.latency(), without=UNUSED_FEATURES)
        self._world = self._fleet.world
        way = GatewayCalls if setup.uses_gateway else UnaryCalls
        self._calls: GatewayCalls | UnaryCalls = way(self._world, requests, setup.timeout)

    def play(self, on_progress: Callable[[float], None] = lambda share: None) -> list[Result]:
        """Return the result of each request. Raises `RunawayError`, or `UnavailableError` if no federation forms."""
        world, requests, results = self._world, self._requests, self._calls.results
        with rare_collections(), watched(world):
            hubs = self._form()
            entries = {it: cycle([hub.id for hub in hubs if hub.region == it]) for it in self._setup.regions}
            start_ns = world.now_ns
            for row, request in enumerate(requests):
                while (left_ns := start_ns + ns(request.arrival_s) - world.now_ns) > 0:
                    world.run(min(STEP_S, seconds(left_ns)))
                    self._take_events()
                    on_progress(seconds(world.now_ns - start_ns) / requests[-1].arrival_s)
                hub = next(entries[request.region])
                world.nodes[hub].steps = 0  # a burst of the trace is no strategy that loops
                world.progress += 1
                self._calls.send(hub, row)
            world.run_until(lambda: len(results) == len(requests), self._setup.timeout + SLACK_S)
            self._take_events()
        return [results.get(row) or Result(it, "no_outcome") for row, it in enumerate(requests)]

    def _form(self) -> list[Hub]:
        fleet, setup, hubs = self._fleet, self._setup, list(hubs_of(self._setup))
        for hub in hubs:
            fleet.add(*hub)
        self._world.run_until(fleet.is_whole, FORM_S)
        if not fleet.is_whole():
            raise UnavailableError(f"the hubs did not join in {FORM_S:g} s: check the round trips and the strategies")
        for prefix, policy in ((SERVICE_POLICIES, setup.policy), (FAILOVER_POLICIES, setup.failover)):
            if policy:
                fleet.put(hubs[0].id, prefix + SERVICE, policy)
        for instance in setup.each_instance():
            self._register(instance)
        warm_up(fleet)
        return hubs

    def _register(self, it: Instance) -> None:
        hub, endpoint, slots = f"{it.region}-hub-{it.hub}", f"http://{it.id}", it.slots if it.declared else None
        self._calls.serve(hub, endpoint, it)
        cluster = Cluster(
            id=it.id,
            services=(SERVICE,),
            endpoints=(endpoint,),
            capacity=it.weight,
            tags=dict(it.tags),
            concurrency=None if self._setup.uses_gateway else slots,
            streams=slots if self._setup.uses_gateway else None,
        )
        self._world.command(hub, lambda core: core.registrations.register(cluster))

    def _take_events(self) -> None:
        for node in self._world.nodes.values():
            for event in (it.event for it in node.events):
                if isinstance(event, StrategyFailed):
                    self.failures.setdefault(f"{event.family} {event.strategy}", event.error)
            node.events.clear()
