"""The gateway gives a balancer what its spec declares, and tells a client of its refusal."""

import anyio
import pytest
import trial_balancers
from real_nodes import until

from mpreg_core import affinity_of
from mpreg_node.plugins.discovery import load_plugins
from mpreg_node.security.jwt import Tokens

pytestmark = [pytest.mark.anyio, pytest.mark.slow]

STRICT, SECRET = {"strategy": "strict"}, "5f1c9a7e" * 8


@pytest.fixture
def plugins():
    return load_plugins(extra=[("trial", trial_balancers)])


def heard(node):
    return node.api.balancers.of("web")._machine.heard


@pytest.mark.parametrize("is_at_leaf", [False, True])
async def test_a_named_header_decides_the_region_or_the_refusal(site, is_at_leaf):
    async with site() as it:
        top = await it.node("g", "global", "eu", balancer=STRICT)
        us = await it.node("us", "regional", "us", above=top, gateway={}, balancer=STRICT)
        hub = await it.node("hub", "local", "us", above=us, gateway={}, balancer=STRICT)
        if is_at_leaf:
            await it.node("leaf", "cluster", "us", above=hub, gateway={}, balancer=STRICT)
        await it.application("in-eu", top), await it.application("in-us", hub)
        assert (await it.ask(fields="REGION: eu\r\nX-Mpreg-Header-Region: us\r\n")).body == b"in-eu"
        got = await it.ask(fields="Region: ch\r\n")
        assert (got.status, b"no instance in ch" in got.body) == (403, True)
        got = await it.ask(fields="Region: ap\r\n")
        assert (got.status, b"no instance in ap" in got.body) == (503, True)
        assert (await it.ask(fields=f"Region: eu\r\nX-Mpreg-Header-A: {'x' * 9_000}\r\n")).status == 400
        assert (await it.ask(fields="Region: eu\r\nConnection: region\r\n")).status == 400
        client = await it.client()
        await client.send(b"CONNECT web.service.mpreg:80 HTTP/1.1\r\n\r\n")
        assert (await client.read("HEAD")).status == 200
        assert (await client.ask(fields="Region: eu\r\n")).body == b"in-eu"


@pytest.mark.parametrize("path", ["own", "hubs"])
async def test_the_balancer_of_the_instance_gets_the_verified_caller_the_size_and_the_affinity(site, path):
    security = {"authentication": {"method": "jwt", "secret_key": SECRET}}
    token, affinity = (
        Tokens("mpreg", secret=SECRET).issue("alice", "operator", 0, 2**32),
        affinity_of("x" * 99),
    )
    async with site() as it:
        sections = {"balancer": STRICT, "security": security}
        top = await it.node("g", "global", "eu", gateway={} if path == "own" else None, **sections)
        if path != "own":
            await it.node("us", "regional", "us", above=top, gateway={}, **sections)
        await it.application("web-1", top)
        fields = f"Authorization: Bearer {token}\r\nX-Mpreg-Subject: root\r\nX-Mpreg-Affinity: "
        assert (await it.ask(method="POST", body=b"12345", fields=f"{fields}{affinity}\r\n")).status == 200
        await until(lambda: len(heard(top)) == 3)
        assert (heard(top)[0][3:], heard(top)[2]) == (("alice", 5, affinity), ("end", "ok"))
        got = await it.ask(fields=f"{fields}much\r\n")
        assert (got.status, b"affinity: expected the cost" in got.body) == (400, True)


async def test_without_such_a_balancer_the_headers_are_the_applications_own(site):
    async with site("own") as it:
        with anyio.fail_after(5):
            assert (await it.ask(fields="X-Mpreg-Affinity: much\r\nRegion: ch\r\n")).status == 200


async def test_a_leaf_passes_the_header_on_for_a_service_with_capitals(site):
    async with site() as it:
        top = await it.node("g", "global", "eu")
        us = await it.node("us", "regional", "us", above=top)
        leaf = await it.node("leaf", "cluster", "us", above=await it.node("hub", "local", "us", above=us), gateway={})
        await it.application("in-us", us, "Records")
        await top.api.state.put("mpreg.policy/Records", {"balancer": "strict"}, scope="federation")
        await until(lambda: leaf.api.balancers.has_gates)
        assert (await it.ask("records", fields="Region: ch\r\n")).status == 403
