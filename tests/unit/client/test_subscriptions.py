"""What a subscriber gets while its client goes from one hub to the next."""

import anyio
import pytest
from real_nodes import port_of, until

from mpreg_client import Client, NoReceiversError
from mpreg_client.connection.link import Link
from mpreg_client.messages.subscriptions import Subscriptions
from mpreg_client.wire.frames import Delivery
from mpreg_core.contracts.events import Occurrence, Published

pytestmark = pytest.mark.anyio


@pytest.mark.slow
async def test_a_subscriber_without_a_hub_misses_no_message_that_is_to_arrive_at_least_once(node, monkeypatch):
    first, second = node("one", "local", "us"), node("two", "local", "us")
    running, end, may_move, connect = anyio.Event(), anyio.Event(), anyio.Event(), Link.open

    async def later(host, port, name, *more):
        if name == "moving" and f"{host}:{port}" == port_of(second):
            await may_move.wait()
        return await connect(host, port, name, *more)

    async def until_ended():
        async with first:
            running.set()
            await end.wait()

    monkeypatch.setattr(Link, "open", later)
    async with second, Client(port_of(second)) as judge, judge.subscribe("a.#"), anyio.create_task_group() as tasks:
        tasks.start_soon(until_ended)
        await running.wait()
        moving = Client(port_of(first), port_of(second), name="moving")
        async with moving, moving.subscribe("a.#") as messages:
            end.set()
            await until(lambda: moving.hub is None)
            await judge.publish("a.b", 1, at_least_once=True)
            may_move.set()
            with anyio.fail_after(5):
                assert (await anext(messages)).payload == 1


@pytest.mark.slow
@pytest.mark.parametrize("queue", ["", "workers"])
async def test_a_subscription_that_was_left_receives_nothing_any_more(node, queue):
    async with node("hub", "local", "us") as hub, Client(hub.status().node.routing) as client:
        async with client.subscribe("a.#", queue=queue), client.subscribe("a.#", queue=queue):
            assert (await client.publish("a.b", 1, at_least_once=True)).receivers == 1
        await client.request("mpreg.echo", 1)  # the hub has heard all that was said before
        with pytest.raises(NoReceiversError):
            await client.publish("a.b", 1, at_least_once=True, timeout=0.1)


async def test_a_message_that_two_hubs_send_comes_once_and_only_the_last_ones_are_remembered(monkeypatch):
    monkeypatch.setattr("mpreg_client.messages.subscriptions.CLIENT_SEEN_MAX", 2)
    subscriptions = Subscriptions()
    feed = subscriptions.add("a.*")
    for id in ("1", "1", "2", "1", "3", "2", "1"):
        subscriptions.take(Delivery(id, "a.b", id.encode(), "hub"))
    assert [(await anext(feed)).payload for _ in range(4)] == [1, 2, 3, 1]


async def test_a_message_that_cannot_be_decoded_is_dropped_and_the_next_one_arrives(caplog):
    subscriptions = Subscriptions()
    feed = subscriptions.add("a")
    for number, payload in enumerate((b"[" * 200_000 + b"]" * 200_000, b"no JSON", b"1")):
        subscriptions.take(Delivery(f"m{number}", "a", payload, "n"))
    assert (await anext(feed)).payload == 1
    assert caplog.text.count("dropped a message on a that n published: expected JSON, got") == 2


@pytest.mark.slow
async def test_a_subscriber_at_a_node_gets_no_message_that_cannot_be_decoded_either(node, caplog):
    async with node("one", "global", "us") as one, one.subscribe("a") as messages:
        one.on_occurrence(Occurrence(0, "one", "", Published("m1", "a", b"no JSON", "n")))
        await one.publish("a", 1)
        with anyio.fail_after(5):
            assert (await anext(messages)).payload == 1
    assert "dropped a message on a that n published" in caplog.text
