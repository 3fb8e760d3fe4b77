"""The gateway and the listeners' catalog keep a healthy application through drains, reloads and upgrades."""

import anyio
import pytest
from http_peers import response
from msgspec import structs
from real_nodes import until

from mpreg_client.wire.services import GATEWAY_PICK
from mpreg_core import UnavailableError
from mpreg_node.features.requests.routing import hold_policy

pytestmark = pytest.mark.anyio

DNS = {"dns": {"port": 0}}


def listed(it):
    service = it.gateway.api.catalog_cache.services.get("web")
    return [(each.node, each.status) for each in service.instances] if service is not None else []


@pytest.mark.slow
@pytest.mark.parametrize("holder", ["r", "l"], ids=["at it", "below it"])
async def test_a_draining_hub_that_nobody_can_replace_still_serves(site, holder):
    async with site() as it:
        top = await it.node("g", "global", "eu", gateway={}, options=DNS)
        regional = await it.node("r", "regional", "us", above=top)
        if holder == "l":
            await it.node("l", "local", "us", above=regional)
        await it.application("web-1", it.nodes[holder])
        await regional.api.drain()
        await until(lambda: any(each.member.draining for each in top.api.members()))
        await top.api.catalog_cache.refresh("web")
        assert ((await it.ask()).status, listed(it)) == (200, [(holder, "healthy")])


@pytest.mark.slow
async def test_a_regional_hub_hands_its_applications_to_a_hub_of_its_region_in_the_global_pool(site):
    async with site() as it:
        top = await it.node("g", "global", "us", gateway={}, options=DNS)
        regional = await it.node("r", "regional", "us", above=top)
        await it.application("web-1", regional)
        await until(lambda: listed(it) and "g" in {each.member.id for each in regional.api.members()})
        statuses = set()
        top.api.catalog_cache.observers.append(lambda _: statuses.add(tuple(status for _, status in listed(it))))
        await regional.finish(10)
        assert [each.home for each in top.api.clusters()] == ["r"]
        await until(lambda: listed(it) == [("g", "healthy")])
        await regional.leave()
        assert ((await it.ask()).status, statuses) == (200, {("healthy",)})


@pytest.mark.slow
async def test_an_application_is_listed_once_if_the_hub_that_has_handed_it_over_stops_responding(site, monkeypatch):
    async def fetch(node, *given):
        if node == "r":
            raise UnavailableError("it has stopped")
        return await real(node, *given)

    async with site() as it:
        top = await it.node("g", "global", "us", gateway={}, options=DNS)
        regional, cache = await it.node("r", "regional", "us", above=top), top.api.catalog_cache
        await it.application("web-1", regional)
        await until(lambda: listed(it) and "g" in {each.member.id for each in regional.api.members()})
        await regional.finish(10)
        await until(lambda: listed(it) == [("g", "healthy")])
        real = cache._fetcher.fetch
        monkeypatch.setattr(cache._fetcher, "fetch", fetch)
        await cache.refresh("web")
        assert listed(it) == [("g", "healthy")]


@pytest.mark.slow
async def test_a_request_is_held_after_a_hub_has_left(site, monkeypatch):
    for name in ("GONE_NS", "LOST_NS"):  # a loaded machine may need longer
        monkeypatch.setattr(hold_policy, name, 600 * 10**9)
    async with site() as it:
        top = await it.node("g", "global", "eu", gateway={})
        regional = await it.node("r", "regional", "us", above=top)
        await it.application("web-1", regional)
        client = await it.client()
        assert (await client.ask()).status == 200
        await regional.leave()
        await client.send(b"GET / HTTP/1.1\r\nHost: web.service.mpreg\r\n\r\n")
        await until(lambda: top.api.remaining().requests)
        await it.application("web-2", top)
        assert (await client.read()).body == b"web-2"


@pytest.mark.slow
async def test_a_reload_of_another_listener_keeps_the_requests_in_flight(site):
    may_respond = anyio.Event()

    async def slow(peer, request):
        await may_respond.wait()
        await peer.send(response(200))

    async with site("own") as it:
        it.app.handle, client, config = slow, await it.client(), it.gateway._config
        await client.send(b"GET / HTTP/1.1\r\nHost: web.service.mpreg\r\n\r\n")
        await until(lambda: it.gateway.api.remaining().requests)
        plugins = structs.replace(config.plugins, options={**config.plugins.options, **DNS})
        it.gateway.change(structs.replace(config, plugins=plugins))
        await until(lambda: "dns" in it.gateway.served)
        may_respond.set()
        assert (await client.read("GET")).status == 200


async def test_a_hub_without_the_plugin_is_named(site):
    async with site("hubs") as it:
        with it.hub.api.step() as core:
            del core.itself.requests.dispatcher.intercepted[GATEWAY_PICK]
        assert b"g lacks the plugin gateway" in (await it.ask()).body
