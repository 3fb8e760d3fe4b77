"""A simulated federation, built from a shape, with the commands and queries that tests and scenarios need."""

from collections import Counter
from collections.abc import Iterator, Sequence
from functools import partial
from typing import cast

from mpreg_core import NS_PER_MS, Coordinates, Json, NodeId, Scope, Tier, ns
from mpreg_core.names import TierName, stored_tier
from mpreg_node.features.state.decisions import DecisionMade
from mpreg_node.kernel.actions import Invoke
from mpreg_node.kernel.bindings import NodeSettings, PartsOf
from mpreg_testkit.installed import core_with, installed_features
from mpreg_testkit.sim.latency import LatencyMatrix
from mpreg_testkit.sim.network import Faults
from mpreg_testkit.sim.node import Answer, SimNode
from mpreg_testkit.sim.world import World, address_of

REGION_NAMES = ("us-east", "eu-west", "ap-south", "sa-east", "ap-east", "us-west", "eu-north", "af-south")
PLACES = (
    (40.7, -74.0), (51.5, -0.1), (19.1, 72.9), (-23.5, -46.6),
    (35.7, 139.7), (37.8, -122.4), (59.3, 18.1), (-33.9, 18.4),
)  # fmt: skip
NODES_MAX = 20_000
FIRST: NodeId = "global-1"


def is_whole(world: World) -> bool:
    """True if every node that runs has found its place, and each pool's members agree on who is alive in it."""
    pools: dict[str, list[frozenset[NodeId]]] = {}
    for node in world.nodes.values():
        if not node.alive:
            continue
        if node.core.state.phase == "joining":
            return False
        for stack in node.core.state.stacks.values():
            alive = frozenset(entry.member.id for entry in stack.table if entry.member.status == "alive")
            pools.setdefault(stack.pool, []).append(alive)
    return all(len(views) == len(views[0]) and all(view == views[0] for view in views) for views in pools.values())


class Fleet:
    """Nodes of one federation. `regions` says where each is; ids tell the place: `us-east-3-c2` is a leaf.

    Each serves `mpreg.echo`; `handled` counts the payloads that its handlers got. With `latency`, the regions are the
    sites of that matrix, and the network has its round trips. `without` names installed features that no node runs.
    """

    def __init__(
        self,
        parts: PartsOf,
        seed: int = 1,
        faults: Faults | None = None,
        *,
        latency: LatencyMatrix | None = None,
        without: tuple[str, ...] = (),
    ) -> None:
        self.world = World(seed, faults, core_with([it for it in installed_features() if it.name not in without]))
        self.parts = parts
        self.regions: dict[NodeId, str] = {}
        self.handled: Counter[bytes] = Counter()
        self.decision_ms: list[float] = []  # the latency of each committed proposal
        self.latency = latency
        if latency is not None:
            self.world.network.use_round_trips(self.regions, latency.rtts_ms)

    @classmethod
    def of_shape(
        cls,
        parts: PartsOf,
        hubs: int,
        regions: int,
        local: int,
        clusters: int = 1,
        *,
        seed: int = 1,
        latency: LatencyMatrix | None = None,
    ) -> Fleet:
        """Start a whole fleet at once. `local` counts hubs per region, and `clusters` nodes per local hub."""
        fleet = cls(parts, seed) if latency is None else cls(parts, seed, latency=latency)  # subclasses may lack it
        for node, tier, region, parent in _places(hubs, regions, local, clusters, latency):
            further = tier == "global" and node != FIRST
            fleet.add(node, tier, region, parent, seed_hub=FIRST if further else None)
        return fleet

    @staticmethod
    def names_of(
        hubs: int, regions: int, local: int, clusters: int = 1, *, latency: LatencyMatrix | None = None
    ) -> dict[NodeId, str]:
        """The nodes of a shape with their regions; nothing is started."""
        return {node: region for node, _, region, _ in _places(hubs, regions, local, clusters, latency)}

    def add(
        self,
        node: NodeId,
        tier: Tier | TierName,
        region: str,
        parent: NodeId | None,
        *,
        seed_hub: NodeId | None = None,
        stands_by_for: NodeId | None = None,
    ) -> SimNode:
        """Start one more node."""
        self.regions[node] = region
        settings = NodeSettings(
            id=node,
            federation="sim",
            tier=cast("Tier", stored_tier(tier)),
            region=region,
            address=address_of(node),
            started_ms=0,
            seed=0,
            home_hub=parent,
            home_address=address_of(parent) if parent else None,
            stands_by_for=stands_by_for,
            primary_address=address_of(stands_by_for) if stands_by_for else None,
            seeds=(address_of(seed_hub),) if seed_hub else (),
            coordinates=place_of(region) if self.latency is None else self.latency.places.get(region),
            version="sim",
        )
        made = self.world.add(settings, self.parts)
        made.handlers["mpreg.echo"] = self._echo
        return made

    def _echo(self, invoke: Invoke) -> tuple[str, bytes]:
        self.handled[invoke.payload] += 1
        return "", invoke.payload

    # looking

    def alive(self) -> list[NodeId]:
        """The nodes that run."""
        return [name for name, node in self.world.nodes.items() if node.alive]

    def is_whole(self) -> bool:
        """True if every node that runs has found its place, and each pool's members agree on who is alive in it."""
        return is_whole(self.world)

    def values(self, key: str, scope: Scope = "federation") -> dict[NodeId, Json]:
        """A key's value at each node that runs; None where it is not known."""
        found: dict[NodeId, Json] = {}
        for node in self.alive():
            entries = self.world.nodes[node].core.replication.list(key, scope)
            found[node] = next((entry.value for entry in entries if entry.key == key), None)
        return found

    # asking

    def put(self, at: NodeId, key: str, value: Json, scope: Scope = "federation") -> None:
        """Write replicated state."""
        self.world.command(at, lambda core: core.replication.put(key, value, scope, None, None))

    def request(self, at: NodeId, to: NodeId, timeout_s: float, payload: str = '"hi"') -> int:
        """Begin a request for an echo of a JSON text; gives the token of its outcome."""
        body = payload.encode()
        return self.world.ask(
            at, lambda core, answer: core.requests.ask(answer, "mpreg.echo", body, ns(timeout_s), node=to)
        )

    def propose(self, at: NodeId, key: str, value: Json, timeout_s: float, scope: Scope = "pool") -> int:
        """Begin a proposal; gives the token of its outcome."""
        timed = partial(self._on_decided, self.world.now_ns)
        return self.world.ask(
            at, lambda core, answer: core.decisions.propose(partial(timed, answer), scope, key, value, ns(timeout_s))
        )

    def _on_decided(self, began_ns: int, answer: Answer, made: object) -> None:
        if isinstance(made, DecisionMade) and made.applied:
            self.decision_ms.append((self.world.now_ns - began_ns) / NS_PER_MS)
        answer(made)


