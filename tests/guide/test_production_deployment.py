"""`docs/PRODUCTION_DEPLOYMENT.md` works as printed, block by block, from the first node to the rolling update.

The blocks run in the order of the page, on the federation that they start. `stage` says what has a stand-in.
"""

import os
import re
import signal
import subprocess
import threading
import time
from contextlib import contextmanager
from pathlib import Path

import anyio
import pytest
from command_line import cli, own_environment
from stage import GLOBAL, LOCAL, Stage, answers_in, blocks_of, fits, program

from mpreg_client import Client
from mpreg_core import MpregError
from mpreg_node import load_config, tokens_of

pytestmark = pytest.mark.slow

__all__ = ["cli", "own_environment"]

PARTS = ("docs/PRODUCTION_DEPLOYMENT.md", "docs/reference/deployment.md", "tests/guide/more_blocks.md")
PAGE = "\n".join((Path(__file__).resolve().parents[2] / part).read_text() for part in PARTS)
BLOCKS = [block for block in blocks_of(PAGE) if block.language != "text"]
FAILOVER_S = 60.0
"""The guide's promise."""
SLOW_S = 1.5
"""Longer than any step of an update that does not wait for requests."""


@pytest.fixture(scope="module")
def stage(tmp_path_factory):
    stage = Stage(tmp_path_factory.mktemp("page"))
    try:
        yield stage
    finally:
        stage.close()


@pytest.fixture
def anyio_backend():
    return "asyncio"


class Traffic:
    """Somebody who asks all the time, by way of the local hubs: what failed, and the longest time without an answer."""

    def __init__(self, stays) -> None:
        self.stays = stays  # a hub that nobody stops
        self.answers, self.slow_answers, self.errors, self.longest_s, self.hub = 0, 0, [], 0.0, ""
        self.over = threading.Event()

    async def run(self, hubs, token):
        async with Client(*hubs, federation="planet", token=token) as client:
            last = time.monotonic()
            while not self.over.is_set():
                try:
                    reply = await client.request("mpreg.echo", self.answers, target=GLOBAL, timeout=30, idempotent=True)
                    assert reply.payload == self.answers
                except MpregError as error:
                    self.errors.append(error)
                now = time.monotonic()
                self.longest_s, last = max(self.longest_s, now - last), now
                self.answers += 1
                self.hub = client.hub
                await anyio.sleep(0.01)


class SlowTraffic(Traffic):
    """Requests that take `SLOW_S` run at all times, too. Each may run only once, so nobody repeats a lost one."""

    async def run(self, hubs, token):
        async with (
            Client(self.stays, federation="planet", token=token) as serving,
            Client(*hubs, federation="planet", token=token) as client,
            anyio.create_task_group() as tasks,
        ):
            await serving.serve("slow", self.answer)
            for _ in range(5):
                tasks.start_soon(self.ask, client)
                await anyio.sleep(SLOW_S / 5)
            await super().run(hubs, token)

    async def answer(self, request):
        await anyio.sleep(SLOW_S)
        return request.payload

    async def ask(self, client):
        while not self.over.is_set():
            try:
                assert (await client.request("slow", self.answers, timeout=30)).payload is not None
                self.slow_answers += 1
            except MpregError as error:
                self.errors.append(error)


@contextmanager
def traffic(stage, kind=Traffic):
    """Traffic while the context is open."""
    tokens = tokens_of(load_config(stage.root / "etc/mpreg/production.yaml"))
    token = tokens.issue("traffic", "operator", int(time.time()), 3600)
    hubs, going = [f"{stage.hosts[node]}:8084" for node in LOCAL[:2]], kind(f"{stage.hosts[GLOBAL]}:8084")
    thread = threading.Thread(target=lambda: anyio.run(going.run, hubs, token))
    thread.start()
    try:
        ends = time.monotonic() + 20
        while not going.answers:
            assert time.monotonic() < ends, "nobody answers"
            time.sleep(0.01)
        yield going
    finally:
        going.over.set()
        thread.join()


