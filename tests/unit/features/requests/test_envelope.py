"""Each request arrives with its own envelope, whichever way it takes. The tests find the fields themselves."""

import msgspec
import pytest
from envelopes import envelope, value
from fleets import with_defaults
from msgspec import inspect, structs
from played import ME
from played_requests import RequestHub, attempts_in
from services import Services

from mpreg_client.wire.frames import ClientRequest, InstanceScope
from mpreg_core.units import NS_PER_MS
from mpreg_node.features.requests.lifecycle.frames import NO_ENVELOPE, FlowKey, RequestFrame, Waypoint
from mpreg_node.features.requests.lifecycle.requests import HOP_RESERVE_NS

HOP_MS = HOP_RESERVE_NS // NS_PER_MS


def ask(requests, service, sent, **how):
    fields = structs.asdict(sent)
    requests.ask(lambda _: None, service, fields.pop("payload"), fields.pop("budget_ms") * NS_PER_MS, **fields, **how)


# Each source sends a request, and returns the hub's output and the envelope to expect.


def from_program(hub, number, service):
    return hub.does(lambda requests: ask(requests, service, envelope(number))), envelope(number)


def from_client(hub, number, service, **how):
    """The hub sets the name and the identity, whatever the client's envelope has."""
    session = hub.core.clients.sessions[ME]
    session.principal = verified = envelope(number + 1).identity
    done = hub.says(ME, ClientRequest.of(number, service, envelope(number), **how))
    return done, structs.replace(envelope(number), client=session.name, identity=verified)


def from_client_shortcut(hub, number, service):
    return from_client(hub, number, service, scope=InstanceScope("l-us-1"))


def from_node(hub, number, service, **how):
    sent = envelope(number)
    frame = RequestFrame.of(f"r{number}", FlowKey(service), sent, ("r-us",), budget_ms=sent.budget_ms + HOP_MS, **how)
    return hub.is_asked("r-us", frame), sent


def to_relay(hub, number, service):
    return from_node(hub, number, service, route=(Waypoint("b", "b", 9),))


def carried(hub, attempt):
    """Return the envelope of an attempt. A handler of the hub gets the time that is left as a deadline."""
    if hasattr(attempt, "deadline_ns"):
        return structs.replace(attempt.envelope(), budget_ms=(attempt.deadline_ns - hub.now_ns) // NS_PER_MS)
    return attempt.envelope()


@pytest.mark.slow
@pytest.mark.parametrize("service", ["own", "pay", "mine"], ids=["client", "node", "handler"])
@pytest.mark.parametrize("source", [from_program, from_client, from_client_shortcut, from_node, to_relay])
def test_a_hub_passes_on_every_field_in_every_attempt(federation, source, service):
    hub, retries = RequestHub(federation), 0
    for number in range(1, 10):
        done, expected = source(hub, number, service)
        ((to, first),) = attempts_in(done)
        assert carried(hub, first) == expected
        for _, second in attempts_in(hub.ends(to, first, "no_route", delivered=False)):
            assert carried(hub, second) == expected
            retries += 1
    assert retries == 9 or service == "mine" or source is to_relay


@pytest.mark.slow
def test_a_hedged_request_has_every_field(federation):
    hub = RequestHub(federation)
    _, expected = from_client(hub, 1, "pay", idempotent=True, hedge_ms=5)
    ((_, second),) = attempts_in(hub.passes(5))
    assert second.envelope() == structs.replace(expected, budget_ms=expected.budget_ms - 5)


@pytest.mark.slow
def test_an_application_in_another_region_gets_every_field_along_the_tree_and_by_shortcut():
    planet, calls = Services(with_defaults), []
    planet.place("l-eu-1")
    planet.world.nodes["l-eu-1"].handlers["pay"] = lambda invoke: calls.append(invoke) or ("", b"1")
    sent = [envelope(number) for number in range(60)]
    for each in sent:
        planet.world.command("l-us-1", lambda core, each=each: ask(core.requests, "pay", each))
        planet.world.run(0.05)
    planet.world.run(1)
    assert {len(it.path) for it in calls} == {2, 4}
    arrived = {it.payload: structs.replace(it.envelope(), budget_ms=0) for it in calls}
    assert arrived == {it.payload: structs.replace(it, budget_ms=0) for it in sent}


@pytest.mark.parametrize("number", [1, 2])
def test_a_frame_carries_every_field_of_the_flow_key(number):
    flow = value(inspect.type_info(FlowKey), "", number)
    sent = msgspec.msgpack.encode(RequestFrame.of("x", flow, NO_ENVELOPE, ("a",)))
    travelling = structs.replace(flow, is_own=False, is_proxied=False)
    assert msgspec.msgpack.decode(sent, type=RequestFrame).flow() == travelling
