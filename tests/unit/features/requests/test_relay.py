"""A hub on the path of a stream, with its neighbours and clients played by the test."""

import pytest
from played import FROM_NODE, HELLO, ME
from played_requests import SERVERS, RequestHub

from mpreg_client.wire.frames import Answer, Call, CancelCall, ClientRequest, Offer, Part
from mpreg_client.wire.parts import GO_AWAY, INTERRUPTED, PATH_IDLE_S
from mpreg_core.frames.codec import CLIENT_CHANNEL, MessageDecoder, decode_frame
from mpreg_core.names import PARTS, Endpoint
from mpreg_core.units import NS_PER_MS, NS_PER_S
from mpreg_node.features.requests.lifecycle.frames import CancelFrame, PartFrame, ReplyFrame, RequestFrame, RoomFrame
from mpreg_node.features.requests.streams.open_attempts import SETTLED_NS
from mpreg_node.kernel.actions import Invoke, PassPart, Transmit
from mpreg_node.wire.channels import REQUEST_CHANNEL

DECODERS = {
    CLIENT_CHANNEL: FROM_NODE,
    REQUEST_CHANNEL: MessageDecoder((RequestFrame, ReplyFrame, CancelFrame, PartFrame, RoomFrame)),
}
ABOVE = "r-us"
IDLE_MS = round(PATH_IDLE_S * 1000)


class StreamHub(RequestHub):
    """It also shows parts. A node is named by its id, and a client by its endpoint."""

    def seen(self, actions):
        assert self.core.state.core_errors.last is None
        found = [("program", outcome.reply) for outcome in self.told]
        self.told.clear()
        for action in actions:
            if isinstance(action, Invoke | PassPart):
                found.append(("program", action))
            elif isinstance(action, Transmit) and (envelope := decode_frame(action.frame)).channel in DECODERS:
                to = action.to[0] if envelope.channel == CLIENT_CHANNEL else action.to[0].host
                found.append((to, DECODERS[envelope.channel].decode(envelope.body)))
        return found

    def opens(self, service, request_id="s", **more):
        """The hub above hands a stream on. Return where it goes, and as what."""
        fields = {"path": ("x", ABOVE), "hops_left": 6, "budget_ms": 2000, "credit": 100, **more}
        (sent,) = self.is_asked(ABOVE, RequestFrame(id=request_id, service=service, payload=b"1", **fields))
        return sent

    def accepted(self, *, has_items, request_id="s", **more):
        """Return the client that has accepted a stream of `own`, and its call."""
        server, call = self.opens("own", request_id, **more)
        sent = self.says(server, Part(call.call, b"first", has_items))
        assert sent == [(ABOVE, PartFrame(request_id, b"first", has_items))]
        return server, call

    def backend(self, server):
        return self.core.requests.locator.planner.find("own", str(server))

    def load(self, server):
        """Return the calls at a client that wait for their answer, and those that stream."""
        return self.backend(server).active, self.backend(server).streaming


@pytest.fixture
def hub(federation):
    return StreamHub(federation)


def codes(done):
    return [(to, it.code) for to, it in done if isinstance(it, ReplyFrame | Answer)]


@pytest.mark.parametrize("has_items", [True, False])
def test_parts_pass_between_two_nodes_in_both_directions(hub, has_items):
    below, _ = hub.opens("pay")
    part = PartFrame("s", b"x", has_items)
    assert hub.is_asked(below, part) == [(ABOVE, part)]
    assert hub.is_asked(ABOVE, part) == [(below, part)]
    assert hub.is_asked(below, part) == [(ABOVE, part)]


def test_parts_pass_between_two_clients(hub):
    ((server, call),) = hub.says(ME, ClientRequest(7, "own", b"1", 1000, credit=100))
    assert hub.says(server, Part(call.call, b"down", True)) == [(ME, Part(7, b"down", True))]
    assert hub.says(ME, Part(7, b"up", True)) == [(server, Part(call.call, b"up", True))]
    assert codes(hub.ends(server, call)) == [(ME, "")]


def test_parts_pass_between_the_caller_and_the_handler_of_its_own_program(hub):
    ((_, invoke),) = hub.does(lambda it: it.ask(hub.tell, "mine", b"1", NS_PER_S, credit=100))
    down = hub.does(lambda it: it.parts.from_instance(invoke.call, b"down", True))
    up = hub.does(lambda it: it.parts.from_caller(invoke.call, b"up", False))
    assert down == [("program", PassPart(invoke.call, b"down", True, is_for_handler=False))]
    assert up == [("program", PassPart(invoke.call, b"up", False, is_for_handler=True))]


def test_a_late_or_early_part_goes_nowhere(hub):
    part = PartFrame("s", b"x", True)
    assert hub.is_asked(ABOVE, part) == hub.is_asked("a", part) == [], "the call is unknown"
    below, _ = hub.opens("pay")
    assert hub.is_asked(ABOVE, part) == [], "no instance has accepted it"
    assert hub.is_asked("b" if below == "a" else "a", part) == [], "it went to the other node"
    assert hub.is_asked(below, part) == [(ABOVE, part)]
    assert hub.is_asked(ABOVE, PartFrame("s", GO_AWAY)) == [], "only a caller can take another path"


