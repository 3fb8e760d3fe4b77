"""The gateway has the balancer, the breakers and the failover of all requests, and retries only what is safe."""

from collections import Counter

import anyio
import pytest
from http_peers import response
from real_nodes import until

from mpreg_client.wire.services import GATEWAY_PICK
from mpreg_core import Cluster
from mpreg_node.features.requests.proxies import tickets
from mpreg_node.features.requests.routing import hold_policy

pytestmark = pytest.mark.anyio

PATHS = pytest.mark.parametrize("path", ["own", "hubs"])


async def instances(it, service="web"):
    (found,) = await it.gateway.api.services(service)
    return {instance.id: instance for instance in found.instances}


@pytest.mark.slow
@pytest.mark.parametrize("path", ["own", "hubs"])
async def test_weights_hold_and_an_outlier_is_ejected_in_the_catalog(site, path):
    async with site(path) as it:
        big, client = await it.application("web-2", it.hub, capacity=3), await it.client()
        served = Counter([(await client.ask()).body for _ in range(200)])
        assert 130 <= served[b"web-2"] <= 170
        while not all(each.traffic.rate for each in (await instances(it)).values()):
            await anyio.sleep(0.02)
        big.status = 503
        while (found := await instances(it))["web-2"].breaker == "closed":
            await client.ask()
        assert found["web-1"].breaker == "closed"
        assert found["web-2"].breaker_reason == "errors: it responded with 503, seen by g"
        big.status = 200
        while (await instances(it))["web-2"].breaker != "recovering":  # a request of the gateway is the probe
            await client.ask()


@pytest.mark.slow
@PATHS
async def test_the_gateway_follows_a_split_and_outlives_its_canary(site, path):
    async def served(count):
        return Counter([(await client.ask()).body for _ in range(count)])

    async with site(path) as it:
        canary, client = await it.application("web-2", it.hub, tags={"version": "2"}), await it.client()
        policy = {"split": [{"tags": {"version": "2"}, "percent": 10}]}
        await it.hub.api.state.put("mpreg.policy/web", policy, scope="federation")
        while not 1 <= (await served(20))[b"web-2"] <= 3:
            pass
        assert 8 <= (await served(100))[b"web-2"] <= 12
        canary.scope.cancel()
        await until(lambda: not canary.url)
        assert await served(40) == {b"web-1": 40}


@pytest.mark.slow_except_first
@PATHS
async def test_a_request_goes_to_another_instance_if_it_was_not_delivered(site, path):
    async with site(path) as it:
        dead = await it.application("web-2", it.hub)
        dead.scope.cancel()
        await until(lambda: not dead.url)
        client = await it.client()
        while (found := (await instances(it))["web-2"]).breaker == "closed":
            assert (await client.ask(method="POST", body=b"once")).body == b"web-1"
        assert found.breaker_reason.startswith("unreachable")
        it.app.scope.cancel()
        await until(lambda: not it.app.url)
        got = await client.ask()
        assert (got.status, b"connection refused" in got.body) == (502, True)


@pytest.mark.slow
@PATHS
async def test_only_an_idempotent_request_is_repeated_after_it_was_delivered(site, path):
    async def hang_up(peer, request):
        await peer.finish(request)
        return "close"

    async with site(path) as it:
        other = await it.application("web-2", it.hub)
        other.handle = hang_up
        for method, statuses in (("GET", {200}), ("POST", {200, 502})):
            before, seen = len(it.app.requests), []
            other.requests.clear()
            while len(other.requests) < 2 or 200 not in seen:
                seen.append((await it.ask(method=method)).status)
            assert set(seen) == statuses
            assert len(it.app.requests) - before == seen.count(200)


@pytest.mark.slow
@PATHS
async def test_a_connection_that_the_application_has_closed_costs_no_request(site, path):
    async def once(peer, request):
        await peer.finish(request)
        await peer.send(response())
        return "close"

    async with site(path) as it:
        it.app.handle, client = once, await it.client()
        for _ in range(3):
            assert (await client.ask(method="POST", body=b"x")).status == 200
            await until(lambda: not it.app.open)
            await anyio.sleep(0.05)
        assert len(it.app.requests) == 3


@pytest.mark.slow
async def test_traffic_moves_to_another_region_within_3_s_of_the_failed_check_and_returns(site):
    async with site() as it:
        top = await it.node("g", "global", "eu")
        eu, us = [await it.node(name, "regional", name, above=top) for name in ("eu", "us")]
        eu_1, us_1 = await it.node("eu-1", "local", "eu", above=eu), await it.node("us-1", "local", "us", above=us)
        await it.node("sidecar", "cluster", "eu", above=eu_1, gateway={})
        health = await it.application("health", eu_1, "health")
        await it.application("near", eu_1, check=health.url, check_interval=1)
        await it.application("far", us_1)
        client = await it.client()
        while (await client.ask()).body != b"near":
            await anyio.sleep(0.02)
        assert {(await client.ask()).body for _ in range(50)} == {b"near"}
        health.status = 500
        while all(each.status == "healthy" for each in eu_1.api.clusters()):
            assert (await client.ask()).status == 200
        with anyio.fail_after(3):
            while (got := await client.ask()).body != b"far":
                assert got.status == 200
        health.status = 200
        while (await client.ask()).body != b"near":
            await anyio.sleep(0.02)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("path", "status", "tags"),
    [("hubs", 200, ""), ("own", 429, ""), ("own", 500, ""), ("own", 200, "X-Mpreg-Tags: v=2\r\n")],
)
async def test_a_request_is_held_while_its_instance_moves(site, monkeypatch, path, status, tags):
    monkeypatch.setattr(hold_policy, "GONE_NS", hold_policy.LOST_NS)  # a loaded machine may need longer
    async with site(path) as it:
        it.app.status, client = status, await it.client()
        assert (await client.ask()).status == status
        await it.hub.api.deregister("web-1")
        await client.send(f"GET / HTTP/1.1\r\nHost: web.service.mpreg\r\n{tags}\r\n".encode())
        await anyio.sleep(0.05)
        await it.application("web-2", it.gateway, tags={"v": "2"})
        assert (await client.read()).body == b"web-2"