def configuration(stage, block, cli):
    """A file: a node can start with it."""
    file = re.match(r"# /(\S+)\n", block.text)[1]
    stage.write(file, block.text)
    checked = cli("validate", str(stage.root / file))
    assert checked.exit_code == 0, checked.stderr


def script(stage, block):
    """A file of commands: one starts the second local hub, the other updates both without losing a request."""
    name = re.search(r"^# (\w+\.sh)", block.text, re.MULTILINE)[1]
    (stage.root / name).write_text(stage.here(block.text))
    if name == "start_production_node.sh":
        printed = stage.run(f"bash {name} {LOCAL[1]}", MPREG_NETWORK__LISTEN_HOST=stage.hosts[LOCAL[1]])
        assert len(re.findall(r"^PID: \d+$", printed, re.MULTILINE)) == 1
        taken = stage.run(f"! bash {name} {LOCAL[2]}", MPREG_NETWORK__LISTEN_HOST=stage.hosts[LOCAL[1]])
        assert "address already in use" in taken
        return
    with traffic(stage, SlowTraffic) as going:
        stage.run(f"bash {name}")
    assert going.errors == []
    assert going.slow_answers > 5
    print(f"{going.answers} requests during the update; the slowest took {going.longest_s:.2f} s")


def shell(stage, block):
    """Commands. One that starts a node goes on; what `curl` prints has the shape that the page shows."""
    if starts := re.search(r"start_node.*--node-id (\S+)", block.text, re.DOTALL):
        stage.start(block.text, starts[1])
        return
    printed = stage.run(block.text)
    if block.answer:
        (shown,), (got,) = answers_in(block.answer), answers_in(printed)
        assert fits(shown, got), f"the page shows {shown}, the node answers {got}"


@pytest.mark.parametrize(
    "block", [pytest.param(block, id=f"{number} {block.heading}") for number, block in enumerate(BLOCKS)]
)
def test_a_block_works_as_printed(stage, block, cli, monkeypatch):
    monkeypatch.chdir(stage.root)
    if block.language == "yaml":
        configuration(stage, block, cli)
    elif block.language == "ini":
        for node in LOCAL[:2]:
            stage.unit(node, block.text.replace(LOCAL[0], node))
    elif block.language == "python":
        anyio.run(python, stage, block)
    elif block.text.startswith("#!"):
        script(stage, block)
    else:
        shell(stage, block)


async def python(stage, block):
    """A part of a program whose node is open."""
    async with program(stage) as play:
        made = play(block.text)
        if "GracefulShutdown" in made:
            made["GracefulShutdown"](made["node"])
            os.kill(os.getpid(), signal.SIGTERM)
            with anyio.fail_after(20):
                await made["node"].stopped()


def test_a_node_needs_no_more_than_the_page_says(stage):
    """Ten times what the page says would make its table wrong."""
    page = stage.run('curl --oauth2-bearer "$(cat token)" http://localhost:9090/metrics')
    found = {
        name: float(value) for name, value in re.findall(r"^(process_\w+|mpreg_uptime_seconds) (\S+)$", page, re.M)
    }
    memory, seconds = found["process_resident_memory_bytes"] / 1e6, found["process_cpu_seconds_total"]
    print(f"the global hub takes {memory:.0f} MB, and took {seconds:.1f} s of processor time since it started")
    assert memory < 150
    assert seconds < 5 + 0.1 * found["mpreg_uptime_seconds"]


def test_a_client_has_another_hub_within_the_promised_time(stage):
    """The last test: it kills a hub without a word."""
    with traffic(stage) as going:
        before = going.answers
        subprocess.run(
            ["pkill", "-9", "-f", f"{stage.root}/etc/mpreg/production.yaml --node-id {going.hub}"], check=True
        )
        ends = time.monotonic() + FAILOVER_S
        while going.answers < before + 20 and time.monotonic() < ends:
            time.sleep(0.01)
    assert going.errors == []
    assert going.longest_s < FAILOVER_S
    print(f"another hub answered after {going.longest_s:.2f} s")