@pytest.mark.parametrize(("credit", "parts"), [(0, 0), (1, 1)])
def test_only_a_request_with_credit_takes_parts(hub, credit, parts):
    below, _ = hub.opens("pay", credit=credit)
    assert len(hub.is_asked(below, PartFrame("s", b"x", True))) == parts


def test_an_accepted_call_outlasts_its_deadline_until_its_instance_is_silent(hub):
    server, call = hub.accepted(has_items=False)
    assert codes(hub.passes(5000)) == []
    assert hub.says(server, Part(call.call, b"probe")) == [(ABOVE, PartFrame("s", b"probe"))]
    assert codes(hub.passes(IDLE_MS - 100)) == []
    assert codes(hub.passes(1200)) == [(ABOVE, INTERRUPTED.code)]
    assert (len(hub.core.requests), hub.load(server)) == (0, (0, 0))


def test_the_loss_of_the_next_node_interrupts_an_accepted_call_and_names_that_node(hub):
    below, _ = hub.opens("pay", idempotent=True)
    hub.is_asked(below, PartFrame("s", b"x"))
    ((to, reply),) = hub.loses(below)
    assert (to, reply.code, reply.where) == (ABOVE, INTERRUPTED.code, below)


@pytest.mark.parametrize("passed", ["no item", "an item of the instance", "an item of the caller"])
def test_a_failed_call_goes_to_another_instance_only_until_an_item_has_passed(hub, passed):
    server, call = hub.accepted(has_items=passed == "an item of the instance", idempotent=True)
    hub.is_asked(ABOVE, PartFrame("s", b"x", passed == "an item of the caller"))
    ((to, sent),) = hub.ends(server, call, "unavailable", delivered=False)
    if passed == "no item":
        assert ({to, server}, type(sent)) == (set(SERVERS), Call)
    else:
        assert (to, sent.code) == (ABOVE, "unavailable")


def test_a_draining_hub_asks_only_the_calls_that_pass_through_to_take_another_path(hub):
    below, _ = hub.opens("pay", "through")
    hub.is_asked(below, PartFrame("through", b"x"))
    hub.accepted(has_items=True, request_id="ends-here")
    ((below, frame),) = hub.says(ME, ClientRequest(7, "pay", b"1", 1000, credit=100))
    hub.is_asked(below, PartFrame(frame.id, b"x"))
    assert hub.passes(1100) == []
    hub.does(lambda _: hub.core.state.set_phase("draining"))
    assert [it for it in hub.passes(1000) if isinstance(it[1], Part | PartFrame)] == [
        (ABOVE, PartFrame("through", GO_AWAY))
    ]


def test_a_closed_connection_ends_only_the_streams_of_that_nodes_own_program(hub):
    for request_id, more in {
        "own": {"path": (ABOVE,)},
        "of-a-client": {"path": (ABOVE,), "client": "c"},
        "relayed": {},
    }.items():
        hub.accepted(has_items=True, request_id=request_id, **more)
    hub.opens("own", "unary", path=(ABOVE,), credit=0)
    assert hub.does(lambda it: it.on_closed(Endpoint("a", 9))) == []
    done = hub.does(lambda it: it.on_closed(Endpoint(ABOVE, 9)))
    assert [(it.id, it.code) for _, it in done if isinstance(it, ReplyFrame)] == [("own", INTERRUPTED.code)]


@pytest.mark.parametrize("sender", ["instance", "caller"])
def test_a_call_counts_as_streaming_from_its_first_item_until_its_end(hub, sender):
    server, call = hub.accepted(has_items=False)
    assert hub.load(server) == (1, 0)
    if sender == "instance":
        hub.says(server, Part(call.call, b"x", True))
    else:
        hub.is_asked(ABOVE, PartFrame("s", b"x", True))
    assert hub.load(server) == (0, 1)
    hub.ends(server, call)
    assert hub.load(server) == (0, 0)


def test_a_resumed_call_counts_for_the_service_that_it_has_opened(hub):
    server, private = SERVERS[0], f"{PARTS}0123.own"
    hub.says(server, Offer(2, private))
    _, call = hub.opens(private)
    assert hub.says(server, Part(call.call, b"x")) == [(ABOVE, PartFrame("s", b"x"))]
    assert hub.load(server) == (0, 1)
    hub.ends(server, call)
    assert hub.load(server) == (0, 0)


def test_a_part_for_a_client_that_has_left_goes_nowhere(hub):
    ((server, call),) = hub.says(ME, ClientRequest(7, "own", b"1", 1000, credit=100))
    hub.says(server, Part(call.call, b"x", True))
    hub.says(ME, HELLO)  # another program has this port now
    assert hub.says(server, Part(call.call, b"y", True)) == []


