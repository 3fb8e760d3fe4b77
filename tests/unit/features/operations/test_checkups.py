"""Ports that a firewall closes, and clocks that are wrong, are found although all members look alive."""

from dataclasses import replace

import pytest
from fleets import formed

from mpreg_core import HealthReport
from mpreg_core.frames.codec import FrameError, MessageDecoder, decode_frame
from mpreg_core.units import MS_PER_S
from mpreg_node.features.operations.checkups import APART_MS, CheckupResponse
from mpreg_node.features.probes.messages import ProbeAck
from mpreg_node.kernel.events import Examined
from mpreg_node.wire.channels import CHECKUP_CHANNEL, PROBE_CHANNEL
from mpreg_testkit.sim.world import PORTS

pytestmark = pytest.mark.slow


@pytest.fixture
def fed(federation):
    return formed(federation, settle_s=60, regions=("us",), hubs=1, clusters=3)


def found(fed):
    """What the nodes find, as their drivers tell it: (where, what)."""
    return {
        (each.where, each.what)
        for node in fed.world.nodes.values()
        for each in (
            *node.core.plugin_features["operations"].checkups.found(),
            *node.core.probes.reachability.failures(),
        )
    }


def is_answer(frame):
    """Answers take the connection of the question, which comes from within."""
    envelope = decode_frame(frame)
    try:
        answer = {CHECKUP_CHANNEL: CheckupResponse, PROBE_CHANNEL: ProbeAck}.get(envelope.channel)
        return answer is not None and bool(MessageDecoder((answer,)).decode(envelope.body))
    except FrameError:
        return False


@pytest.mark.parametrize("plane", ["gossip", "consensus", "routing"])
def test_a_port_that_nobody_reaches_is_found_within_a_minute_until_it_is_open(fed, monkeypatch, plane):
    transmit = fed.world._transmit

    def filtered(node, action):
        if (action.to[0].host, action.to[0].port) != ("c-us-1-2", PORTS[plane]) or is_answer(action.frame):
            transmit(node, action)

    with monkeypatch.context() as firewall:
        firewall.setattr(fed.world, "_transmit", filtered)
        fed.world.run(60)
        port = f"c-us-1-2:{PORTS[plane]} ({plane})"
        assert {where for where, _ in found(fed)} == {"c-us-1-2"}
        assert found(fed) >= {("c-us-1-2", f"c-us-1-{near} cannot reach node c-us-1-2 at {port}") for near in (1, 3)}
    fed.world.run(15)
    assert found(fed) == set()


def test_a_pool_behind_a_broker_has_no_ports_to_open(fed, monkeypatch):
    """If the broker is away, nothing comes through."""
    transmit = fed.world._transmit
    for node in fed.world.nodes.values():
        state = node.core.state
        state.settings = replace(state.settings, relays={"local": "nats"})

    def filtered(node, action):
        if (action.to[0].host, action.to[0].port) != ("c-us-1-2", PORTS["routing"]) or is_answer(action.frame):
            transmit(node, action)

    monkeypatch.setattr(fed.world, "_transmit", filtered)
    fed.world.run(60)
    assert found(fed) == set()


def test_a_dead_node_has_no_closed_ports(fed):
    fed.world.crash("c-us-1-2")
    for _ in range(6):
        fed.world.run(10)
        assert found(fed) == set()


def set_uncorrected(fed, seconds):
    """As at a node that started with a wrong clock and has no peer to tell it the time."""
    core = fed.world.nodes["c-us-1-2"].core
    core.clock._peers = list
    core.state.wall_offset_ns += round(seconds * 1e9)


@pytest.mark.parametrize(("seconds", "how"), [(60, "ahead of"), (-60, "behind")])
def test_a_node_whose_clock_is_wrong_says_so_and_no_other_does(fed, seconds, how):
    set_uncorrected(fed, seconds)
    fed.world.run(15)
    neighbours = ("c-us-1-1", "c-us-1-3")
    ((node, what),) = found(fed)
    assert node == "c-us-1-2"
    assert what in {f"the clock of c-us-1-2 is 60 s {how} that of {each}" for each in neighbours}
    set_uncorrected(fed, APART_MS / MS_PER_S / 2 - seconds)
    fed.world.run(15)
    assert found(fed) == set()


@pytest.mark.parametrize("seconds", [90, -90])
def test_a_node_with_a_wrong_clock_says_since_when_by_the_clocks_of_the_others(fed, seconds):
    set_uncorrected(fed, seconds)
    fed.world.run(15)
    healthy = Examined(HealthReport("healthy", {}))
    fed.world.command("c-us-1-2", lambda core: core.plugin_features["operations"].on_examined(healthy))
    (finding,) = fed.world.nodes["c-us-1-2"].core.plugin_features["operations"].findings.own
    assert finding.since_ms == pytest.approx(fed.world.wall_ms, abs=APART_MS)


def test_neighbours_that_name_the_last_time_there_is_keep_no_node_from_telling_what_is_wrong(fed):
    operations = fed.world.nodes["c-us-1-2"].core.plugin_features["operations"]
    operations.checkups._ahead_ms = dict.fromkeys(("c-us-1-1", "c-us-1-3"), 2**63 - 1 - fed.world.wall_ms)
    fed.world.run(0.01)
    fed.world.command("c-us-1-2", lambda core: operations.on_examined(Examined(HealthReport("healthy", {}))))
    fed.world.run(3)
    assert [each.kind for each in fed.world.nodes["l-us-1"].core.plugin_features["operations"].findings.known()] == [
        "wrong_clock"
    ]
