"""A worker is killed, or hangs, with jobs that it got ahead: only those that its loop reached are charged."""

import sys

import anyio
import pytest
from real_nodes import port_of

pytestmark = [pytest.mark.anyio, pytest.mark.slow]

KILLED = """
import os, signal, sys
from mpreg_client.queues import queue as queues
from mpreg_client.sync import Client
queues.REPORT_WAIT_S = 30  # the machine may be busy
for job in Client(sys.argv[1]).queue("mail", scope="pool").work(ahead=10, within=4.0):
    if job.payload == "bad":
        os.kill(os.getpid(), signal.SIGKILL)
    job.ack()
"""


async def attempts(queue, count):
    seen = {}
    with anyio.fail_after(30):
        async for job in queue.work(attempts=9):
            seen[job.payload] = job.attempt
            await job.ack()
            if len(seen) == count:
                return seen
    return seen


async def test_a_job_in_the_middle_that_kills_its_worker_is_charged(node):
    runner = node("hub", "local", "us")
    async with runner as hub:
        mail = hub.queue("mail", scope="pool")
        await mail.put("first", "bad", "a")
        assert (await anyio.run_process([sys.executable, "-c", KILLED, port_of(runner)], check=False)).returncode < 0
        assert await attempts(mail, 2) == {"bad": 2, "a": 1}


async def test_a_worker_that_hangs_in_its_second_job_sends_no_later_one_to_the_dead_letters(node):
    async with node("hub", "local", "us") as hub:
        mail = hub.queue("mail", scope="pool")
        await mail.put("first", "bad", "a", "b")
        hanging = mail.work(ahead=10, within=3.0, attempts=1)
        await (await anext(hanging)).ack()
        assert (await anext(hanging)).payload == "bad"
        with anyio.fail_after(30):
            others = mail.work(attempts=1)
            assert [(job.payload, job.attempt) for job in (await anext(others), await anext(others))] == [
                ("a", 1),
                ("b", 1),
            ]
        assert await attempts(hub.queue("mail.dead", scope="pool"), 1) == {"bad": 1}
