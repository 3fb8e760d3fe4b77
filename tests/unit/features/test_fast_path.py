"""A hub does the same with and without its fast path, whatever happens to the requests on it."""

from random import Random

import pytest
from msgspec import structs
from played import FRAMES, FROM_NODE, HELLO, ME, TO_NODE, Desk

from mpreg_client.wire.frames import Answer, Call, CancelRequest, ClientRequest, Handled, Offer
from mpreg_core.api.identity import Identity
from mpreg_core.contracts.events import Occurrence, RequestDone
from mpreg_core.frames.codec import CLIENT_CHANNEL, FrameEncoder, decode_frame
from mpreg_core.names import Endpoint
from mpreg_core.units import NS_PER_MS
from mpreg_node.features.clients.access import may_ask_until_ns
from mpreg_node.features.fast_path import FastPath
from mpreg_node.features.requests.frames import CancelFrame, ReplyFrame, RequestFrame
from mpreg_node.kernel.actions import Transmit
from mpreg_node.kernel.state import endpoint_of
from mpreg_node.wire.channels import REQUEST_CHANNEL

SERVERS = Endpoint("127.0.0.1", 50_002), Endpoint("127.0.0.1", 50_003)
DECODERS = {CLIENT_CHANNEL: FROM_NODE, REQUEST_CHANNEL: FRAMES}


class Hub(Desk):
    """The clients `SERVERS` serve `own`, and the nodes `a` and `b` serve `pay`."""

    def __init__(self, federation, *, is_fast=True):
        super().__init__(federation)
        if not is_fast:
            (fast_path,) = (each for each in self.core._features if isinstance(each, FastPath))
            fast_path._choose = lambda *_: (None, None)
        self.says(ME, HELLO)
        for server in SERVERS:
            self.says(server, HELLO, Offer(1, "own"))

    def seen(self, actions):
        """The requests and replies that it sends, and the outcomes that it reports."""
        assert self.core.state.core_errors.last is None
        found = [it.event for it in actions if isinstance(it, Occurrence) and isinstance(it.event, RequestDone)]
        for action in actions:
            if isinstance(action, Transmit) and action.plane == "routing" and action.lane == "stream":
                envelope = decode_frame(action.frame)
                if envelope.channel in DECODERS:
                    found.append((action.to[0], DECODERS[envelope.channel].decode(envelope.body)))
        return sorted(found, key=repr)

    def says(self, source, *messages):
        return self.seen(self.core.on_frames(self.now_ns, "routing", source, [*map(TO_NODE.encode, messages)]))

    def warm(self, service="own"):
        """Send requests until one takes the fast path, and give where it went."""
        for number in (1, 2):
            ((to, message),) = self.says(ME, ClientRequest(number, service, b"1", 5000))
        assert len(self.core.requests.young) == 1
        return to, message

    def passes(self, ms):
        found, end_ns = [], self.now_ns + ms * NS_PER_MS
        while (due_ns := self.core.next_deadline()) <= end_ns:
            self.now_ns = max(self.now_ns, due_ns)
            found += self.seen(self.core.on_deadline(self.now_ns))
        self.now_ns = end_ns
        return sorted(found, key=repr)


def step(rng, number, sent):
    """A random input of a hub. `sent` are its calls and requests that have no reply yet."""
    service, is_idempotent = rng.choice(("own", "pay")), rng.random() < 0.5
    frame = RequestFrame(
        id=f"r{number}", service=service, payload=b"1", path=("x", "r-us"), hops_left=6, budget_ms=1500,
        idempotent=is_idempotent, hub="l-us-1", client="far",
    )  # fmt: skip
    if sent and rng.random() < 0.5:
        to, message = sent.pop(rng.randrange(len(sent)))
        code, delivered = rng.choices([("", True), ("handler_failed", True), ("overloaded", False)], [30, 1, 1])[0]
        if isinstance(message, Call):
            return lambda hub: hub.says(to, Handled(message.call, code, b"2", "", delivered))
        reply = ReplyFrame(
            id=message.id, code=code, payload=b"2", where=to.host, path=message.path, delivered=delivered
        )
        return lambda hub: hub.is_asked(to.host, reply)
    earlier, ms = number - rng.randrange(8), rng.choices([1, 350], [30, 1])[0]
    return rng.choices(
        [
            lambda hub: hub.says(ME, ClientRequest(number, service, b"1", 1500, is_idempotent)),
            lambda hub: hub.is_asked("r-us", frame),
            lambda hub: hub.passes(ms),
            lambda hub: hub.says(ME, CancelRequest(earlier)),
            lambda hub: hub.is_asked("r-us", CancelFrame(f"r{earlier}")),
            lambda hub: hub.is_asked("r-us", structs.replace(frame, id=f"r{earlier}")),
        ],
        [10, 10, 5, 1, 1, 1],
    )[0]


