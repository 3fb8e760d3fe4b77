"""Writes to a real etcd: decisions of a node against the bare client that the node uses, in one run."""

import statistics
import time
from base64 import b64encode
from functools import partial

import anyio
import httpx2
import pytest
from etcd_servers import Etcd, needs_etcd

from mpreg_node.api.node import Node
from mpreg_node.config.load import read_config

pytestmark = [pytest.mark.bench, pytest.mark.timeout(300), needs_etcd]

ROUNDS, ROUND_S = 7, 1.0
IN_FLIGHT = (1, 16, 128)
VALUE = "x" * 128
TIME_RATIO_GOAL = 1.25


def node(servers):
    """A global hub alone, whose pool etcd decides."""
    ports = {f"{plane}_port": 0 for plane in ("gossip", "membership", "consensus", "routing")}
    data = {
        "node": {"id": "hub", "hub_tier": "global", "region": "r"},
        "network": {"listen_host": "127.0.0.1", "listen_port": 0, **ports},
        "consensus": {"strategy": "etcd", "endpoints": list(servers.endpoints)},
    }
    config, problems = read_config(data=data, env={})
    assert not problems
    return Node(config, services=False)


async def rate(write, in_flight):
    """How many writes a second, with so many at once."""
    begin, done = time.perf_counter(), 0

    async def go_on(name):
        nonlocal done
        while time.perf_counter() - begin < ROUND_S:
            await write(f"k{name}")
            done += 1

    async with anyio.create_task_group() as tasks:
        for name in range(in_flight):
            tasks.start_soon(go_on, name)
    return done / (time.perf_counter() - begin)


async def compare(servers, report):
    limits = httpx2.Limits(max_connections=max(IN_FLIGHT), max_keepalive_connections=max(IN_FLIGHT))
    async with node(servers) as hub, httpx2.AsyncClient(limits=limits, timeout=30, trust_env=False) as client:

        async def bare(key):
            body = {"key": b64encode(key.encode()).decode(), "value": b64encode(VALUE.encode()).decode()}
            (await client.post(f"{servers.endpoints[0]}/v3/kv/put", json=body)).raise_for_status()

        async def ours(key):
            assert (await hub.propose(key, VALUE, scope="pool", timeout=30)).status == "committed"

        for in_flight in IN_FLIGHT:
            for write in (bare, ours):
                await rate(write, in_flight)  # connections are open then
            report[in_flight] = [(await rate(bare, in_flight), await rate(ours, in_flight)) for _ in range(ROUNDS)]


def test_a_write_takes_at_most_5x_its_goal_beside_the_bare_client(tmp_path, figure):
    report = {}
    with Etcd(tmp_path) as servers:
        servers.wait()
        anyio.run(partial(compare, servers, report))
    for in_flight, pairs in report.items():
        theirs, mine = (statistics.median(column) for column in zip(*pairs, strict=True))
        what = f"time of a write through etcd, {in_flight} in flight: {mine:.0f}/s, and {theirs:.0f}/s bare"
        figure(what, "times", TIME_RATIO_GOAL, [bare / ours for bare, ours in pairs])
