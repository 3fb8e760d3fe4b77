"""A local hub of a small federation, which gets frames from strangers. It is the real node, with real strategies."""

from mpreg_client.wire.frames import ClientHello
from mpreg_core import NS_PER_MS, PLANES, CoreFailed, Endpoint, Lane, Occurrence, StrategyFailed
from mpreg_core.frames.codec import CLIENT_CHANNEL, encode_body, encode_frame
from mpreg_core.limits import PROTOCOL_VERSION, WIRE_VERSION
from mpreg_node.kernel.actions import Action, WriteRecord
from mpreg_testkit import Fleet, installed_parts

HUB, MEMBER = "us-east-1", "us-east-1-c1"
SENDERS = (Endpoint(MEMBER, 1), Endpoint("us-east", 1), Endpoint("127.0.0.1", 1), Endpoint("other", 1))
DATAGRAM = 4
"""This bit of an input's first byte: the frame comes as a datagram. The two lowest ones name the plane."""

FROM_CLIENT = 2 << 3 | PLANES.index("routing")
"""The two bits above say who sent it. One of them is a client, which has said hello."""


class WholeNode:
    """Takes one frame after the other, a millisecond apart. The first byte of each says how it comes."""

    def __init__(self, *strategies: str) -> None:
        fleet = Fleet.of_shape(installed_parts(*strategies), 1, 1, 1, 2)
        fleet.world.run_until(fleet.is_whole, 30)
        self.fleet = fleet
        self.core = fleet.world.nodes[HUB].core
        self.now_ns = fleet.world.now_ns
        hello = encode_body(ClientHello("sim", WIRE_VERSION, protocol=PROTOCOL_VERSION))
        self(bytes([FROM_CLIENT]) + encode_frame(CLIENT_CHANNEL, "client", hello))

    def __call__(self, data: bytes) -> None:
        if len(data) < 2:
            return
        how, core = data[0], self.core
        self.now_ns += NS_PER_MS
        plane, sender = PLANES[how & 3], SENDERS[how >> 3 & 3]
        lane: Lane = "datagram" if how & DATAGRAM else "stream"
        self.carry_out(core.on_frames(self.now_ns, plane, sender, (data[1:],), lane))
        if core.next_deadline() <= self.now_ns:
            self.carry_out(core.on_deadline(self.now_ns))

    def carry_out(self, actions: list[Action]) -> None:
        """Write what is to be written, and refuse to go on if anything raised."""
        waiting: list[Action] = list(actions)
        while waiting:
            action = waiting.pop(0)
            if isinstance(action, Occurrence) and isinstance(action.event, CoreFailed | StrategyFailed):
                raise AssertionError(str(action.event)) from self.core.state.core_errors.last
            if isinstance(action, WriteRecord):
                waiting += self.core.on_persisted(self.now_ns, action.journal, action.token)
