"""Each call counts once in the traffic of the federation, in its caller's region, however it was made."""

import json
from contextlib import suppress
from functools import partial
from http.client import HTTPConnection

import anyio
import pytest

from mpreg.demo.fleet import WEBSITE, Fleet, read_config
from mpreg.demo.shape import shape_of
from mpreg_client import Client
from mpreg_core import MpregError
from mpreg_node.plugins.discovery import load_plugins

pytestmark = [pytest.mark.anyio, pytest.mark.slow]

LEAF, HUB = "eu-west-1-app", "us-east-1"


@pytest.fixture
def anyio_backend():
    return "asyncio"


async def get(endpoint, url):
    def fetch():
        connection = HTTPConnection(*endpoint, timeout=20)
        try:
            connection.request("GET", url)
            return json.load(connection.getresponse())
        finally:
            connection.close()

    return await anyio.to_thread.run_sync(fetch)


def without_keys(data, env):
    """A client without TLS takes no shortcut if the hubs encrypt their traffic."""
    return read_config(data=data | {"security": {}}, env=env)


async def pay(request):
    if request.payload:
        raise ValueError("no money")


async def words(request):
    yield "a"
    yield "b"


async def counted(fleet, service, requests):
    while True:
        found = await get(fleet.served["http"], f"/api/federation/traffic?window=300&service={service}")
        if found["total"]["requests"] >= requests:
            return found
        await anyio.sleep(0.2)


async def test_requests_shortcuts_streams_and_the_gateway_count_alike(tmp_path, monkeypatch):
    monkeypatch.setattr("mpreg.demo.fleet.read_config", without_keys)
    async with anyio.create_task_group() as tasks:
        fleet = Fleet(shape_of("1x2x1"), load_plugins(), (), tmp_path, 0, tasks)
        await fleet.start_all()
        while not all(fleet[it].ready() for it in fleet.seats):
            await anyio.sleep(0.05)
        async with (
            Client(str(fleet.seats["eu-west-1"].endpoints["routing"]), name="bank") as server,
            Client(str(fleet.seats[HUB].endpoints["routing"]), name="till") as client,
        ):
            await server.serve("pay", pay, concurrency=3, tags={"version": "2"})
            await fleet[LEAF].serve("words", words)
            call, calls = partial(client.request, "pay", wait_for_ready=True, timeout=20), 2
            await call(False)
            while (await client.request("pay", False)).path[0] == HUB:  # until it takes a shortcut
                calls += 1
                await anyio.sleep(0.05)
            with suppress(MpregError):
                await call(True)
            async with client.stream("words", None) as items:
                assert [it async for it in items] == ["a", "b"]
            await get(fleet.served["gateway"], f"http://{WEBSITE}.service.mpreg/api/status")
            paid, streamed, proxied = [
                await counted(fleet, *it) for it in (("pay", calls + 1), ("words", 1), (WEBSITE, 1))
            ]
        pools = await fleet[LEAF].federation()
        at_leaf = await fleet[LEAF].feature("operations").calls.collect("", 300)
        await fleet.stop_all()
        tasks.cancel_scope.cancel()
    assert paid["flows"] == [{"source": "us-east", "target": "eu-west", "requests": calls + 1}]
    assert paid["errors"] == [{"code": "handler_failed", "node": "eu-west-1", "instance": "bank", "requests": 1}]
    assert paid["callers"] == [{"name": "till", "node": HUB, "region": "us-east", "figures": paid["total"]}]
    assert paid["balancers"] == ["nearest"]
    assert paid["versions"] == {"2": paid["total"]}
    assert (sum(it["requests"] for it in paid["history"]), paid["history"][-1]["limit"]) == (calls + 1, 3)
    assert [(it["name"], it["figures"]["remote"]) for it in streamed["instances"]] == [(LEAF, 1)]
    assert [it["name"] for it in (*proxied["callers"], *proxied["instances"])] == ["gateway", f"{WEBSITE}-1"]
    assert {it.service for node in at_leaf.nodes for it in node.groups} == {"pay", "words", WEBSITE}
    assert {it.strategies["balancer"] for it in pools} == {"nearest"}
