"""A simulated federation whose regions and zones are drawn from a seed."""

from random import Random

from diagnosis import examine

from mpreg_node.kernel.bindings import NodeSettings
from mpreg_testkit import Fleet, installed_parts
from mpreg_testkit.sim.fleet import REGION_NAMES, place_of
from mpreg_testkit.sim.world import address_of


class Regions(Fleet):
    """Three or four regions. Each has a regional hub and local hubs, and perhaps a global hub, a standby and a leaf."""

    def __init__(self, seed):
        self.rng = rng = Random(f"{seed}/regions")
        super().__init__(installed_parts(f"consensus={rng.choice(('quorum', 'raft'))}"), seed)
        self.names = REGION_NAMES[: rng.choice((3, 3, 4))]
        self.zones = {}
        tops = [f"g-{region}" for region in self.names[: rng.choice((1, 3))]]
        for top in tops:
            self._start(top, "global", None, seeds=(address_of(tops[0]),) if top != tops[0] else ())
        for region in self.names:
            hub, top = f"r-{region}", rng.choice(tops)
            self._start(hub, "regional", top)
            if rng.random() < 0.5:
                self._start(f"s-{region}", "regional", top, stands_by_for=hub, primary_address=address_of(hub))
            for number in range(rng.randint(1, 2)):
                self._start(f"l{number}-{region}", "local", hub)
            if rng.random() < 0.4:
                self._start(f"c-{region}", "cluster", f"l0-{region}")
        self.world.run_until(self.is_whole, 30)
        self.world.run(15)

    def _start(self, node, tier, parent, **more):
        region = self.regions[node] = node.partition("-")[2]
        zone = self.zones[node] = self.rng.choice("ab")
        settings = NodeSettings(
            id=node, federation="sim", tier=tier, region=region, address=address_of(node), started_ms=0, seed=0,
            home_hub=parent, home_address=parent and address_of(parent), coordinates=place_of(region),
            tags={"zone": zone}, **more,
        )  # fmt: skip
        self.world.add(settings, self.parts)

    def of(self, region):
        return [node for node, at in self.regions.items() if at == region]

    def running(self):
        return [node for node in self.alive() if not self.world.nodes[node].paused]

    def operations(self, node):
        return self.world.nodes[node].core.plugin_features["operations"]

    def run(self, duration_s):
        """Let time pass, with the health checks of a driver."""
        for _ in range(0, duration_s, 2):
            for node in self.running():
                examine(self.world, node)
            self.world.run(2)
