"""What a publisher is told is true, whatever crashes: a safe message arrives, and one without receivers is nowhere."""

from random import Random

import pytest
from seeds import seeds

from mpreg_core.contracts.events import Published
from mpreg_node.features.messages.unclaimed import Taken
from mpreg_testkit import Fleet, installed_parts

pytestmark = pytest.mark.usefixtures("replays")

SUBSCRIBER, WORKERS = "eu-west-1-c1", ("eu-west-2-c1", "us-east-2-c1")
ROUNDS, A_ROUND = 12, 3
CALM_S = 90
FOUND = (22, 24, 258)
"""A queue group was asked back by the hub that it had been given to; a hub came back before those it knew were home;
a hub restarted while the region of the subscriber was cut off."""


class Publishing(Fleet):
    """Publishes, and remembers what its publishers were told: that a message is safe, or that nobody waits for it."""

    def __init__(self, parts, seed):
        super().__init__(parts, seed)
        self.rng = Random(seed)
        self.safe, self.refused = [], []

    def publish(self):
        node, topic = self.rng.choice(self.alive()), f"orders.{len(self.safe)}.{self.world.now_ns}"

        def told(outcome):
            (self.safe if isinstance(outcome, Taken) else self.refused).append(topic)

        self.world.command(node, lambda core: core.messages.publish_to_receivers(topic, b"1", told))
        self.world.run(self.rng.random() * 0.3)

    def trouble(self):
        """A crash or a restart, a cut between the regions or its end, or nothing."""
        world, dice = self.world, self.rng.random()
        victim = self.rng.choice([node for node in world.nodes if node not in (SUBSCRIBER, *WORKERS)])
        if dice < 0.35:
            (world.crash if world.nodes[victim].alive else world.start)(victim)
        elif dice < 0.5:
            eu = [node for node in world.nodes if "eu" in node]
            world.network.partition(eu, [node for node in world.nodes if node not in eu])
        elif dice < 0.6:
            world.network.heal()

    def mend(self):
        self.world.network.heal()
        for name, node in self.world.nodes.items():
            if not node.alive:
                self.world.start(name)

    def came(self, *nodes, chosen=False):
        events = (each.event for node in nodes for each in self.world.nodes[node].events)
        return {event.topic for event in events if isinstance(event, Published) and (event.chosen or not chosen)}


@pytest.mark.slow
@pytest.mark.parametrize("seed", [*FOUND, *(101 + seed for seed in seeds(1, 3))])
def test_what_was_safe_arrives(seed):
    fleet = Publishing.of_shape(installed_parts(), 1, 2, 2, 2, seed=seed)
    world = fleet.world
    world.run_until(fleet.is_whole, 30)
    world.run(6)
    for node, queue in ((SUBSCRIBER, ""), *((worker, "workers") for worker in WORKERS)):
        world.command(node, lambda core, queue=queue: core.messages.subscribe("orders.#", queue))
    world.run(1)
    for _ in range(ROUNDS):
        fleet.trouble()
        for _ in range(A_ROUND):
            fleet.publish()
        world.run(fleet.rng.random() * 6)
    fleet.mend()
    world.run(CALM_S)
    safe = set(fleet.safe)
    assert len(safe) > ROUNDS * A_ROUND / 2
    assert safe - fleet.came(SUBSCRIBER) == set()
    assert safe - fleet.came(*WORKERS, chosen=True) == set()
    assert fleet.came(*fleet.world.nodes).isdisjoint(fleet.refused)
