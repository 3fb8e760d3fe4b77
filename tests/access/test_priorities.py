"""A priority above 0 needs a grant at each door, unless it is that of a call that the client serves."""

from contextlib import AsyncExitStack, asynccontextmanager

import anyio
import pytest
from gateway_sites import site
from node_roles import security, token
from real_nodes import node, plugins, port_of, until

from mpreg_client import Client
from mpreg_client.runtime.nesting import without_deadline
from mpreg_core import ForbiddenError
from mpreg_gateway.http.forwarded import Origin
from mpreg_gateway.http.http1 import parse_request
from mpreg_gateway.http.refusal import RefusalError
from mpreg_gateway.http.rewrite import Routed

__all__ = ["node", "plugins", "site"]

pytestmark = pytest.mark.anyio

ROLES = {
    "plain": {"call": ["#"], "serve": ["#"], "prioritize": ["blog"]},
    "urgent": {"call": ["#"], "prioritize": ["pay"]},
}
ALLOWED = ("operator", "urgent")


@pytest.fixture
def anyio_backend():
    return "asyncio"


@asynccontextmanager
async def clients(node):
    async def which(request):
        return request.priority

    made = node("hub", "global", "us", security=security(ROLES))
    async with made as hub, AsyncExitStack() as stack:
        made.api = hub
        await hub.serve("pay", which)
        opened = {role: Client(port_of(made), token=token(made, role)) for role in ("plain", *ALLOWED)}
        yield {role: await stack.enter_async_context(it) for role, it in opened.items()}


@pytest.mark.slow
async def test_a_client_needs_the_grant_only_above_the_default(node):
    async with clients(node) as by:
        for role in ALLOWED:
            assert await by[role].request("pay", None, priority=1, reply=int) == 1
        assert await by["plain"].request("pay", None, priority=-1, reply=int) == -1
        with pytest.raises(ForbiddenError, match="a priority above 0 for 'pay' needs the grant prioritize"):
            await by["plain"].request("pay", None, priority=1)
        with pytest.raises(ForbiddenError):
            await anext(by["plain"].stream("pay", None, priority=1))


@pytest.mark.slow
async def test_an_inherited_priority_needs_no_grant_and_is_at_most_that_of_a_served_call(node):
    async def claim(priority):
        with without_deadline(priority):
            return await by["plain"].request("pay", None, reply=int)

    async def outer(request):
        return [await by["plain"].request("pay", None, reply=int, priority=it) for it in (None, 2)] + [await claim(9)]

    async with clients(node) as by:
        await by["plain"].serve("outer", outer)
        assert (await by["operator"].request("outer", None, priority=4)).payload == [4, 2, 4]
        assert await claim(9) == 0


@pytest.mark.slow
async def test_the_gateway_needs_the_grant_and_passes_on_only_the_checked_header(site):
    async def status(role, fields):
        return (await it.ask("pay", fields=f"Proxy-Authorization: Bearer {token(hub, role)}\r\n{fields}\r\n")).status

    async with site() as it:
        hub = await it.node("g", "global", "eu", gateway={}, security=security(ROLES))
        app = await it.application("pay-1", hub, "pay")
        assert await status("plain", "X-Mpreg-Priority: 1") == 403
        for role, priority in (("plain", -1), *((role, 2) for role in ALLOWED)):
            assert await status(role, f"X_Mpreg_Priority: 9\r\nx-mpreg-priority: {priority}") == 200
            assert [int(value) for name, value in app.requests[-1].fields if b"priority" in name.lower()] == [priority]


@pytest.mark.slow
async def test_a_request_that_waits_at_the_gateway_counts_as_demand(site):
    async def ask():
        assert (await it.ask("pay", fields="X-Mpreg-Wait-For-Ready: true\r\n")).status == 200

    def demand():
        return hub.api.counters().get(("mpreg_service_demand", (("service", "pay"),)), 0)

    async with site() as it:
        hub = await it.node("g", "global", "eu", gateway={})
        async with anyio.create_task_group() as tasks:
            for _ in range(3):
                tasks.start_soon(ask)
            await until(lambda: demand() == 3)
            await it.application("pay-1", hub, "pay")
        await until(lambda: demand() == 0)


def routed(fields, tunnel=None, line="GET /"):
    head = parse_request(f"{line} HTTP/1.1\r\nHost: pay.service.mpreg\r\n{fields}\r\n\r\n".encode())
    request = Routed(head, tunnel)
    request.read_fields(Origin.of("127.0.0.1", b"http", ()), tunnel)
    return request


def test_the_headers_of_a_tunnel_are_the_defaults_of_its_requests():
    tunnel = routed("X-Mpreg-Priority: 3\r\nX-Mpreg-Wait-For-Ready: True", line="CONNECT pay.service.mpreg:80")
    found = [routed(it, tunnel) for it in ("A: b", "X-Mpreg-Priority: 0", "X-Mpreg-Wait-For-Ready: false")]
    assert [(it.priority, it.wait_for_ready) for it in found] == [(3, True), (0, True), (3, False)]


@pytest.mark.parametrize("field", ["Priority: 11", "Priority: 1_0", "Priority: 1,1", "Wait-For-Ready: 30"])
def test_the_gateway_refuses_a_wrong_value(field):
    with pytest.raises(RefusalError):
        routed(f"X-Mpreg-{field}")
