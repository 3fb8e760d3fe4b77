"""The first finding of `doctor` is the injected fault, at every node of a random federation."""

from itertools import product

import pytest
from diagnosis import words
from regions import Regions
from seeds import seeds

from mpreg_testkit.sim.network import Link

pytestmark = pytest.mark.slow


def both_ways(fleet, a, b):
    return [*product(fleet.of(a), fleet.of(b)), *product(fleet.of(b), fleet.of(a))]


def dead_link(fleet, a, b):
    for pair in both_ways(fleet, a, b):
        fleet.world.network.block(*pair)
    return "link_down", f"between region {min(a, b)} and region {max(a, b)} is down"


def dead_link_of_two_hubs(fleet, a, b):
    fleet.world.network.block(f"r-{a}", f"r-{b}")
    fleet.world.network.block(f"r-{b}", f"r-{a}")
    return "link_down", f"r-{a} ({a})" if f"g-{a}" in fleet.regions else f"region {a}"


def one_way(fleet, a, b):
    for pair in product(fleet.of(a), fleet.of(b)):
        fleet.world.network.block(*pair)
    return "one_way_link", f"packets from region {a} to region {b} are lost"


def loss(fleet, a, b):
    fleet.world.network.links.update(dict.fromkeys(both_ways(fleet, a, b), Link(loss=0.3)))
    return "packet_loss", f"between region {min(a, b)} and region {max(a, b)}:"


def mtu(fleet, a, b):
    network, pairs = fleet.world.network, both_ways(fleet, a, b)
    stream = network.stream
    network.stream = lambda now, at, to, size=0: (
        None if size > 1400 and (at, to) in pairs else stream(now, at, to, size)
    )
    fleet.request(f"r-{a}", f"r-{b}", 2, f'"{"x" * 5000}"')
    return "mtu_black_hole", f"between region {min(a, b)} and region {max(a, b)},"


def cut_region(fleet, a, _):
    fleet.world.network.partition(fleet.of(a))
    return "partition", f"region {a} "


def killed_hub(fleet, a, _, how="crash"):
    hub = fleet.rng.choice([node for node in fleet.of(a) if node[0] != "c"])
    getattr(fleet.world, how)(hub)
    return "dead_hub", f" hub {hub} "


def frozen_hub(fleet, a, b):
    return killed_hub(fleet, a, b, "pause")


FAULTS = (dead_link, dead_link_of_two_hubs, one_way, loss, mtu, cut_region, killed_hub, frozen_hub)


@pytest.mark.parametrize("seed", seeds(1, 20))
@pytest.mark.parametrize("fault", FAULTS)
def test_the_first_finding_is_the_fault_at_every_node(fault, seed):
    fleet = Regions(seed)
    kind, text = fault(fleet, *fleet.rng.sample(fleet.names, 2))
    fleet.run(40 if fault is loss else 24)
    for node in fleet.running():
        views = fleet.operations(node).views()
        causes = [(each.kind, each.what) for each in views if not each.cause]
        assert [(found, text in what) for found, what in causes] == [(kind, True)], (node, text, causes)
        assert kind != "link_down" or len(views) <= 3
        if kind == "partition":
            assert "cannot be seen from here" in views[0].what
            assert "dead_hub" in {each.kind for each in views[0].symptoms} & {each.kind for each in views}
            assert "scope `region`" not in str(views)
            assert words(" ".join(each.do.lower() for each in views)).isdisjoint({"restart"})


@pytest.mark.parametrize("seed", seeds(1, 10))
@pytest.mark.parametrize("fault", [one_way, loss, cut_region])
def test_a_cause_ends_with_its_fault_and_no_other_link_is_blamed_meanwhile(fault, seed):
    fleet, kinds = Regions(seed), set()
    kind, _ = fault(fleet, *fleet.rng.sample(fleet.names, 2))
    for second in range(0, 60, 2):
        if second == 24:
            fleet.world.network.heal()
            fleet.world.network.links.clear()
        fleet.run(2)
        now = {each.kind for node in fleet.running() for each in fleet.operations(node).views()}
        kinds |= now
    assert kinds & {"link_down", "one_way_link", "packet_loss", "mtu_black_hole"} <= {kind}
    assert now == set()
