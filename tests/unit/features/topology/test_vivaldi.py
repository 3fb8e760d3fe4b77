"""Network coordinates: they find out how far apart nodes are, from samples alone, and say so seldom."""

from random import Random
from statistics import median

import pytest
from msgspec import ValidationError, msgpack

from mpreg_core import Coordinates, NetworkCoordinates
from mpreg_core.contracts.events import RoundTrip
from mpreg_core.units import NS_PER_MS, NS_PER_S
from mpreg_node.features.topology.vivaldi import PUBLISH_NS, Vivaldi

CITIES = {"ashburn": (39.0, -77.5), "dublin": (53.3, -6.3), "tokyo": (35.7, 139.7), "sydney": (-33.9, 151.2)}
LINKS_MS = {
    ("ashburn", "dublin"): 68.0, ("ashburn", "tokyo"): 155.0, ("ashburn", "sydney"): 198.0,
    ("dublin", "tokyo"): 207.0, ("dublin", "sydney"): 254.0, ("sydney", "tokyo"): 104.0,
}  # fmt: skip


def settled(rounds=40, *, placed=True, seed=1):
    """Five nodes in each city after that many rounds of samples, a hundredth of them delayed to twice its length."""
    rng = Random(seed)
    nodes = {
        f"{city}-{number}": Vivaldi(
            Coordinates(*CITIES[city]) if placed else None, Random(f"{seed}/{city}/{number}").uniform
        )
        for city in CITIES
        for number in range(5)
    }
    for _ in range(rounds):
        for name, node in nodes.items():
            other = rng.choice([each for each in nodes if each != name])
            late = 2.0 if rng.random() < 0.01 else rng.uniform(1.0, 1.05)
            node.sample(round(true_ms(name, other) * late * NS_PER_MS), nodes[other].current())
    return nodes


def true_ms(a, b):
    ends = tuple(sorted((a.rsplit("-", 1)[0], b.rsplit("-", 1)[0])))
    return 0.5 if ends[0] == ends[1] else LINKS_MS[ends]


def wrong(nodes, *, near=False):
    """How far off the estimates are, of the round trip."""
    pairs = [(a, b) for a in nodes for b in nodes if a < b and near == (true_ms(a, b) < 1)]
    estimates = [nodes[a].current().round_trip_ns(nodes[b].current()) / NS_PER_MS for a, b in pairs]
    return [abs(found - true_ms(a, b)) / true_ms(a, b) for found, (a, b) in zip(estimates, pairs, strict=True)]


def test_a_place_on_the_earth_gives_estimates_before_anything_is_measured():
    assert max(wrong(settled(0))) < 0.6


@pytest.mark.slow
@pytest.mark.parametrize("placed", [True, False], ids=["from a place on earth", "from nowhere"])
@pytest.mark.parametrize("seed", range(5))
def test_estimates_get_good(placed, seed):
    assert median(wrong(settled(100, placed=placed, seed=seed))) < 0.1


@pytest.mark.slow
def test_neighbours_stay_near():
    nodes = settled(100)
    distances = [
        nodes[a].current().round_trip_ns(nodes[b].current())
        for a in nodes
        for b in nodes
        if a < b and true_ms(a, b) < 1
    ]
    assert median(distances) < 20 * NS_PER_MS


@pytest.mark.slow
def test_one_wild_sample_moves_a_settled_node_little():
    node = settled(100)["dublin-1"]
    before = node.current()
    node.sample(10_000 * NS_PER_MS, NetworkCoordinates(0, 0, 0, 50, 0))
    assert 0 < before.apart_us(node.current()) <= 100_001
    node.sample(10_001 * NS_PER_MS, before)


@pytest.mark.slow
def test_no_sample_breaks_it():
    node = Vivaldi(None, Random(1).uniform)
    rng = Random(2)
    extremes = [-100_000_000, 0, 1, 100_000_000]
    for _ in range(2000):
        peer = NetworkCoordinates(
            *(rng.choice(extremes) for _ in range(3)), rng.choice(extremes[1:]), rng.randrange(1501)
        )
        node.sample(rng.choice([0, 1, 10**6, 10**11, 10**18]), peer)
        msgpack.decode(msgpack.encode(node.current()), type=NetworkCoordinates)


