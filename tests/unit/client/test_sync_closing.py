"""The client without `await` closes while other threads use it."""

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
from anyio import from_thread
from anyio.to_thread import run_sync
from real_nodes import port_of, until

from mpreg_client import LeaseLostError, UnavailableError
from mpreg_client.sync import Client

pytestmark = [pytest.mark.anyio, pytest.mark.parametrize("anyio_backend", ["asyncio"])]

BEGIN = """
import sys, threading, time
from mpreg_client.sync import Client
client = Client(sys.argv[1])
def daemon(work):
    threading.Thread(target=work, daemon=True).start()
"""
ENDS = {
    "watch": "daemon(lambda: list(client.state.watch('k', scope='pool')))",
    "busy": """
daemon(lambda: list(client.state.watch('k', scope='pool')))
daemon(lambda: [client.state.put('k', n, scope='pool') for n in range(10**6)])
""",
    "lock": """
held = client.lock('l', scope='pool')
held.__enter__()
daemon(client.lock('l', scope='pool').__enter__)
""",
    "handler": """
client.serve('slow', lambda request: (time.sleep(1), client.members()))
daemon(lambda: client.request('slow', 1))
""",
}


@pytest.mark.slow
@pytest.mark.parametrize("end", ENDS)
async def test_a_program_ends_without_a_word(node, end):
    hub = node("hub", "local", "us")
    async with hub:
        command = [sys.executable, "-c", f"{BEGIN}{ENDS[end]}\ntime.sleep(0.5)", port_of(hub)]
        done = await run_sync(partial(subprocess.run, command, capture_output=True, text=True, timeout=20, check=False))
    assert (done.returncode, done.stderr) == (0, "")


async def test_calls_that_wait_hear_that_the_client_was_closed(node):
    def both_wait():
        return running.keys.watchers._waiting and running._core.plugin_features["locks"].wait_queues._waiting

    def work():
        with Client(port_of(hub)) as client, ThreadPoolExecutor() as threads:
            held = client.lock("l", scope="pool")
            lease = held.__enter__()
            waiting = [
                threads.submit(next, client.state.watch("k", scope="pool")),
                threads.submit(client.lock("l", scope="pool").__enter__),
            ]
            try:
                from_thread.run(until, both_wait)
            finally:
                client.close()
            for each in waiting:
                with pytest.raises(UnavailableError, match="the client was closed during this call") as caught:
                    each.result(5)
                assert not caught.value.retryable
            assert lease.left_s == 0
            with pytest.raises(LeaseLostError, match="the client was closed"):
                held.__exit__(None, None, None)

    hub = node("hub", "local", "us")
    async with hub as running:
        await run_sync(work)