def _places(
    hubs: int, regions: int, local: int, clusters: int, latency: LatencyMatrix | None
) -> Iterator[tuple[NodeId, Tier, str, NodeId | None]]:
    """Id, tier, region and parent of each node, parents first. A matrix has at least so many sites as `regions`."""
    name_of = region_name if latency is None else lambda number: latency.sites[number % regions]
    for hub in range(1, hubs + 1):
        yield f"global-{hub}", "global", name_of(hub - 1), None
    for number in range(regions):
        region = name_of(number)
        yield region, "regional", region, f"global-{number % hubs + 1}"
        for hub in range(1, local + 1):
            yield f"{region}-{hub}", "local", region, region
            for cluster in range(1, clusters + 1):
                yield f"{region}-{hub}-c{cluster}", "cluster", region, f"{region}-{hub}"


def check_sites(shape: Sequence[int], latency: LatencyMatrix) -> None:
    """Raises `ValueError` if the sites of a matrix cannot be the regions of a shape."""
    hubs, regions, local, clusters = shape
    if not 2 <= regions <= len(latency.sites):
        raise ValueError(f"expected 2 to {len(latency.sites)} regions, one for each site of the matrix, got {regions}")
    ids = Counter(node for node, *_ in _places(hubs, regions, local, clusters, latency))
    node, count = ids.most_common(1)[0]
    if count > 1:
        raise ValueError(f"expected an id for each node, got {node!r} for two: rename the site {node!r} in the matrix")


def region_name(number: int) -> str:
    """The name of a region: real ones first, then numbered."""
    return REGION_NAMES[number] if number < len(REGION_NAMES) else f"region-{number + 1}"


def place_of(region: str) -> Coordinates:
    """Where a region lies; those without a real place are spread over the globe."""
    if region in REGION_NAMES:
        latitude, longitude = PLACES[REGION_NAMES.index(region)]
        return Coordinates(latitude, longitude)
    number = int(region.rpartition("-")[2])
    return Coordinates((number * 37) % 120 - 60.0, (number * 73) % 360 - 180.0)


def parse_shape(text: str) -> Sequence[int]:
    """`AxBxC` or `AxBxCxD`: global hubs, regions, local hubs in each, cluster nodes below each (1 if left out).

    Raises `ValueError` with what was expected.
    """
    parts = text.lower().split("x")
    if len(parts) not in (3, 4) or not all(part.isdigit() and int(part) > 0 for part in parts):
        raise ValueError(f"expected AxBxC or AxBxCxD, each at least 1, like 1x2x2, got {text!r}")
    hubs, regions, local, *rest = (int(part) for part in parts)
    clusters = rest[0] if rest else 1
    nodes = hubs + regions * (1 + local * (1 + clusters))
    if nodes > NODES_MAX:
        raise ValueError(f"expected at most {NODES_MAX} nodes, got {nodes} in {text!r}")
    return hubs, regions, local, clusters
