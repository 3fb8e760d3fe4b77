"""A message keeps its publisher on every way."""

import pytest
from msgspec import msgpack

from mpreg_core import Principal, Published
from mpreg_node.features.messages.records import MessageRecord, message_item
from mpreg_testkit import Fleet, installed_parts

pytestmark = pytest.mark.slow

ADA = Principal("ada", ("viewer", "blog"))
SENDER, WORKER = "us-east-1-c1", "eu-west-1-c1"


def subscribed(leaves):
    fleet = Fleet.of_shape(installed_parts(), 1, 2, 1, leaves, seed=1)
    world = fleet.world
    world.run_until(fleet.is_whole, 30)
    for node in world.nodes:
        world.command(node, lambda core: core.messages.subscribe("news"))
    world.command(WORKER, lambda core: core.messages.subscribe("work", "workers"))
    world.run(7)
    return world


def publishers(world, node, topic):
    events = (each.event for each in world.nodes[node].events if isinstance(each.event, Published))
    return [it.identity for it in events if it.topic == topic and (it.chosen or topic == "news")]


def test_it_arrives_by_gossip_directly_and_from_the_spool_after_a_restart():
    world = subscribed(5)
    for topic in ("news", "work"):
        world.command(SENDER, lambda core, topic=topic: core.messages.publish(topic, b"1", ADA))
    world.run(3)
    assert {node: publishers(world, node, "news") for node in world.nodes} == {node: [ADA] for node in world.nodes}
    world.network.partition([SENDER], [node for node in world.nodes if node != SENDER])
    world.command(SENDER, lambda core: core.messages.publish_to_receivers("work", b"2", lambda _: None, identity=ADA))
    world.run(3)
    world.crash(SENDER)
    assert publishers(world, WORKER, "work") == [ADA]
    world.network.heal()
    world.start(SENDER)
    world.run(20)
    assert publishers(world, WORKER, "work") == [ADA, ADA]


def test_one_without_a_publisher_has_the_short_form_whose_stamp_all_nodes_compute():
    fields = ("id", "news", b"1", SENDER, False)
    assert message_item(MessageRecord(*fields), 0).payload == msgpack.encode(fields)
