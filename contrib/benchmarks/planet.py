"""The deployment guide's full size in the simulator: `python contrib/benchmarks/planet.py`.

1 global, 10 regional and 200 local hubs with the guide's limits, 20,000 registered clusters, 5,000 service names and
10,000 queue groups. Prints each figure beside its goal, and ends with 1 if one is missed. Options make it smaller.
"""

import argparse
import gc
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from random import Random
from types import BuiltinFunctionType, CodeType, FunctionType, ModuleType

from mpreg_core import NS_PER_S, Cluster, Published, ns
from mpreg_node.features.node_core import NodeCore
from mpreg_node.features.requests.lifecycle.request_state import Outcome
from mpreg_node.kernel.actions import Invoke, Transmit
from mpreg_node.wire.channels import TABLE_CHANNEL
from mpreg_testkit import Fleet, SimNode, installed_parts
from mpreg_testkit.sim.fleet import place_of, region_name

REPORT_S = 30.0
"""How often each cluster reports its load."""

PROCESS_MB = 60.0
"""What the process of an idle hub takes, rounded up. It is added to the size of a simulated hub's objects."""

LIMITS = {"global": 10, "regional": 20, "local": 100}


@dataclass(frozen=True)
class Size:
    """`hubs` are the local hubs of each region. All other numbers are of the whole federation."""

    regions: int = 10
    hubs: int = 20
    clusters: int = 20_000
    services: int = 5_000
    groups: int = 10_000


@dataclass(frozen=True)
class Figure:
    what: str
    measured: float
    unit: str
    goal: float
    is_least: bool = False

    @property
    def is_met(self) -> bool:
        return self.measured >= self.goal if self.is_least else self.measured <= self.goal

    def __str__(self) -> str:
        goal = f"{'at least' if self.is_least else 'at most'} {self.goal:g}"
        return f"{self.what:<68} {self.measured:>9,.2f} {self.unit:<4} {goal:<14} {'' if self.is_met else 'MISSED'}"


