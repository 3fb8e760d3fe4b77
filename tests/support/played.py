"""A real hub in a simulated federation whose neighbours or clients are played by the test."""

from fleets import formed
from restored import restored

from mpreg_client.wire.frames import TO_CLIENT, ClientHello, ClientRequest, Done, Offer
from mpreg_core.frames.codec import CLIENT_CHANNEL, FrameEncoder, MessageDecoder, decode_frame
from mpreg_core.limits import PROTOCOL_VERSION
from mpreg_core.names import Endpoint
from mpreg_core.units import NS_PER_MS, NS_PER_S
from mpreg_node.features.requests.lifecycle.frames import CancelFrame, ReplyFrame, RequestFrame
from mpreg_node.kernel.actions import Abandon, Invoke, Transmit
from mpreg_node.wire.channels import REQUEST_CHANNEL

FRAMES = MessageDecoder((RequestFrame, ReplyFrame, CancelFrame))


@restored
def _hub_above_two_servers(federation):
    fed = federation()
    fed.grow(regions=("us",), hubs=1, clusters=0)
    for node in ("a", "b"):
        fed.add(node, "cluster", "us", "l-us-1")
    assert fed.world.run_until(fed.complete, 20) < 20
    for node in ("a", "b"):
        fed.world.command(node, lambda core: core.registry.serve("pay"))
    fed.world.run(2)
    return fed


class Desk:
    """The hub `l-us-1` with its neighbours played by the test: `pay` is served by `a` and `b` below it."""

    def __init__(self, federation):
        self.told = []  # outcomes for its own callers
        self.tell = self.told.append
        self.fed = _hub_above_two_servers(federation)
        self.core = self.fed.world.nodes["l-us-1"].core
        self.now_ns = self.fed.world.now_ns

    def does(self, act):
        """What the node does upon a step: (to, frame) of requests, `Invoke`, and outcomes of its own callers."""
        self.core.step(self.now_ns)
        act(self.core.requests)
        return self.seen(self.core.finish())

    def seen(self, actions):
        assert self.core.state.core_errors.last is None
        found = []
        for action in actions:
            if isinstance(action, Transmit) and decode_frame(action.frame).channel == REQUEST_CHANNEL:
                found.append((action.to[0].host, FRAMES.decode(decode_frame(action.frame).body)))
            elif isinstance(action, Invoke):
                found.append(("handler", action))
            elif isinstance(action, Abandon):
                found.append(("handler", CancelFrame(action.call)))
        found += [("caller", outcome.reply) for outcome in self.told]
        self.told.clear()
        return found

    def is_asked(self, source, frame, host=""):
        """A neighbour hands a request on."""
        sent = FrameEncoder(REQUEST_CHANNEL, source).encode(frame)
        return self.seen(self.core.on_frames(self.now_ns, "routing", Endpoint(host or source, 9), [sent]))

    def asks(self, **more):
        """Its own program asks; gives the request's id and where it went first."""
        ((first, frame),) = self.does(lambda requests: requests.ask(self.tell, "pay", b"1", NS_PER_S, **more))
        return frame.id, first, "b" if first == "a" else "a"

    def finds_no_room(self, to, message):
        """What the node does when a frame of it was dropped, because too much waits for the endpoint."""
        frame = FrameEncoder(REQUEST_CHANNEL, "l-us-1").encode(message)
        return self.seen(self.core.on_unsent(self.now_ns, to, frame))

    def later(self, ms):
        self.now_ns += ms * NS_PER_MS
        return self.seen(self.core.on_deadline(self.now_ns))

    def hears(self, source, id, code="", *, delivered=True):
        reply = ReplyFrame(id=id, code=code, payload=b"2", where=source, path=(), delivered=delivered)
        return self.does(lambda requests: requests.on_reply(source, reply))

    def refuses(self, source, id):
        """This node refuses the request, and so does each that it goes to next: what comes then."""
        done = self.hears(source, id, "no_route", delivered=False)
        while done and done[0][0] != "caller":
            done = self.hears(done[0][0], id, "no_route", delivered=False)
        return done

    def loses(self, node):
        address = self.core.state.address_of(node)
        return self.does(lambda requests: requests.on_unreachable(Endpoint(address.host, address.routing)))


ME, OTHER = Endpoint("127.0.0.1", 50_001), Endpoint("127.0.0.1", 50_002)
HELLO = ClientHello("test", 1, protocol=PROTOCOL_VERSION)
TO_NODE, FROM_NODE = FrameEncoder(CLIENT_CHANNEL, "a client"), MessageDecoder(TO_CLIENT)


class Hub:
    """A local hub whose clients are played by the test."""

    def __init__(self, federation):
        self.fed = formed(federation, regions=("us",), hubs=1)
        self.node = self.fed.world.nodes["l-us-1"]
        self.core = self.node.core

    def hears(self, source, *messages):
        """What goes to clients at once, as (endpoint, message)."""
        frames = [TO_NODE.encode(message) for message in messages]
        return self.sent(self.core.on_frames(self.fed.world.now_ns, "routing", source, frames))

    def sent(self, actions):
        self.fed.world._do(self.node, [action for action in actions if not self.is_to_client(action)])
        return self.to_clients(actions)

    def to_clients(self, actions):
        assert self.core.state.core_errors.last is None
        return [
            (endpoint, FROM_NODE.decode(decode_frame(action.frame).body))
            for action in actions
            if self.is_to_client(action)
            for endpoint in action.to
        ]

    @staticmethod
    def is_to_client(action):
        return isinstance(action, Transmit) and decode_frame(action.frame).channel == CLIENT_CHANNEL

    def finds_no_room(self, to, message):
        """What goes to clients when a message to one of them was dropped, because too much waits for it."""
        frame = FrameEncoder(CLIENT_CHANNEL, "l-us-1").encode(message)
        return self.sent(self.core.on_unsent(self.fed.world.now_ns, to, frame))

    def passes(self, seconds):
        """What goes to clients while time passes, as (endpoint, message)."""
        world, seen = self.fed.world, []
        do = world._do

        def watched(node, actions):
            seen.extend(self.to_clients(actions))
            do(node, [action for action in actions if not self.is_to_client(action)])

        world._do = watched
        world.run(seconds)
        world._do = do
        return seen

    def serves(self, source, service):
        assert self.hears(source, HELLO, Offer(1, service))[-1] == (source, Done(1))

    def ask(self, source, service, **more):
        return self.hears(source, ClientRequest(7, service, b'"hi"', more.pop("budget_ms", 1000), **more))
