"""What one frame costs inside a node: decoded, dispatched to its machine and answered, without sockets."""

import time

import pytest

from mpreg_client.wire.frames import TO_CLIENT, ClientHello, ClientRequest, Handled, Offer
from mpreg_core.api.clusters import Coordinates
from mpreg_core.frames.codec import CLIENT_CHANNEL, FrameEncoder, MessageDecoder, decode_frame
from mpreg_core.limits import PROTOCOL_VERSION
from mpreg_core.names import Endpoint
from mpreg_core.units import NS_PER_S
from mpreg_node.kernel.actions import Transmit
from mpreg_node.kernel.bindings import NodeSettings
from mpreg_testkit import World
from mpreg_testkit.sim.world import PORTS, address_of

pytestmark = [pytest.mark.bench, pytest.mark.timeout(300)]

ROUNDS, FRAMES = 7, 20_000
GOAL_US = 15.0
GOAL_REQUEST_US = 35.0


class Tapped(World):
    """Keeps what its nodes send: (from, to, plane, frame)."""

    def __init__(self, seed):
        super().__init__(seed)
        self.sent = []

    def _transmit(self, node, action):
        self.sent += [(node.id, endpoint.host, action.plane, action.frame) for endpoint in action.to]
        super()._transmit(node, action)


def pair(parts):
    """A hub and a cluster node that know each other."""
    world = Tapped(1)
    for node, tier, parent in (("hub", "local", None), ("node", "cluster", "hub")):
        settings = NodeSettings(
            id=node,
            federation="bench",
            tier=tier,
            region="here",
            address=address_of(node),
            started_ms=0,
            seed=0,
            home_hub=parent,
            home_address=address_of(parent) if parent else None,
            coordinates=Coordinates(0.0, 0.0),
            version="1",
        )
        world.add(settings, parts)
    world.run(10)
    return world


def is_answered(world, source, target, plane, frame):
    """The actions of a node on this frame, if it sends one back and does nothing else."""
    core = world.nodes[target].core
    actions = core.on_frames(world.now_ns, plane, Endpoint(source, PORTS[plane]), (frame,), "datagram")
    return len(actions) == 1 and isinstance(actions[0], Transmit)


def test_a_ping_costs_under_5x_its_goal(figure, default_parts):
    world = pair(default_parts)
    sent = [each for each in world.sent if each[2] == "membership" and is_answered(world, *each)]
    source, target, plane, frame = sent[-1]
    core, endpoint = world.nodes[target].core, Endpoint(source, PORTS[plane])
    costs = []
    for _ in range(ROUNDS):
        begun = time.perf_counter()
        for number in range(FRAMES):
            core.on_frames(world.now_ns + number * 1_000, plane, endpoint, (frame,), "datagram")
        costs.append((time.perf_counter() - begun) / FRAMES * 1e6)
    figure("a frame through NodeCore, decoded, dispatched and answered", "µs", GOAL_US, costs)


def test_a_request_between_clients_costs_under_5x_its_goal(figure, default_parts):
    """The hub's part of a request: two frames in, two out, and when to wake next."""
    core, now_ns = pair(default_parts).nodes["hub"].core, 20 * NS_PER_S
    asking, serving = (Endpoint("127.0.0.1", port) for port in (50_001, 50_002))
    to_hub, to_client = FrameEncoder(CLIENT_CHANNEL, "client"), MessageDecoder(TO_CLIENT)

    def says(client, message):
        sent = core.on_frames(now_ns, "routing", client, (to_hub.encode(message),))
        return [action.frame for action in sent if isinstance(action, Transmit) and action.to == (serving,)]

    for client in (asking, serving):
        says(client, ClientHello("bench", 1, protocol=PROTOCOL_VERSION))
    says(serving, Offer(1, "bench"))
    costs = []
    for _ in range(ROUNDS):
        asked = [to_hub.encode(ClientRequest(number, "bench", b"1", 5_000)) for number in range(FRAMES)]
        spent = 0.0
        for frame in asked:
            now_ns += 50_000
            begun = time.perf_counter()
            call = core.on_frames(now_ns, "routing", asking, (frame,))[-1]
            core.next_deadline()
            spent += time.perf_counter() - begun
            handled = to_hub.encode(Handled(to_client.decode(decode_frame(call.frame).body).call, "", b"2"))
            begun = time.perf_counter()
            core.on_frames(now_ns, "routing", serving, (handled,))
            core.next_deadline()
            spent += time.perf_counter() - begun
        costs.append(spent / FRAMES * 1e6)
    figure("a client's request through a hub, to another client and back", "µs", GOAL_REQUEST_US, costs)
