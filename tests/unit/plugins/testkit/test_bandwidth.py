"""Links between regions: flows share the bandwidth and stay in order, and a stateful firewall admits only replies."""

from math import inf

import pytest
from fleets import Fleet

from mpreg_core import Endpoint, seconds
from mpreg_node.kernel.actions import Transmit
from mpreg_testkit import World
from mpreg_testkit.sim.world import PORTS

SECOND = 144_800
"""The payload that takes one second of the link."""


class Sink:
    """A node's machine that only notes what arrives."""

    def __init__(self, settings, parts_of):
        self.times, self.sizes, self.remote = [], [], None

    def start(self, now_ns, epoch_ns):
        self.began_ns = now_ns
        return []

    def next_deadline(self):
        return 2**62

    def on_frames(self, now_ns, plane, remote, frames, lane):
        self.times.append(round(seconds(now_ns - self.began_ns), 1))
        self.sizes.append(len(frames[0]))
        self.remote = remote
        return []


@pytest.fixture
def world():
    fleet = Fleet(World(1, make_core=Sink), None)
    for node in ("a1", "a2", "b1", "b2", "c1"):
        fleet.add(node, "global", node[0], None)
    fleet.world.bandwidth.limit("a", "b", 150_000)
    return fleet.world


def send(world, source, target, size, plane="gossip", lane="stream"):
    to = target if isinstance(target, Endpoint) else Endpoint(target, PORTS[plane])
    world._transmit(world.nodes[source], Transmit((to,), plane, lane, bytes(size)))


def test_the_connections_between_two_regions_share_each_direction(world):
    for source, target, size in (("a1", "b1", 1), ("a2", "b2", 2), ("b1", "a1", 1), ("a1", "a2", 1), ("a1", "c1", 1)):
        send(world, source, target, size * SECOND)
    world.run(5)
    times = {name: node.core.times for name, node in world.nodes.items()}
    assert times == {"b1": [2.0], "b2": [3.0], "a1": [1.0], "a2": [0.0], "c1": [0.0]}
    assert world.bandwidth.sent_bytes == 4 * 150_000


def test_a_backlog_holds_up_only_its_own_connection(world):
    send(world, "a1", "b1", SECOND)
    send(world, "a1", "b1", 1)
    send(world, "a1", "b1", 2, "consensus")
    send(world, "a1", "b1", 3, lane="datagram")
    world.run(2)
    assert world.nodes["b1"].core.sizes == [2, 3, SECOND, 1]
    assert world.nodes["b1"].core.times == [0.0, 0.0, 1.0, 1.0]


def test_a_flood_of_datagrams_overflows_the_queue(world):
    for _ in range(100):
        send(world, "a1", "b1", 972, lane="datagram")
    world.run(2)
    assert (len(world.nodes["b1"].core.times), world.bandwidth.links["a", "b"].dropped) == (23, 77)


def test_a_new_bandwidth_applies_to_the_backlog_and_keeps_its_order(world):
    send(world, "a1", "b1", 10 * SECOND)
    world.run(1)
    world.bandwidth.limit("a", "b", inf)
    send(world, "a1", "b1", 1)
    world.run(0.1)
    assert world.nodes["b1"].core.sizes == [10 * SECOND, 1]


def test_a_broken_connection_loses_its_backlog_and_frees_the_link(world):
    send(world, "a1", "b1", 10 * SECOND)
    world.run(1)
    world.disconnect("b1")
    send(world, "a1", "b1", SECOND)
    world.run(20)
    assert world.nodes["b1"].core.times == [2.0]


def test_a_link_needs_some_bandwidth(world):
    with pytest.raises(ValueError, match="expected a bandwidth above 0, got 0"):
        world.bandwidth.limit("a", "b", 0)


def test_a_stateful_firewall_admits_replies_on_a_connection_and_no_new_one(world):
    world.network.replies_only.add("c1")
    send(world, "c1", "a1", 1)
    world.run(1)
    send(world, "a1", "c1", 2)
    send(world, "a1", world.nodes["a1"].core.remote, 3)
    world.run(1)
    assert world.nodes["c1"].core.sizes == [3]


def test_a_stateful_firewall_admits_the_datagrams_of_a_recent_flow(world):
    world.network.replies_only.add("c1")
    send(world, "a1", "c1", 1, lane="datagram")
    send(world, "c1", "a1", 2, lane="datagram")
    send(world, "a1", "c1", 3, lane="datagram")
    send(world, "a2", "c1", 4, lane="datagram")
    send(world, "a1", "c1", 5, "membership", "datagram")
    world.run(31)
    send(world, "a1", "c1", 6, lane="datagram")
    world.run(1)
    assert world.nodes["c1"].core.sizes == [3]
