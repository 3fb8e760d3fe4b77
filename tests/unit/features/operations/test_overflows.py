"""A bound that drops something without an error to a caller is a finding, also at other nodes."""

import logging

import pytest
from fleets import formed
from msgspec import Struct
from real_nodes import port_of, until

from mpreg_client import Client
from mpreg_core import Endpoint, HealthReport, limits
from mpreg_core.contracts.events import NodeStateChanged
from mpreg_core.contracts.gossip import NORMAL
from mpreg_core.units import NS_PER_S
from mpreg_node.features.operations import overflows
from mpreg_node.kernel.events import Examined
from mpreg_node.kernel.item_store import make_item
from mpreg_node.kernel.unverified_quota import UnverifiedQuota
from mpreg_node.wire.channels import CONTROL_CHANNEL

HUB, LEAF, SIBLING = "l-us-1", "c-us-1-1", "c-us-1-2"


@pytest.fixture
def fed(federation):
    return formed(federation, settle_s=2, hubs=1, clusters=2)


def found(fed, kind="limit_exceeded", at="c-eu-1-1"):
    """Node -> what `doctor` says of it in another region, after every node has looked at itself."""
    for name in fed.world.nodes:
        fed.world.command(name, lambda core: core.state.emit(None, Examined(HealthReport("healthy", {}))))
    fed.world.run(6)  # a round for each pool on the way
    views = fed.world.nodes[at].core.plugin_features["operations"].views()
    return {each.where: each.what for each in views if each.kind == kind}


@pytest.mark.slow
def test_drops_add_up_in_one_finding_that_ends_when_they_are_long_over(fed, monkeypatch):
    assert (found(fed), found(fed, "unlisted_nodes")) == ({}, {})
    fed.world.command(HUB, lambda core: core.state.exceeded("QUESTIONS_MAX", 3))
    lost = "requests to the external consensus engine were dropped"
    assert found(fed) == {HUB: f"{HUB}: {lost} (QUESTIONS_MAX, 3 times)"}
    fed.world.command(HUB, lambda core: core.state.exceeded("QUESTIONS_MAX", 2))
    [finding] = fed.world.nodes[HUB].core.plugin_features["operations"].overflows.found()
    assert finding.what.endswith("5 times)")
    assert HUB in found(fed), "without a new drop it stays"
    monkeypatch.setattr(overflows, "LATELY_NS", 5 * NS_PER_S)
    assert found(fed) == {}


class Large(Struct, array_like=True, tag=99):
    data: bytes


def large_frame(fed, monkeypatch):
    message, to = Large(bytes(limits.FRAME_BYTES_MAX)), [Endpoint("g", 1)]
    fed.world.command(HUB, lambda core: core.state.send(to, CONTROL_CHANNEL, "membership", message))


def large_item(fed, monkeypatch):
    item = make_item("x/large", bytes(limits.ITEM_BYTES_MAX + 1), HUB, fed.world.wall_ms, NORMAL)
    fed.world.command(HUB, lambda core: core.state.own_pool().publish(item))


