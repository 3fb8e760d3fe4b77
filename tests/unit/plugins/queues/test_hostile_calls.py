"""Whoever may ask a hub for jobs may send it any numbers and names. The hub goes on, and does not grow."""

import pytest
from real_nodes import port_of

from mpreg_client import Client
from mpreg_client.wire.jobs import DAY_MS, End, JobId, NewJob, Put, Settle, Take, encode, service_of
from mpreg_core.errors import InvalidInputError

pytestmark = pytest.mark.anyio


def end(place=0, page=1, position=0, free_ms=-1):
    return End(JobId(place, page, position), 1, free_ms)


@pytest.mark.slow_except_first
@pytest.mark.parametrize(
    "call",
    [
        Take("mail", "pool", 0, 1_000, 5, 100),
        Take("mail", "pool", -1, 1_000, 5, 100),
        Take("mail", "pool", 257, 1_000, 5, 100),
        Take("mail", "pool", 1, -1, 5, 100),
        Take("mail", "pool", 1, DAY_MS + 1, 5, 100),
        Take("mail", "pool", 1, 1_000, 5, 1 << 63),
        Take("m" * 257, "pool", 1, 1_000, 5, 100),
        Settle("mail", "pool", ()),
        Settle("mail", "pool", (end(),) * 1_001),
        Settle("mail", "pool", (end(place=10_000),)),
        Settle("mail", "pool", (end(position=-1),)),
        Settle("mail", "pool", (end(free_ms=1 << 63),)),
    ],
    ids=lambda call: f"{call}"[:110],
)
async def test_a_call_that_no_client_of_ours_makes_is_refused_and_the_hub_goes_on(node, call):
    async with (hub := node("hub", "local", "us")), Client(port_of(hub)) as client:
        await client.request(service_of(call), encode(Put("mail", "pool", (NewJob(1, b"1"),))))
        with pytest.raises(InvalidInputError, match="expected a call about queues"):
            await client.request(service_of(call), encode(call))
        job = await anext(client.queue("mail", scope="pool").work())
        assert job.payload == 1
        await job.ack()


@pytest.mark.slow
async def test_a_hub_remembers_no_queue_without_jobs(node):
    async with node("hub", "local", "us") as hub:
        broker = hub.feature("queues")._queues.brokers["local:hub"]
        for number in range(3):
            mail = hub.queue(f"mail-{number}", scope="pool")
            async for _ in mail.work(until_empty=True):
                raise AssertionError("there is no job")
            await mail.put(1)
            async for job in mail.work(until_empty=True):
                await job.ack()
        assert (broker.job_index.queues, broker.workers()) == ({}, {})
        assert len(broker._consumers) <= 1, "the next call forgets the last one"
