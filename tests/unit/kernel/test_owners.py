"""With TLS, a frame counts only if its sender is the owner of the certificate. Here, `l` speaks as the global hub."""

import pytest
from certified import Certified
from msgspec.structs import replace

from mpreg_core.api.identity import Identity
from mpreg_core.contracts.events import FrameDropped, Occurrence
from mpreg_core.frames.codec import FrameEncoder, MessageDecoder, decode_frame
from mpreg_core.limits import WIRE_VERSION
from mpreg_core.names import Endpoint
from mpreg_node.features.node_core import NodeCore
from mpreg_node.features.requests.lifecycle.frames import CancelFrame
from mpreg_node.kernel.actions import Transmit
from mpreg_node.kernel.frames import Goodbye, Hello, NodeHere, Refused, Welcome, WhoIsThere
from mpreg_node.wire.channels import CONTROL_CHANNEL, REQUEST_CHANNEL
from mpreg_testkit.conformance.stand_ins import Beat, Told

SAYS = "expected the certificate of node 'g', got that of node 'l'"
REFUSED = MessageDecoder((Refused,))


@pytest.fixture
def fed(federation):
    """`r` has joined `g`."""
    fed = federation(make_core=Certified)
    fed.add("g", "global", "us", None, secured=True)
    fed.add("r", "regional", "us", "g", secured=True)
    assert fed.world.run_until(fed.complete, 10) < 10
    fed.world.run(2)
    return fed


def hears(fed, host, source, plane, channel, message):
    """What `r` does if a host sends a message under a name: its actions, and (reason, detail) if it drops that."""
    frame = FrameEncoder(channel, source).encode(message)
    actions = fed.world.nodes["r"].core.on_frames(fed.world.now_ns, plane, Endpoint(host, 9), [frame])
    events = [action.event for action in actions if isinstance(action, Occurrence)]
    return actions, [(event.reason, event.detail) for event in events if isinstance(event, FrameDropped)]


def global_hub(fed, **other):
    return replace(fed.world.nodes["g"].core.state.own_record("global"), **other)


MESSAGES = {
    "a good-bye": (
        "membership",
        lambda fed, pool: (CONTROL_CHANNEL, Goodbye("global", global_hub(fed, status="left"))),
    ),
    "gossip": ("gossip", lambda fed, pool: (pool.gossip.channel, Told((), 1))),
    "a failure detector's": ("membership", lambda fed, pool: (pool.detector.channel, Beat(True))),
    "a request's": ("routing", lambda fed, pool: (REQUEST_CHANNEL, CancelFrame("x"))),
}


@pytest.mark.slow
@pytest.mark.parametrize(("plane", "message"), MESSAGES.values(), ids=MESSAGES)
def test_a_node_speaks_under_its_own_id_only(fed, plane, message):
    pool = fed.world.nodes["r"].core.state.stacks["global"]
    for name in ("g", ""):
        actions, dropped = hears(fed, "l", name, plane, *message(fed, pool))
        assert dropped == [("impostor", SAYS.replace("'g'", repr(name)))]
        assert len(actions) == 1
        fed.world.run(1.1)  # a reason is told once a second
    assert pool.table.member("g").status == "alive"
    assert hears(fed, "g", "g", plane, *message(fed, pool))[1] == []


@pytest.mark.slow
def test_who_answers_in_the_place_of_another_node_is_not_believed(fed):
    """Both sides leave the sender of this question and its answer empty, because two nodes may have one id."""
    answer = NodeHere(1, global_hub(fed))
    assert hears(fed, "l", "", "membership", CONTROL_CHANNEL, answer)[1] == [("impostor", SAYS)]
    assert hears(fed, "g", "", "membership", CONTROL_CHANNEL, answer)[1] == []
    assert hears(fed, "l", "", "membership", CONTROL_CHANNEL, WhoIsThere(1))[1] == []


@pytest.mark.slow
@pytest.mark.parametrize("name", ["l", "c"])
def test_a_node_joins_under_the_id_in_its_certificate_only_and_is_told_so(fed, name):
    """Whatever name is on the frame."""
    record = global_hub(fed, id="c", tier="local")
    hello = Hello("test", record, "regional", WIRE_VERSION, token=7)
    actions, dropped = hears(fed, "l", name, "membership", CONTROL_CHANNEL, hello)
    why = SAYS.replace("'g'", "'c'")
    assert dropped == [("impostor", why)]
    (refused,) = [REFUSED.decode(decode_frame(each.frame).body) for each in actions if isinstance(each, Transmit)]
    assert (refused.code, refused.reason, refused.token) == ("certificate", why, 7)
    assert fed.world.nodes["r"].core.state.stacks["regional:us"].table.get("c") is None


@pytest.mark.slow
@pytest.mark.parametrize(("plane", "message"), MESSAGES.values(), ids=MESSAGES)
def test_a_node_speaks_as_the_tier_in_its_certificate_only(fed, plane, message, monkeypatch):
    """Here, `g` has told the pool that it is the global hub."""
    pool = fed.world.nodes["r"].core.state.stacks["global"]
    monkeypatch.setitem(Certified.tiers, "g", "local")
    says = "the certificate of node 'g' is for the tier local, and the node claims to be global"
    assert hears(fed, "g", "g", plane, *message(fed, pool))[1] == [("impostor", says)]
    monkeypatch.setitem(Certified.tiers, "g", "global")
    assert hears(fed, "g", "g", plane, *message(fed, pool))[1] == []


def test_nobody_joins_or_leads_a_pool_as_another_tier_than_that_of_the_certificate(fed, monkeypatch):
    monkeypatch.setitem(Certified.tiers, "l", "local")
    record = global_hub(fed, id="l", tier="regional")
    says = "the certificate of node 'l' is for the tier local, and the node claims to be regional"
    for message in (Hello("test", record, "regional", WIRE_VERSION), Welcome("global", (record,)), NodeHere(1, record)):
        assert hears(fed, "l", "l", "membership", CONTROL_CHANNEL, message)[1] == [("impostor", says)]
        fed.world.run(1.1)
    assert all(stack.table.get("l") is None for stack in fed.world.nodes["r"].core.state.stacks.values())
    hello = Hello("test", replace(record, tier="local"), "regional", WIRE_VERSION)
    assert hears(fed, "l", "l", "membership", CONTROL_CHANNEL, hello)[1] == []


@pytest.mark.slow
@pytest.mark.parametrize("shown", [None, Identity("bill", "admin")], ids=["no certificate", "a client's"])
@pytest.mark.parametrize("message", [WhoIsThere(1), Told((), 1)], ids=["an introduction", "gossip"])
def test_who_is_no_node_says_nothing_that_only_nodes_may_say(fed, shown, message):
    core = fed.world.nodes["r"].core
    pool = core.state.stacks["global"]
    plane, channel = ("gossip", pool.gossip.channel) if isinstance(message, Told) else ("membership", CONTROL_CHANNEL)
    frame = FrameEncoder(channel, "g").encode(message)
    (told,) = NodeCore.on_frames(core, fed.world.now_ns, plane, Endpoint("g", 9), [frame], identity=shown)
    assert (told.event.reason, told.event.source) == ("not_a_node", "g:9")