@pytest.mark.slow
async def test_a_hub_that_does_not_respond_is_passed_over_and_ejected(site, monkeypatch):
    monkeypatch.setattr(tickets, "CALL_S", 1.5)
    async with site() as it:
        top = await it.node("g", "global", "eu", gateway={})
        for name in ("us", "ap"):
            hub = await it.node(name, "regional", name, above=top)
            await it.application(f"{name}-1", hub)
        client = await it.client()
        nearest = (await client.ask()).body.decode()[:2]
        with it.nodes[nearest].api.step() as core:
            core.itself.requests.dispatcher.intercepted[GATEWAY_PICK] = bool  # it never answers

        async def served():
            assert (await it.ask()).status == 200

        while (await instances(it))[f"{nearest}-1"].breaker == "closed":
            async with anyio.create_task_group() as requests:
                for _ in range(30):
                    requests.start_soon(served)


@pytest.mark.slow
async def test_names_base_urls_and_services_without_an_http_instance(site):
    async def handler(request):
        return 1

    async with site("own") as it:
        api = it.hub.api
        await it.application("bill", it.hub, "Billing.total", path="/v1/?key=k")
        await api.serve("python", handler)
        await api.register(Cluster(id="down", services=["down"], endpoints=[it.app.url], status="unhealthy"))
        client = await it.client()
        for service, words in (("python", b"HTTP endpoint"), ("down", b"unhealthy"), ("none", b"no known instance")):
            got = await client.ask(service)
            assert (got.status, got.values("x-mpreg-error"), words in got.body) == (503, ["no_route"], True), got.body
        assert (await client.ask("BILLING.total")).body == b"bill"
        for target in ("/../admin", "/a/%2e%2E/%2e./admin", "/..%2fadmin", "/..;/admin", "/a\\..\\..\\admin"):
            assert (await it.ask("billing.total", target=target)).status == 400
        app = await it.application("based", it.hub, "based", path="/v1/?key=k")
        await client.send(b"GET http://based.service.mpreg:80/x..y?a=/../ HTTP/1.1\r\nHost: other\r\n\r\n")
        await client.read()
        (request,) = app.requests
        assert (request.head.target, request.values("host")) == (b"/v1/x..y?key=k&a=/../", ["based.service.mpreg:80"])
        await api.register(Cluster(id="loop", services=["loop"], endpoints=[f"http://127.0.0.1:{it.port}"]))
        assert (await client.ask("loop")).status == 508


@pytest.mark.slow
@pytest.mark.parametrize("path", ["own", "hubs"])
async def test_a_drain_waits_for_the_requests_in_flight_and_takes_no_new_ones(site, path):
    may_respond = anyio.Event()

    async def slow(peer, request):
        await peer.send(response(200, b"late")[:-2])
        await may_respond.wait()
        await peer.send(b"te")

    async with site(path) as it:
        it.app.handle, client = slow, await it.client()
        await client.send(b"GET / HTTP/1.1\r\nHost: web.service.mpreg\r\n\r\n")
        got = await client.head()
        for each in {it.gateway, it.hub}:
            await each.api.drain()
        assert ((await it.ask()).status, it.gateway.api.remaining().requests > 0) == (503, True)
        may_respond.set()
        assert (await client.finish(got)).body == b"late"
        await until(lambda: not it.gateway.api.remaining().requests)


@pytest.mark.slow
@pytest.mark.parametrize("path", ["own", "hubs"])
@pytest.mark.parametrize("pause_s", [0.001, 0.06], ids=["long body", "slow upload"])
async def test_a_success_counts_as_one_however_its_body_arrived(site, path, pause_s):
    async with site(path) as it:
        await it.application("web-2", it.hub)
        client = await it.client()
        keys = {(await client.ask(fields=f"X-Mpreg-Key: {key}\r\n")).body: key for key in range(20)}
        head = "POST / HTTP/1.1\r\nHost: web.service.mpreg\r\nX-Mpreg-Key: {}\r\nContent-Length: 1\r\n\r\n"
        until_s = anyio.current_time() + 2  # an ejection needs half a second of evidence
        while anyio.current_time() < until_s:
            await client.send(head.format(keys[b"web-1"]).encode())
            await anyio.sleep(pause_s)
            await client.send(b"x")
            assert (await client.read()).body == b"web-1"
            await client.ask(fields=f"X-Mpreg-Key: {keys[b'web-2']}\r\n")
        assert not any(count for (name, _), count in it.hub.api.counters().items() if "ejections" in name)
