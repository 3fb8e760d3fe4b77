"""Real hubs on a bad day: one returns first with its old disk, and one has a wrong clock."""

import http.client
import json
import os
from contextlib import closing

import anyio
import pytest

from mpreg_client import Client

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.anyio]

NAMES = ("top", "us", "eu")
LINEARIZABLE = "?consistency=linearizable"

SHIFTED_CLOCK = """
import os, time
real = time.time_ns
time.time_ns = lambda: real() + int(os.readlink(os.path.join(os.path.dirname(__file__), "shift"))) * 10**9
time.time = lambda: time.time_ns() / 1e9
"""


@pytest.fixture
def anyio_backend():
    return "asyncio"


def shift_clock(folder, seconds):
    """Of the hub `us`."""
    os.symlink(str(seconds), folder / "next")
    os.replace(folder / "next", folder / "shift")


@pytest.fixture
def hubs(tools, tmp_path):
    (tmp_path / "sitecustomize.py").write_text(SHIFTED_CLOCK)
    shift_clock(tmp_path, 0)
    ports = {name: tools.free_ports() for name in NAMES}
    peers, made = {name: tools.peer_of(each) for name, each in ports.items()}, []
    for name in NAMES:
        tier, parent = ("global", None) if name == "top" else ("regional", "top")
        sections = {"network": {"listen_host": "127.0.0.1"}, "federation": {"peers": peers}}
        config = tools.guide_config(name, tier, name, parent, node={"data_dir": str(tmp_path / name)}, **sections)
        env = {"PYTHONPATH": str(tmp_path)} if name == "us" else {}
        made.append(tools.node(tmp_path, config, ports=ports[name], env=env).start())
    for each in made:
        tools.until(lambda each=each: each.answers("/readyz"), 30, f"{each.id} is ready")
    tools.until(lambda: len(made[0].get("/api/consensus/status")["pools"][0]["voters"]) == 3, 30, "all vote")
    return made


def put(tools, hub, key, value, query="", **more):
    tools.until(lambda: hub.ask("PUT", f"/api/state/{key}{query}", {"value": value, **more})[0] == 200, 30, key)


def holds(hub, key, value):
    return hub.ask("GET", f"/api/state/{key}")[1].get("value") == value


def stream(hub, last_id=""):
    line = http.client.HTTPConnection("127.0.0.1", hub.ports["listen_port"], timeout=40)
    line.request("GET", "/api/state/k/watch", headers={"last-event-id": last_id} if last_id else {})
    return line, line.getresponse()


def next_value(answer):
    """The id and the value of the next event that has an id."""
    while not (line := answer.readline()).startswith(b"id: "):
        assert line, "the stream ended"
    return line[4:].strip().decode(), json.loads(answer.readline()[6:])["value"]


async def test_no_watch_goes_back_at_a_hub_that_returns_first_with_its_old_disk(tools, hubs):
    top, stale, other = hubs
    put(tools, top, "k", 1, LINEARIZABLE)
    tools.until(lambda: holds(stale, "k", 1), 20, "the first value spreads")
    stale.kill()
    put(tools, top, "k", 2, LINEARIZABLE)
    line, answer = stream(top)
    with closing(line):
        last_id, value = next_value(answer)
    async with Client(*(f"127.0.0.1:{hub.ports['routing_port']}" for hub in (top, stale))) as client:
        watch, values = client.state.watch("k"), []
        assert (await anext(watch), value) == (2, 2)
        top.kill()
        other.kill()
        stale.start()
        tools.until(stale.answers, 30, "the stale hub runs")
        line, answer = stream(stale, last_id)

        async def follow():
            values.append(await anext(watch))

        with closing(line), anyio.fail_after(50):
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(follow)
                while client.hub != stale.id:
                    await anyio.sleep(0.05)
                top.start()
                assert (await anyio.to_thread.run_sync(next_value, answer))[1] == 2
                await anyio.to_thread.run_sync(put, tools, stale, "k", 3, LINEARIZABLE)
        assert values == [3]


def test_a_wrong_clock_is_named_and_harms_no_key(tools, hubs, tmp_path):
    top, wrong, _ = hubs
    put(tools, top, "hour", 1, ttl=3600)
    tools.until(lambda: holds(wrong, "hour", 1), 20, "the key spreads")

    def named():
        return [each["where"] for each in top.get("/api/doctor")["findings"] if each["kind"] == "wrong_clock"]

    shift_clock(tmp_path, 2 * 86_400)
    for value in (1, 2):  # it steps, and then it starts so
        tools.until(lambda: wrong.get("/health")["checks"]["clock"]["status"] == "degraded", 20, "health names it")
        tools.until(lambda: named() == [wrong.id], 20, "doctor names it")
        put(tools, wrong, "k", value)
        tools.until(lambda value=value: holds(top, "k", value), 20, "its write spreads")
        if value == 1:
            wrong.kill()
            wrong.start()
            tools.until(lambda: wrong.answers("/readyz"), 30, "it is back")
    shift_clock(tmp_path, 0)
    tools.until(
        lambda: wrong.get("/health")["checks"]["clock"]["status"] == "healthy" and not named(), 20, "all is well"
    )
    assert all(holds(hub, "hour", 1) for hub in hubs)