class Planet:
    """The federation. `received` counts the bytes that come to each hub: all, and those of tables."""

    def __init__(self, size: Size) -> None:
        self.size, self.rng = size, Random(1)
        self.fleet = Fleet(installed_parts())
        self.world = self.fleet.world
        self.fleet.add("global-1", "global", region_name(0), None)
        self.locals: list[str] = []
        for region in map(region_name, range(size.regions)):
            self.fleet.add(region, "regional", region, "global-1")
            for number in range(size.hubs):
                self.locals.append(f"{region}-{number + 1}")
                self.fleet.add(self.locals[-1], "local", region, region)
        for node in self.world.nodes.values():
            node.core.state.settings = replace(node.core.state.settings, capacity=LIMITS[node.settings.tier])
            node.handlers.update(dict.fromkeys(map(service_name, range(size.services)), answer))
        self.world.run_until(self.fleet.is_whole, 30)
        self.world.run(20)  # until round trips are measured
        self.hub_of: dict[str, str] = {}
        self.service_of: dict[str, str] = {}
        self.received, self.of_tables = Counter[str](), Counter[str]()
        transmit = self.world._transmit

        def count(node: SimNode, action: Transmit) -> None:
            for endpoint in action.to:
                self.received[endpoint.host] += len(action.frame)
                if action.lane == "stream" and action.frame[2] == TABLE_CHANNEL:
                    self.of_tables[endpoint.host] += len(action.frame)
            transmit(node, action)

        self.world._transmit = count  # type: ignore[method-assign]

    def register(self, count: int) -> None:
        """Register clusters until there are so many. Each service has several, in any regions."""
        for number in range(len(self.hub_of), count):
            name, hub = f"app-{number:05}", self.locals[number % len(self.locals)]
            service = service_name(number if number < self.size.services else self.rng.randrange(self.size.services))
            self.hub_of[name], self.service_of[name] = hub, service
            place = place_of(self.fleet.regions[hub])
            cluster = Cluster(id=name, services=(service,), endpoints=(f"http://{name}:8000/",), coordinates=place)
            self.at(hub, lambda core, cluster=cluster: core.registrations.register(cluster))  # type: ignore[misc]
        self.settle()

    def at(self, hub: str, act: Callable[[NodeCore], object]) -> None:
        self.world.command(hub, act)

    def settle(self) -> None:
        self.world.run(3)
        for node in self.world.nodes.values():
            node.events.clear()

    def changes(self) -> Iterator[Figure]:
        """A new service comes, turns unhealthy, and goes. The hub that gets the most bytes of tables counts."""
        hub, name, spare = self.locals[0], "team00.new-service", "app-00000"
        old = self.world.nodes[hub].core.registrations.get(spare)
        self.at(hub, lambda core: core.registrations.deregister(spare))  # its hub is full
        self.settle()
        new = replace_cluster(old, name)
        steps: list[tuple[Callable[[NodeCore], object], bool]] = [
            (lambda core: core.registrations.register(new), True),
            (lambda core: core.registrations.heartbeat(new.id, status="unhealthy"), False),
            (lambda core: core.registrations.heartbeat(new.id, status="healthy"), True),
            (lambda core: core.registrations.deregister(new.id), False),
        ]
        mean, most, known_s = 0.0, 0, 0.0
        others = [node.core for node in self.world.nodes.values() if node.id != hub]
        for act, is_served in steps:
            self.of_tables.clear()
            self.at(hub, act)

            def is_known(is_served: bool = is_served) -> bool:
                return all(bool(core.requests.locator.regions(name)) is is_served for core in others)

            known_s = max(known_s, self.world.run_until(is_known, 10))
            self.settle()
            mean = max(mean, self.of_tables.total() / len(self.world.nodes))
            most = max(most, *(self.of_tables[node] for node in self.locals[1:]))
        self.at(hub, lambda core: core.registrations.register(old))
        self.settle()
        among = f"among {len(self.hub_of):,} clusters"
        yield Figure(f"one change {among}: bytes for each hub, on average", mean, "B", 500)
        yield Figure("    the most that another local hub gets", most, "B", 500)
        yield Figure("    until all hubs know", known_s, "s", 2)

    def load_reports(self) -> Iterator[Figure]:
        """All that hubs send to each other meanwhile, membership and gossip included."""

        def report(name: str, load: float) -> Callable[[], None]:
            return lambda: self.at(self.hub_of[name], lambda core: core.registrations.heartbeat(name, load))

        for name in self.hub_of:
            self.world.later(self.rng.random() * REPORT_S, report(name, self.rng.random() * 0.95))
        self.received.clear()
        before = {name: node.bytes_sent for name, node in self.world.nodes.items()}
        self.world.run(REPORT_S)
        most = max(self.received[name] + node.bytes_sent - before[name] for name, node in self.world.nodes.items())
        yield Figure("all report their load: the busiest hub sends and receives", most / REPORT_S, "B/s", 2_000)
        self.settle()

    def requests(self) -> Iterator[Figure]:
        """One request for each service, from any local hub."""
        regions: dict[str, set[str]] = {}
        for name, service in self.service_of.items():
            regions.setdefault(service, set()).add(self.fleet.regions[self.hub_of[name]])
        served, nearest = Counter[bool](), Counter[bool]()

        def ask(service: str, hub: str) -> Callable[[], None]:
            def answered(outcome: Outcome) -> None:
                is_served = self.service_of.get(outcome.reply.instance) == service and not outcome.reply.code
                served[is_served] += 1
                rtts_ns = {region: self.world.network.round_trip_ns(hub, region) for region in regions[service]}
                chosen_ns = rtts_ns.get(self.fleet.regions[outcome.reply.where], NS_PER_S)
                nearest[chosen_ns <= min(rtts_ns.values()) + 3_000_000] += 1

            return lambda: self.at(hub, lambda core: core.requests.ask(answered, service, b"1", ns(5)))

        for service in regions:
            self.world.later(self.rng.random(), ask(service, self.rng.choice(self.locals)))
        self.world.run(6)
        yield Figure(
            f"requests that reach their service, of {len(regions):,}", 100 * served[True] / len(regions), "%", 100, True
        )
        yield Figure("    in its nearest region, with unequal loads", 100 * nearest[True] / len(regions), "%", 95, True)

    def messages(self) -> Iterator[Figure]:
        """One message of each kind for each queue group, from any local hub."""
        count = self.size.groups
        for number in range(count):
            topic, hub = f"orders.t{number:05}", self.locals[number % len(self.locals)]
            self.at(hub, lambda core, topic=topic: core.messages.subscribe(topic, "workers"))  # type: ignore[misc]
        self.settle()

        def publish(topic: str, hub: str) -> Callable[[], None]:
            def both(core: NodeCore) -> None:
                core.messages.publish(topic, b"1")
                core.messages.publish_to_receivers(topic, b"2", lambda _: None)

            return lambda: self.at(hub, both)

        for number in range(count):
            self.world.later(self.rng.random(), publish(f"orders.t{number:05}", self.rng.choice(self.locals)))
        self.world.run(6)
        events = (each.event for node in self.world.nodes.values() for each in node.events)
        got = {(event.topic, event.payload) for event in events if isinstance(event, Published) and event.chosen}
        yield Figure(f"messages that reach their queue group, of {2 * count:,}", 50 * len(got) / count, "%", 100, True)
        self.settle()

    def memory(self) -> Iterator[Figure]:
        """The objects of a hub of each tier. What hubs share in the simulator counts for each."""
        hubs = ("global-1", region_name(0), self.locals[0])
        sizes = {hub: size_of(self.world.nodes[hub].core, self) / 1e6 for hub in hubs}
        hub = max(sizes, key=lambda name: sizes[name])
        yield Figure(
            f"memory of the busiest hub, {hub}: {sizes[hub]:.0f} MB and its process", sizes[hub] + PROCESS_MB, "MB", 300
        )


