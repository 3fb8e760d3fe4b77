"""The probes of health: what each finds, that they find nothing on a busy machine, and the fallback from UDP to TCP."""

import pytest
from diagnosis import doctor, health_of
from seeds import seeds

from mpreg_core.contracts.effects import NOTHING
from mpreg_core.frames.codec import decode_frame
from mpreg_node.wire.channels import PROBE_CHANNEL
from mpreg_testkit.sim.network import Closed

HUB, ONE, TWO = "l-us-1", "c-us-1-1", "c-us-1-2"


def settled(fed):
    fed.grow(regions=("us",), hubs=1, clusters=2)
    fed.world.run(15)
    assert fed.complete()
    return fed


def reasons(fed, node):
    checks = health_of(fed.world, node).checks
    return {name: "; ".join(check.details["reasons"]) for name, check in checks.items() if check.status != "healthy"}


def all_reasons(fed):
    return {node: found for node in fed.ids if (found := reasons(fed, node))}


def put(fed, node, value):
    fed.world.command(node, lambda core: core.replication.put("k", value, "federation", None, None))


def frames_sent(fed):
    """A list that gets (sender, `Transmit`) of each frame from now on."""
    sent, transmit = [], fed.world._transmit
    fed.world._transmit = lambda node, action: (sent.append((node.id, action)), transmit(node, action))
    return sent


def is_probe(action):
    return decode_frame(action.frame).channel == PROBE_CHANNEL


RULES = {"all": Closed("datagram"), "in": Closed("datagram", target=ONE), "out": Closed("datagram", source=ONE)}


@pytest.mark.slow_except_first
@pytest.mark.parametrize("combination", ["default", "phi", "plumtree"])
@pytest.mark.parametrize("rule", RULES)
def test_without_udp_all_goes_by_tcp_until_udp_is_back(fleet, combination, rule):
    fed = settled(fleet(combination=combination))
    fed.world.network.closed.add(RULES[rule])
    fed.world.run(15)
    for node in (ONE, TWO):
        put(fed, node, node)
        fed.world.run(0.3)
        assert fed.values("k") == {node}
    assert fed.propose(ONE, "d", 1, timeout_s=1).applied
    assert fed.complete()
    assert f"UDP gets no response between {ONE} and {TWO}, {HUB}" in reasons(fed, ONE)["reachability"]
    assert {kind for kind, _, _ in doctor(fed.world, TWO)} == {"udp_blocked"}
    fed.world.network.closed.clear()
    fed.world.run(5)
    assert all_reasons(fed) == {}
    assert not any(node.core.state.paths.by_stream for node in fed.world.nodes.values())


@pytest.mark.slow
def test_a_path_that_loses_some_datagrams_is_not_called_silent(fleet):
    fed = settled(fleet())
    fed.world.network.faults.loss = 0.4
    fed.world.run(60)
    assert "UDP loses datagrams between" in reasons(fed, ONE)["reachability"]


@pytest.mark.slow
@pytest.mark.parametrize("plane", ["gossip", "membership", "consensus", "routing"])
def test_an_idle_node_learns_that_its_advertised_port_is_closed(fleet, plane):
    fed = settled(fleet())
    fed.world.network.closed.add(Closed("stream", TWO, ONE, plane))
    fed.world.run(60)
    assert f"{TWO} cannot reach node {ONE} at {ONE}:" in reasons(fed, ONE)["reachability"]
    assert f"({plane})" in reasons(fed, TWO)["reachability"]
    fed.world.network.closed.clear()
    fed.world.run(12)
    assert all_reasons(fed) == {}


def machine_of(fed, node, family):
    return fed.world.nodes[node].core.state.own_pool().leading(family).machine


@pytest.mark.slow
@pytest.mark.parametrize(("writes", "within_s"), [(True, 10), (False, 600)])
def test_gossip_that_arrives_nowhere_is_found(fleet, monkeypatch, writes, within_s):
    fed = settled(fleet())
    for node in (HUB, TWO):
        monkeypatch.setattr(machine_of(fed, node, "gossip"), "on_message", lambda *_: NOTHING)
    if writes:
        put(fed, ONE, 1)
    for _ in range(within_s):
        fed.world.run(1)
        if is_found := "has not acknowledged gossip of this node" in reasons(fed, ONE).get("gossip_protocol", ""):
            break
    assert is_found
    monkeypatch.undo()
    fed.world.run(20)
    assert reasons(fed, ONE) == {}


@pytest.mark.slow
def test_an_idle_engine_that_cannot_read_is_found(fleet, monkeypatch):
    fed = settled(fleet())
    for node in (HUB, TWO):
        monkeypatch.setattr(machine_of(fed, node, "consensus"), "on_message", lambda *_: NOTHING)
    fed.world.run(290)
    assert "linearizable reads have failed" in reasons(fed, ONE)["consensus_manager"]
    monkeypatch.undo()
    fed.world.run(6)
    assert reasons(fed, ONE) == {}


@pytest.mark.slow
def test_an_engine_that_reads_and_does_not_commit_is_found(fleet, monkeypatch):
    fed = settled(fleet())
    send = fed.world.nodes[ONE].core.state.own_pool().consensus.__class__._send

    def only_reads(hosted, effect):
        if type(effect.message).__name__ in ("Inquire", "Inventory"):
            send(hosted, effect)

    monkeypatch.setattr(
        "mpreg_node.kernel.strategy_runner.StrategyRunner._send",
        lambda hosted, effect: (only_reads if hosted.plane == "consensus" else send)(hosted, effect),
    )
    for _ in range(9):
        assert not fed.propose(ONE, "d", 1, timeout_s=1).applied
    assert "consensus_manager" in reasons(fed, ONE)
    monkeypatch.undo()
    assert fed.propose(ONE, "d", 2).applied
    fed.world.run(3)
    assert reasons(fed, ONE) == {}


@pytest.mark.slow
def test_an_idle_disk_that_hangs_is_found_and_the_probe_does_not_fill_it(fleet):
    fed = settled(fleet())
    disk = fed.world.nodes[ONE].disk
    fed.world.run(200)
    assert len(disk.records()["probe"]) == 1
    disk.faults.slow_s = 1_000
    fed.world.run(70)
    assert "s for the disk" in reasons(fed, ONE)["storage"]


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(1, 3))
def test_short_freezes_and_some_loss_make_no_probe_fail(fleet, seed):
    """As on a machine with too many processes."""
    fed = settled(fleet(seed, loss=0.02))
    rng = fed.world.nodes[ONE].core.state.stream("test")
    for turn in range(60):
        node = rng.choice(fed.ids)
        put(fed, rng.choice(fed.ids), turn)
        fed.world.pause(node)
        fed.world.run(rng.uniform(0.2, 2))
        fed.world.resume(node)
        fed.world.run(0.1)
        assert {name for found in all_reasons(fed).values() for name in found} <= {"membership_protocol"}


@pytest.mark.slow
def test_probes_are_a_small_part_of_the_traffic_at_rest(fleet):
    """Reads count, too. They cannot be told from the engine's other frames by stream, so all of those do."""
    fed = settled(fleet())
    fed.world.run(60)
    sent = frames_sent(fed)
    fed.world.run(600)
    sizes = {True: 0, False: 0}
    for _, action in sent:
        is_read = (action.plane, action.lane) == ("consensus", "stream")
        sizes[is_probe(action) or is_read] += len(action.frame) * len(action.to)
    assert 0 < sizes[True] < 0.2 * sizes[False]