@pytest.mark.parametrize("seed", range(6))
def test_a_hub_sends_and_reports_the_same_with_and_without_it(federation, seed):
    fast, plain = Hub(federation), Hub(federation, is_fast=False)
    rng, sent, young = Random(seed), [], 0
    for number in range(600):
        act = step(rng, number, sent)
        done = act(fast)
        assert done == act(plain)
        assert len(fast.core.requests) == len(plain.core.requests)
        sent += [it for it in done if isinstance(it, tuple) and isinstance(it[1], Call | RequestFrame)]
        young += bool(fast.core.requests.young)
    assert young > 200
    assert fast.passes(1600) == plain.passes(1600)
    assert fast.core.state.counters == plain.core.state.counters
    backends = [it for each in fast.core.requests._breakers.services.values() for it in each.backends.values()]
    assert (len(fast.core.requests), {backend.active for backend in backends}) == (0, {0})


def answers(done):
    return {
        it[1].number: (it[1].code, it[1].delivered)
        for it in done
        if isinstance(it, tuple) and isinstance(it[1], Answer)
    }


def test_a_request_ends_with_the_client_that_runs_it(federation):
    hub = Hub(federation)
    server, _ = hub.warm()
    assert answers(hub.seen(hub.core.on_closed(hub.now_ns, server)))[2] == ("unavailable", True)


def test_a_request_ends_with_the_connection_to_its_next_hop(federation):
    hub = Hub(federation)
    to, _ = hub.warm("pay")
    assert answers(hub.loses(to.host))[2] == ("no_route", True)


def test_a_request_that_was_never_sent_goes_elsewhere(federation):
    hub = Hub(federation)
    to, frame = hub.warm("pay")
    sent = FrameEncoder(REQUEST_CHANNEL, "l-us-1").encode(frame)
    ((other, again),) = hub.seen(hub.core.on_unsent(hub.now_ns, to, sent))
    assert again.id == frame.id
    assert other == endpoint_of(hub.core.state.address_of("a" if to.host == "b" else "b"), "routing")


def test_only_the_client_that_was_called_can_answer(federation):
    hub = Hub(federation)
    server, call = hub.warm()
    assert hub.says(ME, Handled(call.call, "", b"2")) == []
    assert answers(hub.says(server, Handled(call.call, "", b"2"))) == {2: ("", True)}


@pytest.mark.parametrize(
    ("role", "expires_ms", "code"), [("viewer", 0, "forbidden"), ("operator", 1, "unauthenticated")]
)
def test_a_cached_route_gives_no_access(federation, role, expires_ms, code):
    hub = Hub(federation)
    hub.warm()
    session = hub.core.clients.sessions[ME]
    session.identity = Identity("eye", role, expires_ms)
    session.may_ask_until_ns = may_ask_until_ns(session.identity)
    assert answers(hub.says(ME, ClientRequest(3, "own", b"1", 5000))) == {3: (code, False)}


def test_a_hub_that_drains_finishes_its_requests_and_takes_no_more(federation):
    hub = Hub(federation)
    server, call = hub.warm()
    hub.core.drain(hub.now_ns)
    assert len(hub.core.requests) == 2
    assert answers(hub.says(ME, ClientRequest(3, "own", b"1", 5000))) == {3: ("unavailable", False)}
    assert answers(hub.says(server, Handled(call.call, "", b"2"))) == {2: ("", True)}


def test_the_limit_of_a_host_counts_its_requests_too(federation, monkeypatch):
    monkeypatch.setattr("mpreg_node.features.requests.admission.REQUESTS_PENDING_MAX", 80)
    hub = Hub(federation)
    done = hub.says(ME, *(ClientRequest(number, "own", b"1", 5000) for number in range(50)))
    assert answers(done) == dict.fromkeys(range(40, 50), ("overloaded", False))