def test_nodes_in_one_place_part():
    here = Coordinates(1.0, 1.0)
    a, b = Vivaldi(here, Random(1).uniform), Vivaldi(here, Random(2).uniform)
    for _ in range(50):
        a.sample(40 * NS_PER_MS, b.current())
        b.sample(40 * NS_PER_MS, a.current())
    assert a.current().round_trip_ns(b.current()) == pytest.approx(40 * NS_PER_MS, rel=0.05)


def test_one_sample_moves_a_node_and_its_error_by_the_formulas_of_the_paper():
    """A peer 80 ms away is measured at 40 ms, and then at 120 ms. Sure peers count for more than unsure ones."""
    peer = NetworkCoordinates(80_000, 0, 0, 50, 100)
    node = Vivaldi(None, Random(1).uniform)
    node.sample(40 * NS_PER_MS, peer)
    weight = 1.5 / (1.5 + 0.1)
    force = 0.25 * weight * (40_000 - 80_100)
    error = 0.25 * weight * (40_100 / 40_000) + 1.5 * (1 - 0.25 * weight)
    assert node.current() == NetworkCoordinates(round(-force), 0, 0, 50, round(1000 * error))
    apart, weight = 80_000 + force, error / (error + 0.1)
    away = 0.25 * weight * (120_000 - (apart + 100))
    node.sample(120 * NS_PER_MS, peer)
    found = node.current()
    assert (found.x_us, found.y_us, found.z_us) == (round(-force - away), 0, 0)
    assert found.height_us == round(50 + 100 * away / apart)


def test_only_a_move_is_told_and_seldom():
    node = Vivaldi(None, Random(1).uniform)
    far = NetworkCoordinates(80_000, 0, 0, 50, 100)
    assert not node.should_publish(0)
    node.sample(40 * NS_PER_MS, far)
    assert node.should_publish(1)
    assert node.published == node.current()
    node.sample(40 * NS_PER_MS, far)
    assert not node.should_publish(PUBLISH_NS)
    assert node.should_publish(PUBLISH_NS + 1)
    assert not node.should_publish(9 * PUBLISH_NS)


@pytest.mark.parametrize(
    "values", [(10**9, 0, 0, 1, 1), (0, 0, 0, -1, 1), (0, 0, 0, 1, 5000), (float("nan"), 0, 0, 1, 1)]
)
def test_coordinates_out_of_bounds_are_no_record(values):
    with pytest.raises(ValidationError):
        msgpack.decode(msgpack.encode(values), type=NetworkCoordinates)


# in a node


@pytest.mark.slow
def test_a_round_trip_counts_as_the_shorter_of_the_last_two(federation, monkeypatch):
    """One alone may have met a queue."""
    fed, sampled = federation(), []
    fed.grow(regions=("us",), hubs=1)
    assert fed.world.run_until(fed.complete, 10) < 10
    core = fed.world.nodes["l-us-1"].core
    stack = core.state.own_pool()
    monkeypatch.setattr(core.round_trips.vivaldi, "sample", lambda rtt_ns, peer: sampled.append(rtt_ns))
    stack.table.get("c-us-1-1").rtt_ns = None
    core.step(fed.world.now_ns)
    for peer, rtt_ns in (("c-us-1-1", 30), ("c-us-1-1", 20), ("c-us-1-1", 50), ("c-us-1-1", 60), ("nobody", 1)):
        core.state.emit(stack, RoundTrip(peer, rtt_ns))
    core.finish()
    assert (sampled, stack.table.get("c-us-1-1").rtt_ns) == ([20, 20, 50], 60)


@pytest.mark.slow
def test_members_hear_where_a_node_lies_by_its_round_trips(federation):
    """The network brings the two regions together, though their places say otherwise."""
    fed = federation()
    fed.grow(hubs=0)
    fed.world.network.place("r-eu", fed.world.nodes["g"].settings.coordinates)
    fed.world.run_until(fed.complete, 10)
    assert fed.world.run_until(lambda: not fed.world.nodes["r-eu"].core.state.founding, 10) < 10
    hub, table = fed.world.nodes["r-eu"].core, fed.world.nodes["g"].core.state.own_pool().table

    def apart_us():
        return table.member("r-eu").network.apart_us(table.member("g").network)

    before, begun = apart_us(), hub.state.incarnation
    fed.world.run(200)
    assert apart_us() < before / 2
    assert table.member("r-eu").network == hub.round_trips.vivaldi.published
    assert hub.state.incarnation - begun <= 1 + 200 * NS_PER_S / PUBLISH_NS, "once a minute"
