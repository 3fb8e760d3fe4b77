"""The predicted cost of a loss is what happens when that part of a random federation is really lost."""

import pytest
from diagnosis import examine
from regions import Regions
from seeds import seeds

from mpreg_core import Cluster, ns
from mpreg_node.features.operations.layout import layout_of
from mpreg_node.features.operations.tolerance import assess
from mpreg_node.features.shared.notices import is_present
from mpreg_testkit import Fleet, installed_parts

pytestmark = pytest.mark.slow


def deploy(fleet):
    """Each node has a service of its own, and one that it shares. Each local hub has an application."""
    world, handlers, applications = fleet.world, set(), set()
    for node in fleet.regions:
        for service, at in ((f"own-{node}", node), *((f"two-{node}", it) for it in fleet.rng.sample(fleet.alive(), 2))):
            world.command(at, lambda core, service=service: core.registry.serve(service, None))
            world.nodes[at].handlers[service] = lambda _: ("", b"1")
            handlers.add(service)
        if node[0] == "l":
            host = fleet.rng.choice(("127.0.0.1", "shop.example"))
            shop = Cluster(id=f"app-{node}", services=(f"app-{node}",), endpoints=(f"http://{host}/",))
            world.command(node, lambda core, shop=shop: core.registrations.register(shop))
            applications.add(shop.id)
    world.run(3)
    return handlers, applications


def committing_pools(fleet):
    found = set()
    for node in fleet.alive():
        for stack in fleet.world.nodes[node].core.state.deciding.values():
            if stack.tier == "regional" and stack.pool != f"regional:{fleet.regions[node]}":
                continue  # a guest
            scope = {"global": "federation", "regional": "region", "local": "pool"}[stack.tier]

            def note(outcome, pool=stack.pool):
                found.update([pool] if getattr(outcome, "applied", False) else [])

            fleet.world.command(node, lambda core: core.decisions.propose(note, scope, node, 1, ns(4)))  # noqa: B023
    fleet.world.run(5)
    return found


@pytest.mark.parametrize("seed", seeds(2, 30))
@pytest.mark.parametrize("domain", ["region", "zone", "node"])
def test_a_loss_costs_what_was_predicted(domain, seed):
    fleet = Regions(seed)
    handlers, applications = deploy(fleet)
    names = {
        it: {"node": it, "region": at, "zone": f"{at}/{fleet.zones[it]}"}[domain] for it, at in fleet.regions.items()
    }
    name = fleet.rng.choice(list(names.values()))
    pools = committing_pools(fleet)
    tolerance = assess([layout_of(fleet.operations(it).context) for it in names if it[0] != "c"], without=name)
    (loss,) = tolerance.losses

    for node in (it for it in names if names[it] == name):
        fleet.world.crash(node)
    fleet.world.run(20)

    assert pools - committing_pools(fleet) == {*loss.pools, *loss.own_pools}, loss
    assert "global" not in loss.pools or tolerance.tolerated[domain] == 0
    states = [fleet.world.nodes[it].core.state for it in fleet.alive() if it[0] != "g"]
    assert sorted(it.id for it in states if not is_present(it.upper_stack(), it.parent)) == loss.nodes, loss
    directory = fleet.operations(next(it for it in fleet.alive() if it[0] == "r")).context.directory
    checked = handlers | applications if domain == "node" else handlers  # no application dies in the simulator
    unserved = {it for it in checked if not any(group.live for group in directory.groups(it))}
    assert unserved == checked.intersection(loss.services), loss


@pytest.mark.parametrize(
    ("engine", "hubs", "tolerated"), [("quorum", 1, 0), ("quorum", 2, 1), ("raft", 2, 1), ("quorum", 6, 2)]
)
def test_doctor_tells_whether_a_region_decides_as_it_loses_its_regional_hub_and_then_others(engine, hubs, tolerated):
    fleet, pool = Fleet.of_shape(installed_parts(engine), 1, 2, hubs, 0), "regional:us-east"
    operations = {name: node.core.plugin_features["operations"] for name, node in fleet.world.nodes.items()}
    fleet.world.run(15)
    for lost, hub in enumerate(("us-east", "us-east-1", "us-east-2")[: tolerated + 1], 1):
        losses = assess([layout_of(operations[it].context) for it in fleet.alive()], without=hub).losses
        (loss,) = (it for it in losses if it.domain == "node")
        fleet.world.crash(hub)
        fleet.world.run(15)
        for node in fleet.alive():
            examine(fleet.world, node)
        is_down = pool not in committing_pools(fleet)
        assert is_down == (lost > tolerated) == (pool in loss.pools)
        for node in fleet.alive():
            views = operations[node].views()
            assert {it.kind for it in views if not it.cause} == {"dead_hub"}, views
            assert ("scope `region`" in str(views)) == is_down, views
