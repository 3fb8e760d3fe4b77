"""`mpreg run` ends in good order: only a second signal cuts off the requests that run."""

import re
import signal
import subprocess
import sys

import anyio
import httpx2
import pytest

from mpreg_client import Client
from mpreg_core import UnavailableError

pytestmark = [pytest.mark.anyio, pytest.mark.slow]


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.fixture
def node():
    """A node's process, and where its API and its clients' port are."""
    ports = [f"network.{name}_port=0" for name in ("listen", "gossip", "membership", "consensus", "routing")]
    keys = ("network.listen_host=127.0.0.1", *ports, "monitoring.metrics_enabled=false")
    command = [sys.executable, "-m", "mpreg_cli", "run", "--node-id", "hub", "--hub-tier", "global"]
    command += [text for key in keys for text in ("--set", key)]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
        try:
            said = next(line for line in process.stderr if "listens" in line)
            yield process, *(re.search(rf"\b{name} (127\S+?:\d+)", said)[1] for name in ("http", "routing"))
        finally:
            process.kill()


@pytest.mark.parametrize("signals", [1, 2])
async def test_a_node_that_an_operator_stopped_finishes_its_requests_unless_two_signals_follow(node, signals):
    process, http, routing = node
    begun, go_on, ends = anyio.Event(), anyio.Event(), []

    async def slow(request):
        begun.set()
        await go_on.wait()
        return "done"

    async def ask():
        try:
            ends.append((await client.request("slow", None)).payload)
        except UnavailableError:
            ends.append("lost")

    async with (
        Client(routing, drain_timeout=0) as client,
        httpx2.AsyncClient(base_url=f"http://{http}", trust_env=False) as api,
        anyio.create_task_group() as tasks,
    ):
        await client.serve("slow", slow)
        tasks.start_soon(ask)
        await begun.wait()
        assert (await api.post("/admin/shutdown")).status_code == 202
        process.send_signal(signal.SIGTERM)
        assert (await api.get("/livez")).status_code == 200  # so it has seen the signal
        if signals == 2:
            process.send_signal(signal.SIGTERM)
        else:
            go_on.set()
        await anyio.to_thread.run_sync(process.wait, 10)
    assert (ends, process.returncode) == ((["done"], 0) if signals == 1 else (["lost"], 1))
