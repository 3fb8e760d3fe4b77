"""Programs that hold a lock, watch a key or work on jobs, while their hub or they themselves are killed."""

import signal
import subprocess
import sys
import time
from contextlib import ExitStack

import anyio
import httpx2
import pytest

from mpreg_client import Client, MpregError

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.anyio]

GLOBAL, REGIONAL = "top", ("us-east", "eu-west")
TTL_S = 4.0

HOLDER = f"""
import sys
import anyio
from mpreg_client import Client

async def main(*hubs):
    async with Client(*hubs, name="holder") as client, client.lead("cron", ttl={TTL_S}) as lease:
        print(client.hub, lease.token, flush=True)
        await anyio.sleep_forever()

anyio.run(main, *sys.argv[1:])
"""


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.fixture
def nodes(tools, tmp_path):
    """Three hubs, whose pool decides for the federation."""
    ports = {name: tools.free_ports() for name in (GLOBAL, *REGIONAL)}
    peers, made = {name: tools.peer_of(each) for name, each in ports.items()}, {}
    for name in ports:
        tier, parent = ("global", None) if name == GLOBAL else ("regional", GLOBAL)
        sections = {"network": {"listen_host": "127.0.0.1"}, "federation": {"peers": peers}}
        sections["node"] = {"data_dir": str(tmp_path / name)}
        made[name] = tools.node(tmp_path, tools.guide_config(name, tier, name, parent, **sections), ports=ports[name])
        made[name].start()
    for each in made.values():
        tools.until(lambda each=each: each.answers("/readyz"), 30, f"{each.id} is ready")
    tools.until(lambda: all(map(is_one_of_three_voters, made.values())), 30, "all vote")
    return made


def is_one_of_three_voters(node):
    """A new voter is listed before it has the state of the earlier ones. It answers a read only after that."""
    (pool,) = [each for each in node.get("/api/consensus/status")["pools"] if each["pool"] == "global"]
    return len(pool["voters"]) == 3 and node.ask("GET", "/api/state/none?consistency=linearizable")[0] == 404


async def test_a_holder_outlives_its_hub_and_is_replaced_when_it_dies(nodes):
    hubs = [f"127.0.0.1:{nodes[name].ports['routing_port']}" for name in REGIONAL]
    command = [sys.executable, "-c", HOLDER, *hubs]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as holder, ExitStack() as ending:
        ending.callback(holder.kill)
        hub, first = (await anyio.to_thread.run_sync(holder.stdout.readline)).split()
        (spared,) = [address for name, address in zip(REGIONAL, hubs, strict=True) if name != hub]
        async with Client(*hubs) as client, Client(spared) as other:
            watch = client.state.watch("news", int)
            await client.state.put("news", 1)
            assert await anext(watch) == 1
            nodes[hub].kill()
            got, taken = [], anyio.Event()

            async def wait_in_line():
                async with other.lead("cron", ttl=TTL_S) as lease:
                    got.append((time.monotonic(), lease.token))
                    taken.set()

            async with anyio.create_task_group() as tasks:
                tasks.start_soon(wait_in_line)
                with anyio.fail_after(10):
                    await other.state.put("news", 2)
                    while await anext(watch) != 2:
                        pass
                with anyio.move_on_after(2 * TTL_S):
                    await taken.wait()
                assert not got, "the holder renews at its next hub"
                holder.kill()
                killed_at = time.monotonic()
                with anyio.fail_after(TTL_S + 5):
                    await taken.wait()
            ((at, token),) = got
            assert token > int(first)
            print(f"the next one led {at - killed_at:.2f} s after the first was killed, with a ttl of {TTL_S} s")


async def test_no_job_is_lost_when_hubs_are_killed(nodes):
    hubs, is_over = [f"127.0.0.1:{nodes[name].ports['routing_port']}" for name in REGIONAL], anyio.Event()
    kept, done = [], []

    async def produce(client):
        while not is_over.is_set():
            await client.queue("mail").put(len(kept))
            kept.append(len(kept))

    async def work(client, tasks):
        async for job in client.queue("mail").work(within=5.0, ahead=8):
            await job.ack()
            done.append(job.payload)
            if is_over.is_set() and set(kept) <= set(done):
                tasks.cancel_scope.cancel()

    async with Client(*hubs) as producer, Client(*reversed(hubs)) as worker:
        with anyio.fail_after(50):
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(produce, producer)
                tasks.start_soon(work, worker, tasks)
                for name in REGIONAL:
                    begun = len(done)
                    while len(done) < begun + 20:
                        await anyio.sleep(0.01)
                    nodes[name].kill()
                    while len(done) < begun + 40:
                        await anyio.sleep(0.01)
                    nodes[name].start()
                    while not await anyio.to_thread.run_sync(nodes[name].answers, "/readyz"):
                        await anyio.sleep(0.05)
                is_over.set()
    assert set(kept) <= set(done)
    print(f"{len(kept)} jobs were put, {len(done) - len(set(done))} of them came twice")


@pytest.mark.parametrize("consistency", ["eventual", "linearizable"])
async def test_writes_that_wait_in_a_frozen_hub_do_not_overwrite_later_ones(nodes, consistency):
    async def over_http(node, value):
        url = f"{node.address('listen_port')}/api/state/http?consistency={consistency}"
        async with httpx2.AsyncClient(trust_env=False) as http:
            await http.put(url, json={"value": value}, timeout=1 if value == "stale" else 15)

    async with Client(*(f"127.0.0.1:{nodes[name].ports['routing_port']}" for name in REGIONAL)) as client:
        frozen = nodes[client.hub]
        frozen.signal(signal.SIGSTOP)
        with pytest.raises(httpx2.TimeoutException):
            await over_http(frozen, "stale")
        with pytest.raises(MpregError):
            await client.state.put("client", "stale", consistency=consistency, timeout=3)
        await client.state.put("client", "later", consistency=consistency, timeout=20)
        await over_http(nodes[GLOBAL], "later")
        frozen.signal(signal.SIGCONT)

    def values(node):
        return {entry["key"]: entry["value"] for entry in node.get("/api/state")["entries"]}

    with anyio.fail_after(30):
        while frozen.ask("PUT", "/api/state/awake?consistency=linearizable", {"value": 1})[0] != 200:
            await anyio.sleep(0.1)
        while len(values(frozen)) < 3 or values(frozen) != values(nodes[GLOBAL]):
            await anyio.sleep(0.1)
    assert values(frozen) == {"client": "later", "http": "later", "awake": 1}