def test_a_caller_can_cancel_a_stream_after_its_deadline(hub):
    server, call = hub.accepted(has_items=True)
    hub.passes(5000)
    assert hub.is_asked(ABOVE, CancelFrame("s")) == [(server, CancelCall(call.call))]
    assert (len(hub.core.requests), hub.load(server)) == (0, (0, 0))


def test_a_stream_without_items_counts_as_idle_once_a_later_call_has_overtaken_it(hub):
    hub.says(SERVERS[1], Offer(2, "own", False))
    server, _ = hub.accepted(has_items=False)
    hub.passes(900)
    assert hub.load(server) == (1, 0), "it may be waiting for a slot inside its instance"
    hub.accepted(has_items=True, request_id="later")
    hub.passes(200)
    assert hub.load(server) == (0, 2)


def test_a_stream_without_items_counts_as_idle_once_it_has_settled(hub):
    server, _ = hub.accepted(has_items=False)
    hub.passes(SETTLED_NS // NS_PER_MS - 10)
    assert hub.load(server) == (1, 0)
    hub.passes(20)
    assert hub.load(server) == (0, 1)


def test_a_stream_counts_as_quiet_while_it_has_no_items(hub):
    server, call = hub.accepted(has_items=True)
    backend, quiet = hub.backend(server), []
    for has_items in (True, True, False, False):
        hub.passes(SETTLED_NS // NS_PER_MS * 2 // 3)
        hub.says(server, Part(call.call, b"x", has_items))
        quiet.append(backend.quiet)
    hub.ends(server, call)
    assert [*quiet, backend.quiet] == [0, 0, 0, 1, 0]


def test_a_quiet_stream_is_no_longer_so_after_its_first_item(hub):
    server, call = hub.accepted(has_items=False)
    hub.passes(SETTLED_NS // NS_PER_MS + 10)
    assert hub.backend(server).quiet == 1
    hub.says(server, Part(call.call, b"x", True))
    hub.passes(1000)
    assert hub.backend(server).quiet == 0


def test_a_stream_that_times_out_before_its_first_item_frees_its_slot(hub):
    server, call = hub.accepted(has_items=False)
    assert codes(hub.ends(server, call, "timeout")) == [(ABOVE, "timeout")]
    assert hub.load(server) == (0, 0)


def test_a_hub_tells_a_node_that_it_has_refused_of_free_slots_once_and_then_that_it_is_alive(hub):
    hub.says(SERVERS[0], Offer(2, "one", concurrency=1))
    server, call = hub.opens("one", "first", credit=0)
    frame = RequestFrame("second", "one", b"1", (ABOVE,), 6, 2000, may_spill=True)
    refusals = [it for _, it in hub.is_asked(ABOVE, frame) + hub.passes(300) if isinstance(it, ReplyFrame)]
    assert [(it.id, it.shed) for it in refusals] == [("second", "busy")]
    hub.ends(server, call)
    notices = [it for it in hub.passes(500) if isinstance(it[1], RoomFrame)]
    assert notices == [(ABOVE, RoomFrame("one", slots)) for slots in (1, 0, 0)]


def test_a_node_whose_request_is_refused_for_good_gets_no_notices(hub):
    hub.says(SERVERS[0], Offer(2, "one", concurrency=1))
    server, call = hub.opens("one", "first", credit=0)
    done = hub.is_asked(ABOVE, RequestFrame("second", "one", b"1", (ABOVE,), 6, 200)) + hub.passes(300)
    assert [(it.id, it.shed) for _, it in done] == [("second", "full")]
    hub.ends(server, call)
    assert hub.passes(500) == []


def test_a_late_first_item_gives_no_latency_if_a_later_call_has_overtaken_it(hub):
    hub.says(SERVERS[1], Offer(2, "own", False))
    server, call = hub.accepted(has_items=False)
    hub.passes(900)
    hub.says(server, Part(call.call, b"x", True))
    _, later = hub.accepted(has_items=True, request_id="later")
    hub.passes(300)
    hub.ends(server, later), hub.ends(server, call)
    assert max(hub.backend(server).latency_ns, *hub.backend(server).latencies_ns) < NS_PER_MS


@pytest.mark.parametrize(("wanted", "stays"), [("one", True), ("two", False)])
def test_a_request_competes_for_a_slot_only_if_another_node_waits_for_the_same_service(hub, wanted, stays):
    def is_refused(sender, request_id, service, **more):
        frame = RequestFrame(request_id, service, b"1", (sender,), 6, 2000, may_spill=True, **more)
        return any(isinstance(it, ReplyFrame) for _, it in hub.is_asked(sender, frame) + hub.passes(100))

    for service in ("one", "two"):
        hub.says(SERVERS[0], Offer(2, service, concurrency=1))
        hub.opens(service, service, credit=0)
    assert is_refused("a", "other", wanted)
    assert is_refused(ABOVE, "old", "one", queued_ms=200) != stays