def many_events(fed, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr("mpreg_node.kernel.kernel.EVENTS_PER_STEP_MAX", 2)
        hub = fed.world.nodes[HUB].core
        patch.setitem(hub._events, NodeStateChanged, [hub.state.emit] * 2)
        fed.world.command(HUB, lambda core: core.state.emit(None, NodeStateChanged("ready", "")))


def many_rounds(fed, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr("mpreg_node.kernel.kernel.WIRING_ROUNDS_MAX", 0)
        fed.world.command(HUB, lambda core: core.state.emit(None, NodeStateChanged("ready", "")))


def write_both(fed, first, second, policy=None):
    """Two nodes write at once. Each write has room where it is made."""
    for at, (key, value) in ((LEAF, first), (SIBLING, second)):
        fed.world.command(at, lambda core, key=key, value=value: core.replication.put(key, value, "pool", policy, None))


def many_keys(fed, monkeypatch):
    store = fed.world.nodes[HUB].core.replication.store
    with monkeypatch.context() as patch:
        patch.setattr(type(store), "keys_used", property(lambda self: 2 * limits.STATE_KEYS_MAX * (self is store)))
        write_both(fed, ("a", 1), ("b", 2))
        fed.world.run(1)


def many_bytes(fed, monkeypatch):
    monkeypatch.setattr(limits, "STATE_BYTES_MAX", 1_500)
    write_both(fed, ("a", "x" * 1_000), ("b", "y" * 1_000))


def large_merge(fed, monkeypatch):
    half = limits.ITEM_BYTES_MAX * 2 // 3
    write_both(fed, ("a", {"x": "x" * half}), ("a", {"y": "y" * half}), "map")


def clock_far_ahead(fed, monkeypatch):
    monkeypatch.setattr(
        fed.world.nodes[LEAF].core.plugin_features["operations"].findings._notices, "_run", 2 * fed.world.wall_ms
    )
    fed.world.command(LEAF, lambda core: core.state.exceeded("QUESTIONS_MAX"))  # so it has a notice to tell
    found(fed)


def no_room_for(is_for_members):
    def provoke(fed, monkeypatch):
        with monkeypatch.context() as patch:
            patch.setattr(UnverifiedQuota, "has_room", lambda *given: given[-1].is_for_members != is_for_members)
            fed.add("l-us-2", "local", "us", "r-us")
            fed.world.command(LEAF, lambda core: core.state.exceeded("QUESTIONS_MAX"))  # so it has a notice to tell
            found(fed)

    return provoke


def full_pool(fed, monkeypatch):
    monkeypatch.setattr(overflows, "MEMBERS_PER_POOL_MAX", 3)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("provoke", "limit"),
    [
        (large_frame, "FRAME_BYTES_MAX"),
        (large_item, "ITEM_BYTES_MAX"),
        (large_merge, "ITEM_BYTES_MAX"),
        (many_events, "EVENTS_PER_STEP_MAX"),
        (many_rounds, "WIRING_ROUNDS_MAX"),
        (many_keys, "STATE_KEYS_MAX"),
        (many_bytes, "STATE_BYTES_MAX"),
        (clock_far_ahead, "CLOCK_AHEAD_MS_MAX"),
        (no_room_for(True), "UNHEARD_BYTES_MAX"),
        (no_room_for(False), "UNHEARD_HUBS_BYTES_MAX"),
        (full_pool, "MEMBERS_PER_POOL_MAX"),
    ],
)
def test_a_bound_that_is_crossed_is_named_in_another_region(fed, monkeypatch, provoke, limit):
    provoke(fed, monkeypatch)
    fed.world.run(2)
    assert f"({limit}" in found(fed).get(HUB, "")


@pytest.mark.slow
def test_doctor_names_the_nodes_that_a_summary_leaves_out(federation, monkeypatch):
    monkeypatch.setattr("mpreg_core.limits.SUMMARY_NODES_BYTES_MAX", len(LEAF + SIBLING + HUB) + 3 * 2)
    fed = federation()
    fed.grow(hubs=1, clusters=2)
    fed.add("z", "cluster", "us", HUB)
    assert fed.world.run_until(fed.complete, 10) < 10
    fed.world.run(2)
    what = "r-us has 4 nodes below it, and advertises only 3 to other hubs; not z"
    assert found(fed, "unlisted_nodes") == {"r-us": what}
    codes = {node: fed.request("c-eu-1-1", "mpreg.echo", node=node).reply.code for node in (LEAF, SIBLING, HUB, "z")}
    assert codes == {LEAF: "", SIBLING: "", HUB: "", "z": "no_route"}


# what happens outside the steps of a node


@pytest.fixture
def quick(monkeypatch):
    monkeypatch.setattr("mpreg_node.api.node.EXAMINE_S", 0.02)


def says(hub):
    return "".join(each.what for each in hub.findings() if each.kind == "limit_exceeded")


@pytest.mark.anyio
@pytest.mark.usefixtures("quick")
async def test_a_slow_subscriber_in_a_node_is_a_finding_and_a_line_in_the_log(node, monkeypatch, caplog):
    monkeypatch.setattr("mpreg_client.messages.message_feed.EVENT_QUEUE_MAX", 5)
    async with node("hub", "local", "us") as hub, hub.subscribe("news") as messages:
        for number in range(8):
            await hub.publish("news", number)
        await until(lambda: "(EVENT_QUEUE_MAX" in says(hub))
        assert (await anext(messages)).payload == 3
    [line] = [each for each in caplog.records if "messages on news" in each.getMessage()]
    assert (line.levelno, line.event) == (logging.WARNING, "SlowConsumer")


@pytest.mark.slow
@pytest.mark.anyio
@pytest.mark.usefixtures("quick")
async def test_a_slow_listener_to_events_is_a_finding(node, monkeypatch):
    async with node("hub", "local", "us") as hub, hub.events():
        monkeypatch.setattr("mpreg_client.messages.feeds.EVENT_QUEUE_MAX", 5)
        for number in range(8):
            await hub.state.put("key", number, consistency="eventual")
        await until(lambda: "(EVENT_QUEUE_MAX" in says(hub))


@pytest.mark.slow
@pytest.mark.anyio
@pytest.mark.usefixtures("virtual_clock")
async def test_a_slow_client_tells_its_hub_of_each_drop_once(node, monkeypatch):
    monkeypatch.setattr("mpreg_client.messages.message_feed.EVENT_QUEUE_MAX", 50)
    monkeypatch.setattr("mpreg_client.messages.slow_consumer.REPORT_S", 0.01)
    made, key = node("hub", "local", "us"), (overflows.COUNTER, (("limit", "EVENT_QUEUE_MAX"),))
    async with made as hub, Client(port_of(made), name="shop") as client, client.subscribe("news"):
        for count, total in ((53, 3), (2, 5)):
            for number in range(count):
                await hub.publish("news", number)
            await until(lambda total=total: hub.counters().get(key) == total)
        assert says(hub).endswith("(EVENT_QUEUE_MAX, 5 times, last at client shop)")


@pytest.mark.slow
@pytest.mark.anyio
@pytest.mark.usefixtures("quick")
async def test_what_the_driver_drops_for_a_bound_is_a_finding(node):
    made = node("hub", "local", "us")
    async with made as hub:
        for reason, count in (("outbox_full", 2), ("outbox_peers", 3), ("unreachable", 7)):
            made.driver._on_outbox_dropped("gossip", reason, count)
        made.driver.core.state.count("mpreg_questions_dropped_total", pool="local:hub")
        await until(lambda: says(hub))
        made.driver._on_outbox_dropped("routing", "outbox_full", 4)

        def counted():
            return {labels[0][1]: n for (name, labels), n in hub.counters().items() if name == overflows.COUNTER}

        await until(lambda: counted() == {"OUTBOX_BYTES_MAX": 6, "OUTBOX_PEERS_MAX": 3, "QUESTIONS_MAX": 1})
