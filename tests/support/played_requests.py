"""A hub whose neighbours and clients are played by the test, and random request traffic for it."""

from msgspec import structs
from played import FRAMES, FROM_NODE, HELLO, ME, TO_NODE, Desk

from mpreg_client.wire.frames import Call, CancelRequest, ClientRequest, Handled, InstanceScope, Offer
from mpreg_core.contracts.events import BreakerChanged, Occurrence, RequestDone, RequestPassed
from mpreg_core.frames.codec import CLIENT_CHANNEL, FrameEncoder, decode_frame
from mpreg_core.names import Endpoint
from mpreg_core.units import NS_PER_MS
from mpreg_node.features.requests.lifecycle.frames import CancelFrame, ReplyFrame, RequestFrame
from mpreg_node.kernel.actions import Invoke, Transmit
from mpreg_node.wire.channels import REQUEST_CHANNEL

SERVERS = Endpoint("127.0.0.1", 50_002), Endpoint("127.0.0.1", 50_003)
DECODERS = {CLIENT_CHANNEL: FROM_NODE, REQUEST_CHANNEL: FRAMES}
CODES = "handler_failed", "overloaded", "unavailable", "no_route", "not_found", "timeout", "invalid"


class RequestHub(Desk):
    """The clients `SERVERS` serve `own`, the nodes `a` and `b` serve `pay`, and the hub's program serves `mine`."""

    def __init__(self, federation):
        super().__init__(federation)
        self.core.requests.shortcuts.queries.send = lambda *_: None
        self.does(lambda _: self.core.registry.serve("mine"))
        self.says(ME, HELLO)
        for server in SERVERS:
            self.says(server, HELLO, Offer(1, "own"))

    def seen(self, actions):
        """Return (to, message) for its requests, its replies and its events about them, in order."""
        assert self.core.state.core_errors.last is None
        found = [("caller", outcome.reply) for outcome in self.told]
        self.told.clear()
        for action in actions:
            if isinstance(action, Invoke):
                found.append(("handler", action))
            elif isinstance(action, Occurrence) and isinstance(
                action.event, RequestDone | RequestPassed | BreakerChanged
            ):
                found.append(("observer", action.event))
            elif isinstance(action, Transmit) and action.plane == "routing" and action.lane == "stream":
                envelope = decode_frame(action.frame)
                if envelope.channel in DECODERS:
                    found.append((action.to[0], DECODERS[envelope.channel].decode(envelope.body)))
        return found

    def says(self, source, *messages):
        return self.seen(self.core.on_frames(self.now_ns, "routing", source, [*map(TO_NODE.encode, messages)]))

    def passes(self, ms):
        found, end_ns = [], self.now_ns + ms * NS_PER_MS
        while (due_ns := self.core.next_deadline()) <= end_ns:
            self.now_ns = max(self.now_ns, due_ns)
            found += self.seen(self.core.on_deadline(self.now_ns))
        self.now_ns = end_ns
        return found

    def ends(self, to, attempt, code="", *, delivered=True, message=""):
        """The destination of an attempt replies."""
        if isinstance(attempt, Call):
            return self.says(to, Handled(attempt.call, code, b"2", message, delivered))
        if isinstance(attempt, Invoke):
            return self.seen(self.core.on_handled(self.now_ns, attempt.call, code, b"2", message, delivered=delivered))
        reply = ReplyFrame(
            id=attempt.id,
            code=code,
            payload=b"2",
            where=to.host,
            path=attempt.path,
            message=message,
            delivered=delivered,
        )
        return self.is_asked(to.host, reply)


def attempts_in(done):
    return [(to, it) for to, it in done if isinstance(it, Call | Invoke | RequestFrame)]


def random_input(rng, number, sent, error_share):
    """Return a function that gives a hub one input. `sent` are its attempts that have no reply yet."""
    if sent and rng.random() < 0.55:
        to, attempt = sent.pop(rng.randrange(len(sent)))
        if rng.random() > error_share * (4 if to == SERVERS[0] else 1):
            return lambda hub: hub.ends(to, attempt)
        if isinstance(attempt, RequestFrame) and rng.random() < 0.1:
            unsent = FrameEncoder(REQUEST_CHANNEL, "l-us-1").encode(attempt)
            return lambda hub: hub.seen(hub.core.on_unsent(hub.now_ns, to, unsent))
        code, delivered = rng.choice(CODES), rng.random() < 0.6
        message = "the node is draining" if code == "unavailable" and rng.random() < 0.5 else "no"
        return lambda hub: hub.ends(to, attempt, code, delivered=delivered, message=message)
    service, server = rng.choice(("own", "own", "pay", "pay", "mine")), rng.choice(SERVERS)
    budget_ms, hedge_ms = rng.choice((20, 1500, 1500)), rng.choice((0, 0, 0, 2))
    how = {"idempotent": bool(hedge_ms) or rng.random() < 0.5, "trace": rng.choice(("", f"t{number}"))}
    scope, target = rng.choice((None, InstanceScope("l-us-1"))), rng.choices((None, "a", "l-us-1"), (10, 1, 1))[0]
    request = ClientRequest(number, service, b"1", budget_ms, hedge_ms=hedge_ms, scope=scope, target=target, **how)
    frame = RequestFrame(
        id=f"r{number}", service=service, payload=b"1", path=("x", "r-us"), hops_left=6, budget_ms=budget_ms,
        hedge_ms=hedge_ms, hub="l-us-1", client="far", is_retry=rng.random() < 0.1, **how,
    )  # fmt: skip
    earlier, ms, serves = number - rng.randrange(8), rng.choices((3, 350), (40, 1))[0], rng.random() < 0.7
    inputs = {
        lambda hub: hub.says(ME, request): 10,
        lambda hub: hub.is_asked("r-us", frame): 10,
        lambda hub: hub.does(lambda it: it.ask(hub.tell, service, b"1", budget_ms * NS_PER_MS, **how)): 4,
        lambda hub: hub.passes(ms): 6,
        lambda hub: hub.says(ME, CancelRequest(earlier)): 1,
        lambda hub: hub.is_asked("r-us", CancelFrame(f"r{earlier}")): 1,
        lambda hub: hub.is_asked("r-us", structs.replace(frame, id=f"r{earlier}")): 1,
        lambda hub: hub.says(server, Offer(1, "own", serves)): 0.3,
        lambda hub: hub.says(server, HELLO, Offer(1, "own")): 0.1,
        lambda hub: hub.says(ME, HELLO): 0.1,
        lambda hub: hub.loses("a"): 0.1,
    }
    return rng.choices([*inputs], inputs.values())[0]
