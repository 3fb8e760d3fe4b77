"""A hub, an instance and its callers as real processes, at several times the instance's capacity."""

import subprocess
import sys
from collections import Counter

import anyio
import pytest
from release_hubs import Hub
from releases import HEAD

from mpreg_client import Client, MpregError

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.anyio, pytest.mark.timeout(180)]

SERVER = """
import asyncio, sys, time
from mpreg_client import Client

async def main():
    started = []

    async def work(request):
        started.append(request.payload)
        time.sleep(0.1)

    async def report(request):
        return started

    async with Client(sys.argv[1]) as client, client.lock("leader", ttl=5):
        await client.serve("work", work)
        await client.serve("report", report)
        print("ready", flush=True)
        await asyncio.to_thread(sys.stdin.read)

asyncio.run(main())
"""
RATE, REPLIES = 50, 110
"""Five times the capacity, for more than two terms of the lease."""


@pytest.fixture
def hub(tmp_path):
    with Hub(tmp_path, "hub") as hub:
        hub.start(HEAD)
        hub.wait()
        hub.wait_for_quorum()
        yield hub


@pytest.mark.parametrize("anyio_backend", ["asyncio"])
async def test_a_handler_that_blocks_its_loop_goes_on_replying_and_its_program_keeps_a_lock(hub, anyio_backend):
    outcomes, refused = Counter(), set()

    async def ask(number):
        try:
            await client.request("work", number, timeout=3)
            outcomes["ok"] += 1
        except MpregError as error:
            outcomes[error.code] += 1
            if error.definite:
                refused.add(number)

    with HEAD.start(sys.executable, "-c", SERVER, hub.routing, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as server:
        assert server.stdout.readline() == "ready\n"
        async with Client(hub.routing) as client:
            async with anyio.create_task_group() as tasks:
                for number in range(60 * RATE):
                    if outcomes["ok"] >= REPLIES:
                        break
                    tasks.start_soon(ask, number)
                    await anyio.sleep(1 / RATE)
            await client.request("work", -1, timeout=30)
            started = await client.request("report", None, timeout=30, reply=list[int])
    assert server.returncode == 0, "the lease was lost"
    assert outcomes["ok"] >= REPLIES
    assert outcomes["overloaded"] > outcomes["timeout"]
    assert set(outcomes) <= {"ok", "overloaded", "timeout"}
    assert refused.isdisjoint(started)
    assert len(started) == len(set(started))