def service_name(number: int) -> str:
    return f"team{number % 97:02}.service-{number:05}"


def replace_cluster(old: Cluster, service: str) -> Cluster:
    return Cluster(id="app-new00", services=(service,), endpoints=old.endpoints, coordinates=old.coordinates)


def answer(invoke: Invoke) -> tuple[str, bytes]:
    return "", b"1"


def size_of(root: object, planet: Planet) -> int:
    """The bytes of all that can be reached from `root`, without code and without the simulator."""
    seen, rest, size = {id(root), id(planet), id(planet.world)}, [root], 0
    while rest:
        found = rest.pop()
        size += sys.getsizeof(found)
        inside = [*found, *found.values()] if isinstance(found, dict) else gc.get_referents(found)
        for each in inside:
            if id(each) not in seen and not isinstance(
                each, type | ModuleType | FunctionType | BuiltinFunctionType | CodeType
            ):
                seen.add(id(each))
                rest.append(each)
    return size


def measure(size: Size) -> Iterator[Figure]:
    """All figures, each as soon as it is known."""
    planet = Planet(size)
    for count in (min(100, size.clusters), size.clusters):
        planet.register(count)
        yield from planet.changes()
    for part in (planet.load_reports, planet.requests, planet.messages, planet.memory):
        yield from part()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    for name, default in vars(Size()).items():
        parser.add_argument(f"--{name}", type=int, default=default, help=f"default: {default}")
    size, begun, is_met = Size(**vars(parser.parse_args())), time.monotonic(), True
    gc.set_threshold(500_000, 20, 20)
    for figure in measure(size):
        print(figure, flush=True)
        is_met &= figure.is_met
    print(f"{size}: {time.monotonic() - begun:.0f} s")
    return not is_met


if __name__ == "__main__":
    sys.exit(main())
