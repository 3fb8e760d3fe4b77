"""The one builder of simulated federations for tests, on the strategies that a test chooses."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

from restored import restored

from mpreg_core.api.clusters import Coordinates
from mpreg_core.ids import NodeId, Tier
from mpreg_core.names import Endpoint
from mpreg_node.kernel.actions import Transmit
from mpreg_node.kernel.bindings import NodeSettings, PartsOf
from mpreg_testkit import SimNode, World, installed_parts
from mpreg_testkit.sim.fleet import is_whole
from mpreg_testkit.sim.world import PORTS, address_of

PLACES = {"us": Coordinates(40.7, -74.0), "eu": Coordinates(50.1, 8.7), "ap": Coordinates(1.3, 103.8)}


@dataclass
class Fleet:
    """A world of three tiers: `g`, regional hubs by region, local hubs and cluster nodes below them."""

    world: World
    parts_of: PartsOf
    ids: list[NodeId] = field(default_factory=list)

    def add(self, node: NodeId, tier: Tier, region: str, parent: NodeId | None, **more: Any) -> SimNode:
        self.ids.append(node)
        parts_of = more.pop("parts_of", self.parts_of)
        settings = NodeSettings(
            id=node,
            federation=more.pop("federation", "test"),
            tier=tier,
            region=region,
            address=address_of(node),
            started_ms=0,
            seed=0,
            home_hub=parent,
            home_address=address_of(parent) if parent else None,
            coordinates=PLACES.get(region),
            version="1",
            **more,
        )
        sim = self.world.add(settings, parts_of)
        sim.handlers["mpreg.echo"] = lambda invoke: ("", invoke.payload)
        return sim

    def grow(self, regions: Sequence[str] = ("us", "eu"), hubs: int = 2, clusters: int = 1, **more: Any) -> None:
        """One global hub, a regional hub a region, `hubs` local hubs each, `clusters` nodes each."""
        self.add("g", "global", "us", None, **more)
        for region in regions:
            self.add(f"r-{region}", "regional", region, "g", **more)
            for hub in range(1, hubs + 1):
                self.add(f"l-{region}-{hub}", "local", region, f"r-{region}", **more)
                for cluster in range(1, clusters + 1):
                    self.add(f"c-{region}-{hub}-{cluster}", "cluster", region, f"l-{region}-{hub}", **more)

    def complete(self) -> bool:
        """True when every pool's table is the same, all alive, at all its members."""
        return is_whole(self.world)

    def crowd(self, node: NodeId, to: NodeId, size: int = 0, why: str = "") -> None:
        """From now on no frame of `size` or more gets from a node to another one's routing port: `why`, or for room."""
        transmit, full = self.world._transmit, Endpoint(to, PORTS["routing"])

        def transmit_or_drop(sender: SimNode, action: Transmit) -> None:
            if sender.id == node and action.to == (full,) and len(action.frame) >= size:
                self.world._do(sender, sender.core.on_unsent(self.world.now_ns, full, action.frame, why))
            else:
                transmit(sender, action)

        self.world._transmit = transmit_or_drop  # type: ignore[method-assign]

    def request(self, at: NodeId, service: str, timeout_s: float = 2.0, **target: Any) -> Any:
        """Ask at a node and wait: the `Outcome`."""
        token = self.world.ask(
            at, lambda core, answer: core.requests.ask(answer, service, b'"hi"', round(timeout_s * 1e9), **target)
        )
        results = self.world.nodes[at].results
        self.world.run_until(lambda: token in results, timeout_s + 1)
        return results.get(token)

    def status(self, at: NodeId, pool: str, node: NodeId) -> str:
        """What a node says of another one."""
        member = self.world.nodes[at].core.state.stacks[pool].table.member(node)
        return member.status if member else "unknown"

    def propose(self, at: NodeId, key: str, value: Any, scope: str = "pool", timeout_s: float = 10.0) -> Any:
        """Propose at a node and wait: the outcome."""
        token = self.world.ask(
            at, lambda core, answer: core.decisions.propose(answer, scope, key, value, round(timeout_s * 1e9))
        )
        results = self.world.nodes[at].results
        self.world.run_until(lambda: token in results, timeout_s + 2)
        return results.get(token)

    def values(self, key: str, scope: Any = "federation") -> set[Any]:
        """What the nodes hold under a key."""
        found = set()
        for node in self.world.nodes.values():
            if node.alive:
                entries = node.core.replication.list(key, scope)
                found.add(entries[0].value if entries else None)
        return found


@restored
def formed(federation: Callable[[], Fleet], settle_s: float = 0, **shape: Any) -> Fleet:
    """A federation that has grown to a shape, has become complete, and has then run for `settle_s`."""
    fed = federation()
    fed.grow(**shape)
    assert fed.world.run_until(fed.complete, 10) < 10
    fed.world.run(settle_s)
    return fed


def with_defaults(seed: int = 1) -> Fleet:
    """A federation of no node yet, on the default strategies."""
    return Fleet(World(seed), installed_parts())
