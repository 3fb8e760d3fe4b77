"""A member of a simulated pool that lies: it has valid keys and a valid certificate."""

from mpreg_core.frames.codec import encode_body, encode_frame
from mpreg_core.names import Endpoint
from mpreg_gossip_epidemic import messages as epidemic
from mpreg_node.kernel.actions import Transmit
from mpreg_node.wire.channels import CONTROL_CHANNEL
from mpreg_node.wire.seal import Sealer
from mpreg_testkit.sim.world import PORTS, address_of

POOL, LIAR, VICTIMS = "local:l-us-1", "c-us-1-1", ("c-us-1-2", "l-us-1")
ELSEWHERE = address_of(LIAR)


class Liar:
    """The member that lies, with all that it can send: in its own name by stream, and in any name by datagram."""

    def __init__(self, fed):
        self.world, self.node = fed.world, fed.world.nodes[LIAR]
        self.stack = self.node.core.state.stacks[POOL]
        self.others = [entry.member.id for entry in self.stack.table if entry.member.id != LIAR]
        self.told = 0

    def record(self, victim):
        """What a node says of itself now. The liar hears it before the others do."""
        return self.world.nodes[victim].core.state.stacks[POOL].table.member(victim)

    def send(self, frame, plane, lane, to):
        ends = tuple(Endpoint(each, PORTS[plane]) for each in to)
        self.world._do(self.node, [Transmit(ends, plane, lane, frame)])

    def tell(self, message, to=None):
        """One of core's own messages."""
        frame = encode_frame(CONTROL_CHANNEL, LIAR, encode_body(message))
        self.send(frame, "membership", "stream", to or self.others)

    def say(self, hosted, message, to=None):
        """A message of a strategy."""
        frame = encode_frame(hosted.channel, LIAR, encode_body(message))
        self.send(frame, hosted.plane, "stream", to or self.others)

    def say_as(self, name, hosted, message, to):
        frame = Sealer(hosted.channel, name, self.stack.keys).frame(encode_body(message))
        self.send(frame, hosted.plane, "datagram", to)

    def gossip(self, *items):
        self.say(self.stack.gossip, epidemic.News(tuple(epidemic.Carried(item, 1) for item in items)))
