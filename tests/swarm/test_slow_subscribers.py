"""A slow subscriber gets each at-least-once message, and one that has stopped reading blocks nobody for long."""

from contextlib import suppress

import anyio
import pytest

from mpreg_core import OverloadedError
from mpreg_node.features.messages import spool

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

ROOM = 40


@pytest.fixture
def engine():
    return "quorum"


@pytest.fixture(params=["client at the same hub", "client at another hub", "node"])
def reader(request, federation, monkeypatch):
    for module in (spool.__name__, "mpreg_node.features.messages.store_and_forward"):
        monkeypatch.setattr(f"{module}.CUSTODY_MESSAGES_MAX", ROOM)
    monkeypatch.setattr("mpreg_client.messages.message_feed.EVENT_QUEUE_MAX", 5)
    hub = federation.hubs["another" in request.param]
    host = hub if request.param == "node" else federation.client("reader", [hub])
    assert federation.wait(lambda: host.is_running, 10)
    return host


def test_a_slow_subscriber_slows_its_publisher_down(federation, reader):
    got = []

    async def read(host):
        async with host.api.subscribe("orders") as messages:
            async for message in messages:
                got.append(message.payload)
                await anyio.sleep(0.1)

    async def publish(node):
        for number in range(5 * ROOM):
            await node.publish("orders", number, at_least_once=True, timeout=30)
        return len(got)

    reader.run(read)
    federation.world.run(2)
    assert federation.call(federation.hubs[0], publish) >= 3 * ROOM
    assert federation.wait(lambda: set(got) == set(range(5 * ROOM)), 60)


def test_a_subscriber_that_reads_nothing_is_ended_and_blocks_no_other_topic(federation, reader):
    got, goes_on = [], []

    async def read(host):
        async with host.api.subscribe("orders") as messages:
            while not goes_on:
                await anyio.sleep(1)
            try:
                async for message in messages:
                    got.append(message.payload)
            except OverloadedError as error:
                got.append(error)

    async def fill(node):
        with suppress(OverloadedError):
            for number in range(5 * ROOM):
                await node.publish("orders", number, at_least_once=True, timeout=1)
        await node.publish("other", 1, at_least_once=True, allow_no_receivers=True, timeout=1)
        return number

    reader.run(read)
    federation.world.run(2)
    assert ROOM // 4 < federation.call(federation.hubs[0], fill) < 2 * ROOM
    federation.world.run(70)
    federation.call(
        federation.hubs[0], lambda it: it.publish("orders", -1, at_least_once=True, allow_no_receivers=True)
    )
    goes_on.append(True)
    assert federation.wait(lambda: got and isinstance(got[-1], OverloadedError), 10)
    assert got[:3] == [0, 1, 2]


async def fill(node, topic):
    """Publish until there is no room. Return the error."""
    try:
        for number in range(5 * ROOM):
            await node.publish(topic.format(number), number, at_least_once=True, timeout=1)
    except OverloadedError as error:
        return error


def test_a_slow_subscriber_of_a_wildcard_blocks_no_other_topic(federation, reader):
    async def read(host):
        async with host.api.subscribe("orders.*.created") as messages:
            async for _ in messages:
                await anyio.sleep(20)

    async def publish(client):
        error = await fill(client, "orders.{}.created")
        for topic in ("orders.refund", "invoices.paid") * ROOM:
            await client.publish(topic, 1, at_least_once=True, allow_no_receivers=True, timeout=1)
        return error.message

    async def flood(client):
        while True:
            await fill(client, "orders.{}.created")

    reader.run(read)
    publisher = federation.client("shop", [federation.hubs[0]])
    federation.world.run(5)
    assert "of the patterns 'orders.*.created'" in federation.call(publisher, publish)

    def findings():
        return " ".join(it.what for it in federation.hubs[0].look(lambda node: node.findings()))

    publisher.run(lambda host: flood(host.api))
    assert federation.wait(lambda: "a subscriber of 'orders.*.created'" in findings(), 60)


def member(got, pause_s=0, leaves=False):
    async def read(host):
        async with host.api.subscribe("orders", queue="shop") as messages:
            await anyio.sleep(pause_s)
            if leaves:
                return
            try:
                async for message in messages:
                    got.append(message.payload)
            except OverloadedError as error:
                got.append(error)

    return read


@pytest.mark.parametrize("leaves", [False, True], ids=["stays", "leaves"])
def test_a_stuck_member_of_a_group_starves_no_other_and_loses_nothing(federation, reader, leaves):
    got = []
    healthy = federation.client("healthy", [federation.hubs[0]])
    reader.run(member([], 30 if leaves else 1000, leaves))
    assert federation.wait(lambda: healthy.is_running, 10)
    healthy.run(member(got))
    federation.world.run(2)
    assert federation.call(federation.hubs[0], lambda node: fill(node, "orders")) is None
    assert federation.wait(lambda: set(got) == set(range(5 * ROOM)), 70)


def test_the_only_member_of_a_group_is_ended_and_its_successor_gets_its_messages(federation, reader):
    stuck, got = [], []
    reader.run(member(stuck, 80))
    federation.world.run(2)
    assert federation.call(federation.hubs[0], lambda node: fill(node, "orders"))
    assert federation.wait(lambda: stuck, 90)
    assert [type(it) for it in stuck] == [OverloadedError]
    reader.run(member(got))
    assert federation.wait(lambda: set(range(ROOM // 4)) <= set(got), 200)  # the small feed drops some at first


def publish(federation, count):
    async def all_of(node):
        for number in range(count):
            await node.publish("orders", number, at_least_once=True)

    federation.world.run(2)
    federation.call(federation.hubs[0], all_of)


def test_a_member_that_hangs_and_then_leaves_has_acknowledged_nothing(federation, reader):
    got = []
    reader.run(member([], 130, leaves=True))
    publish(federation, 4)
    federation.world.run(135)
    reader.run(member(got))
    assert federation.wait(lambda: sorted(got) == [0, 1, 2, 3], 30)


def test_a_member_that_pauses_gets_each_message_once(federation, reader):
    got = []
    reader.run(member(got, 130))
    publish(federation, 4)
    federation.world.run(200)
    assert got == [0, 1, 2, 3]


def test_the_messages_of_a_stuck_member_go_to_one_at_another_hub(federation, reader):
    got = []
    reader.run(member([], 1000))
    federation.hubs[2].run(member(got))
    publish(federation, 4)
    assert federation.wait(lambda: set(got) == {0, 1, 2, 3}, 90)


@pytest.mark.parametrize("leaves", [False, True], ids=["stays", "leaves"])
def test_two_members_in_one_process_take_over_from_each_other(federation, reader, leaves):
    got = []
    reader.run(member([], 10 if leaves else 1000, leaves))
    reader.run(member(got))
    publish(federation, 8)
    assert federation.wait(lambda: set(got) == set(range(8)), 15 if leaves else 75)
