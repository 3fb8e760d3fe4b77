"""A queue that is bound to topics, at one hub."""

from itertools import product

import pytest
from each_kind import each_kind

from mpreg_client.wire.jobs import Remove
from mpreg_core import InvalidInputError, OverloadedError
from mpreg_core.limits import MESSAGE_BYTES_MAX
from mpreg_node.features.messages.bound_queues import Binding
from mpreg_queues import binder

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_clock")]


@pytest.fixture(autouse=True)
def unbinds_at_once(monkeypatch):
    monkeypatch.setattr(binder, "IN_TRANSIT_S", 0)


@pytest.fixture
async def hub(node):
    async with node("hub", "global", "us") as running:
        yield running


async def listed(hub):
    return {it.name: it.bindings for it in await hub.feature("queues").all()}


@each_kind
async def test_a_matching_message_is_one_job_until_the_queue_is_unbound(it):
    queue, largest = it.queue("billing"), bytes(MESSAGE_BYTES_MAX - 1)
    for pattern in ("orders.#", "orders.*", "orders.#"):
        await queue.bind(pattern)
    await it.publish("other", 1, at_least_once=True, allow_no_receivers=True)
    for payload, at_least_once in product(({"id": 7}, largest), (False, True)):
        await it.publish("orders.paid", payload, at_least_once=at_least_once, headers={"tenant": "acme"})
        job = await anext(queue.work())
        assert (job.topic, job.payload, job.headers) == ("orders.paid", payload, {"tenant": "acme"})
        await job.ack()
    for pattern in ("orders.#", "orders.*", "orders.#", "never.bound"):
        await queue.unbind(pattern)
    await it.publish("orders.paid", 2, at_least_once=True, allow_no_receivers=True)
    await queue.put("direct")
    job = await anext(queue.work())
    assert (job.topic, job.payload) == ("", "direct")
    await job.ack()


async def test_a_dead_letter_keeps_its_topic_and_a_purge_keeps_the_binding(hub):
    await hub.queue("mail").bind("a.#")
    await hub.publish("a.b", 1, at_least_once=True)
    await (await anext(hub.queue("mail").work())).nak()
    assert [job async for job in hub.queue("mail").work(attempts=1, until_empty=True)] == []
    dead = await anext(hub.queue("mail.dead").work())
    assert dead.topic == "a.b"
    await dead.ack()
    await hub._queue_channel.remove(Remove("mail", "federation"))
    assert await listed(hub) == {"mail": ("a.#",)}


async def test_wrong_bindings_are_refused(hub, monkeypatch):
    for pattern in ("", "a.>", "#.a", "a b", "x" * 256, "\ud800", None, ["a"]):
        with pytest.raises(InvalidInputError):
            await hub.queue("mail").bind(pattern)
    with pytest.raises(InvalidInputError, match="dead letters"):
        await hub.queue("mail.dead").bind("a")
    with pytest.raises(InvalidInputError, match="does not begin with"):
        await hub.subscribe("a", queue=Binding("global", "mail", "a").group).__aenter__()
    monkeypatch.setattr(binder, "BINDINGS_MAX", 1)
    for _ in range(2):
        await hub.queue("é" * 256).bind("é" * 255)
    with pytest.raises(OverloadedError, match="unbind some"):
        await hub.queue("mail").bind("a")


async def test_a_key_with_another_value_is_no_binding_and_bind_repairs_it(hub):
    for value in (7, {"pool": "global", "queue": "other", "pattern": "a"}):
        await hub.state.put(Binding("global", "mail", "a").key, value)
        assert await listed(hub) == {}
    await hub.queue("mail").bind("a")
    assert await listed(hub) == {"mail": ("a",)}
