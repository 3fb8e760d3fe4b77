"""The links of the test bed have the delay, jitter, cap, queue and loss that they are given."""

import random
import shutil
import socket
import time

import pytest
from namespaces import inside
from network_hosts import network_of
from slow_switch import Frames, Way, hardware_address

pytestmark = [pytest.mark.integration, pytest.mark.namespaces]

SENT = 200


@pytest.fixture(scope="module")
def hosts():
    with network_of(["here", "there"], slow=True) as hosts:
        yield hosts


@pytest.fixture
def pair(hosts):
    """A datagram socket at each host, connected to the other, over ways without delay."""
    made = []
    for name, other in (("here", "there"), ("there", "here")):
        with inside(hosts.of[name]):
            one = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        one.bind((hosts.address(name), 5000))
        one.connect((hosts.address(other), 5000))
        one.settimeout(5)
        made.append(one)
    hosts.set_all_ways(Way())
    yield made
    for one in made:
        one.close()


def crossed(sender, receiver, count=SENT):
    """Send datagrams with their numbers; gives the numbers as they come in, up to a silence."""
    for number in range(count):
        sender.send(b"%d" % number)
    receiver.settimeout(0.5)
    came = []
    while len(came) < count:
        try:
            came.append(int(receiver.recv(10)))
        except TimeoutError:
            break
    return came


@pytest.mark.slow
def test_each_way_takes_its_own_time(hosts, pair):
    here, there = pair
    hosts.set_way("here", "there", Way(60))
    begun = time.monotonic()
    here.send(b"ask")
    there.recv(10)
    late_s = time.monotonic() - begun
    there.send(b"answer")
    here.recv(10)
    back_s = time.monotonic() - begun - late_s
    assert late_s >= 0.06
    assert back_s < 0.06


@pytest.mark.slow
def test_a_connection_waits_for_both_ways_and_uses_cubic(hosts):
    hosts.set_all_ways(Way(50))
    with inside(hosts.of["there"]):
        server = socket.create_server((hosts.address("there"), 5001))
    begun = time.monotonic()
    with inside(hosts.of["here"]), server, socket.create_connection((hosts.address("there"), 5001)) as client:
        assert time.monotonic() - begun >= 0.1
        assert client.getsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, 5) == b"cubic"


def test_without_jitter_datagrams_come_in_order_and_with_it_they_do_not(hosts, pair):
    assert crossed(*pair) == list(range(SENT))
    hosts.set_way("here", "there", Way(5, jitter_ms=30))
    came = crossed(*pair)
    assert sorted(came) == list(range(SENT))
    assert came != sorted(came)


@pytest.mark.slow
def test_a_share_is_lost(hosts, pair):
    hosts.set_way("here", "there", Way(loss=0.5))
    assert 0.3 * SENT < len(crossed(*pair)) < 0.7 * SENT


def test_the_hosts_of_a_region_share_a_cap_and_a_queue():
    frames = Frames(["us", "us", "eu"], random.Random(1))
    link = frames.links["us", "eu"]
    link.way = Way(delay_ms=100, mbit=1, queue_ms=25)
    for source, target in ((0, 2), (1, 2), (0, 2), (1, 2), (0, 1), (2, 0)):
        frames.take(0.0, source, hardware_address(target).ljust(14 + 1250))  # 10 ms at the cap
    arrivals = [[port for port, _ in frames.due(at_s)] for at_s in (0, 0.109, 0.111, 0.121, 0.131, 9)]
    assert arrivals == [[1, 0], [], [2], [2], [2], []]
    assert (link.packets, link.bytes, link.dropped) == (3, 3750, 1)


def test_each_direction_counts_its_ip_bytes(hosts, pair):
    forth, back = hosts.traffic("here", "there"), hosts.traffic("there", "here")
    assert len(crossed(*pair, count=10)) == 10
    assert hosts.traffic("here", "there").bytes - forth.bytes == 10 * (20 + 8 + 1)
    assert hosts.traffic("there", "here") == back


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("nft"), reason="the command `nft` is not installed")
def test_a_firewall_admits_only_replies(hosts, pair):
    here, there = pair
    hosts.admit_only_replies("there")
    try:
        assert [crossed(here, there, 1), crossed(there, here, 1), crossed(here, there, 1)] == [[], [0], [0]]
    finally:
        hosts.nft("there", "flush ruleset")
