"""The gateway waits for any instance, shares a limit of streams with other gateways, and obeys the balancer."""

import anyio
import pytest
import trial_balancers
from http_peers import response
from real_nodes import until

from mpreg_gateway.client_timeouts import ClientTimeouts
from mpreg_gateway.connections.upstreams import Upstreams
from mpreg_node.features.requests.proxies.loans import Loans
from mpreg_node.plugins.discovery import load_plugins

pytestmark = [pytest.mark.anyio, pytest.mark.slow]


@pytest.fixture
def plugins():
    return load_plugins(extra=[("trial", trial_balancers)])


async def blocked(it, name, **limit):
    app = await it.application(name, it.hub, "slow", **limit)
    app.release = anyio.Event()

    async def handle(peer, request):
        await app.release.wait()
        await peer.send(response())

    app.handle = handle
    return app


async def send(it, target="/", fields=""):
    client = await it.client()
    await client.send(f"GET {target} HTTP/1.1\r\nHost: slow.service.mpreg\r\n{fields}\r\n".encode())
    return client


def waiting(it):
    planners = (node.api._driver.core.itself.requests.locator.planner for node in it.nodes.values())
    return sum(queue.length for each in planners for queue in each.breakers.queues.services.values())


@pytest.mark.parametrize("path", ["own", "hubs"])
@pytest.mark.parametrize("limit", ["concurrency", "streams"])
async def test_the_first_slot_that_frees_takes_the_highest_priority(site, path, limit):
    async with site(path) as it:
        stuck, freed = [await blocked(it, name, **{limit: 1}) for name in "ab"]
        await send(it), await send(it)
        await until(lambda: stuck.requests and freed.requests)
        clients = [await send(it, f"/{each}", f"X-Mpreg-Priority: {each}\r\n") for each in (0, -1, 2, 1)]
        await until(lambda: waiting(it) == 4)
        freed.release.set()
        assert [(await each.read()).status for each in clients] == [200] * 4
        assert [each.head.target for each in freed.requests[1:]] == [b"/2", b"/1", b"/0", b"/-1"]


@pytest.mark.parametrize("end", ["client leaves", "gateway is silent"])
async def test_gateways_share_a_limit_of_streams(site, end, monkeypatch):
    is_silent, renew = False, Loans._renew
    monkeypatch.setattr(Loans, "_renew", lambda self: is_silent or renew(self))
    async with site("hubs") as it:
        app, first = await blocked(it, "a", streams=1), await send(it)
        await until(lambda: app.requests)
        await it.node("ap", "regional", "ap", above=it.hub, gateway={})
        await send(it)
        await until(lambda: waiting(it) == 1)
        assert len(app.requests) == 1
        if end == "client leaves":
            await first.stream.aclose()
        else:
            is_silent = True
        await until(lambda: len(app.requests) == 2)


@pytest.mark.parametrize("is_at_leaf", [False, True])
async def test_the_balancer_sees_the_headers_of_each_request(site, is_at_leaf):
    async with site() as it:
        balancer = {"strategy": "erratic"}
        top = await it.node("g", "global", "eu", balancer=balancer)
        us = await it.node("us", "regional", "us", above=top, gateway={}, balancer=balancer)
        hub = await it.node("hub", "local", "us", above=us, gateway={}, balancer=balancer)
        if is_at_leaf:
            await it.node("leaf", "cluster", "us", above=hub, gateway={})
        await it.application("in-eu", top), await it.application("in-us", hub)
        for region in ("eu", "us", "us", "eu") * 3:
            assert (await it.ask(fields=f"X-Mpreg-Header-Region: {region}\r\n")).body == f"in-{region}".encode()


async def test_a_request_waits_for_a_first_instance_and_counts_as_demand(site):
    async with site("hubs") as it:
        client = await send(it, fields="X-Mpreg-Wait-For-Ready: true\r\n")
        demand = "mpreg_service_demand", (("service", "slow"),)
        await until(lambda: it.gateway.api.counters().get(demand) == 1)
        await it.application("a", it.hub, "slow")
        assert (await client.read()).status == 200
        await until(lambda: not it.gateway.api.counters().get(demand))


async def test_waiting_requests_find_the_room_behind_a_hub_with_many_full_instances(site):
    async with site("hubs") as it:
        for name in "abcde":
            await blocked(it, name, concurrency=1)
        for _ in range(9):
            await send(it)
        await until(lambda: waiting(it) == 4)
        late = await blocked(it, "late", concurrency=50)
        await until(lambda: len(late.requests) == 4)


async def test_a_client_that_leaves_a_stream_just_after_its_wait_shows_its_timeout(site, monkeypatch):
    async def head(peer, request):
        await peer.send(b"HTTP/1.1 200 X\r\nTransfer-Encoding: chunked\r\n\r\n")

    waits = []
    monkeypatch.setattr(ClientTimeouts, "on_disconnect", lambda self, *given: waits.append(given))
    async with site("own") as it:
        (await blocked(it, "a", streams=1)).handle = head
        await (running := await send(it)).head()
        late = await send(it)
        await it.ask("slow", fields="X-Mpreg-Timeout-Ms: 3000\r\n")
        await running.stream.aclose()
        await late.head()
        await late.stream.aclose()
        await until(lambda: not it.gateway.api.feature("gateway").in_flight)
        assert len(waits) == 1


async def test_clients_that_leave_during_a_cold_start_do_not_end_the_wait_of_others(site):
    async with site("own") as it:
        *leaving, patient = [await send(it, fields="X-Mpreg-Wait-For-Ready: true\r\n") for _ in range(5)]
        demand = "mpreg_service_demand", (("service", "slow"),)
        await until(lambda: it.gateway.api.counters().get(demand) == 5)
        await it.ask("slow", fields="X-Mpreg-Wait-For-Ready: true\r\nX-Mpreg-Timeout-Ms: 600\r\n")
        for client in leaving:
            await client.stream.aclose()
        await until(lambda: it.gateway.api.counters().get(demand, 0) <= 1)
        await it.application("a", it.hub, "slow")
        assert (await patient.read()).status == 200


@pytest.mark.parametrize("path", ["own", "hubs"])
async def test_a_request_waits_until_a_registered_application_listens(site, path, monkeypatch):
    refusals = [ConnectionRefusedError("connection refused")] * 4

    async def late(self, ticket, connect=Upstreams.connect):
        if refusals:
            raise refusals.pop()
        return await connect(self, ticket)

    async with site(path) as it:
        await it.application("a", it.hub, "slow")
        monkeypatch.setattr(Upstreams, "connect", late)
        assert (await it.ask("slow", fields="X-Mpreg-Wait-For-Ready: true\r\n")).status == 200
