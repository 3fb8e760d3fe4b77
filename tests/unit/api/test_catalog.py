"""Any node lists every instance of the federation, with details that it fetches on demand."""

from contextlib import AsyncExitStack, asynccontextmanager

import anyio
import pytest
from real_nodes import port_of, until

from mpreg_client import Client, Cluster, InvalidInputError, NotFoundError, UnavailableError, sync
from mpreg_client.wire.services import CATALOG_GATHER
from mpreg_node.api.catalog import instance_fetch as fetcher

pytestmark = pytest.mark.anyio

TREE = {
    "g": ("global", "us", None), "us": ("regional", "us", "g"), "eu": ("regional", "eu", "g"),
    "us-1": ("local", "us", "us"), "eu-1": ("local", "eu", "eu"), "leaf": ("cluster", "eu", "eu-1"),
}  # fmt: skip


def shop(name, *services, **more):
    return Cluster(id=name, services=services or ("pay",), endpoints=(f"http://{name}.test/",), **more)


async def answer(request):
    return 1


@pytest.fixture
def tree(node, monkeypatch):
    """`pay` has an application at `us-1`, a client at `eu-1`, and a handler at `leaf`."""
    monkeypatch.setattr(fetcher, "CACHE_NS", 0)

    @asynccontextmanager
    async def opened():
        async with AsyncExitStack() as stack:
            made, running = {}, {}
            for name, (tier, region, parent) in TREE.items():
                made[name] = node(name, tier, region, above=made.get(parent))
                running[name] = await stack.enter_async_context(made[name])
                await until(running[name].ready)
            client = await stack.enter_async_context(Client(port_of(made["eu-1"]), name="billing"))
            await client.serve("pay", answer)
            await running["leaf"].serve("pay", answer)
            await running["us-1"].register(shop("shop", tags={"version": "2"}, load=0.5))
            await known(running, "pay", 3)
            yield running, client

    return opened


async def known(nodes, service, count):
    directories = [nodes[name]._core.directory for name in ("g", "us", "eu")]
    await until(lambda: all(sum(it.instances for it in each.groups(service)) == count for each in directories))


def ids(services):
    return [instance.id for service in services for instance in service.instances]


@pytest.mark.slow
async def test_every_node_and_client_lists_all_instances_with_their_details_nearest_first(tree):
    async with tree() as (nodes, client):
        for name, asked in {**nodes, "client": client}.items():
            (service,) = await asked.services("pay")
            assert (service.status, service.available, service.total) == ("healthy", 3, 3), name
            found = {it.id: (it.kind, it.node, it.hub, it.region) for it in service.instances}
            assert found == {
                "shop": ("application", "us-1", "us-1", "us"),
                "billing": ("client", "eu-1", "eu-1", "eu"),
                "leaf": ("node", "leaf", "eu-1", "eu"),
            }, name
            assert ids([service]).index("shop") == (0 if name in ("g", "us", "us-1") else 2), name
            ((application,),) = [it.instances for it in await asked.services("shop")]
            assert (application.endpoints, application.tags, application.load) == (
                ("http://shop.test/",), {"version": "2"}, 0.5,
            )  # fmt: skip
            assert {it.cluster: it.endpoints for it in await asked.discover("pay")}["shop"] == ("http://shop.test/",)
            assert [it.cluster for it in await asked.discover("billing")] == ["billing"]
            assert (await asked.request("pay", 1, target="billing")).instance == "billing"
        traffic = (await nodes["us-1"].services("billing"))[0].traffic
        assert sum(count for _, count in traffic.latencies) == 7
        assert (traffic.rate > 0, traffic.error_rate, 0 < traffic.p50_ms <= traffic.p99_ms) == (True, 0, True)
        assert {hub.id: (hub.clusters, hub.services) for hub in await nodes["leaf"].fetch_hubs()}["us"] == (1, ("pay",))


@pytest.mark.slow
async def test_filters_choose_instances_and_what_is_unknown_is_an_error(tree):
    async with tree() as (nodes, client):
        await nodes["us-1"].register(shop("other", "ship", status="unhealthy", tags={"version": "1"}))
        await known(nodes, "ship", 1)
        for asked in (client, nodes["leaf"]):
            assert ids(await asked.services(tags=["version"])) == ["shop", "other"]
            assert ids(await asked.services(tags=["version=1"])) == ["other"]
            assert sorted(ids(await asked.services(region="eu"))) == ["billing", "leaf"]
            assert [(it.name, it.status) for it in await asked.services(status="unhealthy")] == [("ship", "unhealthy")]
            assert [(it.total, it.instances) for it in await asked.services("ship", region="eu")] == [(1, ())]
            for filters, error, message in (
                ({"name": "pya"}, NotFoundError, "no service or instance 'pya', did you mean 'pay'"),
                ({"region": "ue"}, NotFoundError, r"no region 'ue' \(known: eu, us\)"),
                ({"tags": ["verison=2"]}, NotFoundError, "no tag 'verison' .* did you mean 'version'"),
                ({"tags": ["=2"]}, InvalidInputError, "NAME or NAME=VALUE"),
                ({"status": "fine"}, InvalidInputError, "status"),
                ({"limit": 0}, InvalidInputError, "expected 1 to 2000 services"),
            ):
                with pytest.raises(error, match=message):
                    await asked.catalog(**filters)


@pytest.mark.slow
async def test_a_large_catalog_comes_in_pages_and_parts(tree, monkeypatch):
    monkeypatch.setattr(fetcher, "PART_BYTES", 20_000)
    async with tree() as (nodes, client):
        names = [f"s{number:03}" for number in range(600)]
        for start in range(0, 600, 100):
            await nodes["us-1" if start % 200 else "eu-1"].register(shop(f"shop-{start}", *names[start : start + 100]))
        await known(nodes, names[-1], 1)
        await known(nodes, names[400], 1)
        assert [service.name for service in await client.services()] == ["pay", *names]
        page = await nodes["leaf"].catalog(after="s098", limit=3)
        assert ([service.name for service in page.services], page.next) == (names[99:102], "s101")


@pytest.mark.slow
async def test_a_watch_tells_changes_and_not_traffic(tree):
    async with tree() as (nodes, client):
        with anyio.fail_after(20):
            async with client.watch_services("ship") as changes:
                assert not await anext(changes)
                await nodes["us-1"].register(shop("other", "ship"))
                assert ids(await anext(changes)) == ["other"]
                await client.heartbeat("other", load=0.3)
                with anyio.move_on_after(1.2):
                    pytest.fail(f"a load is no change: {await anext(changes)}")
                await nodes["leaf"].heartbeat("other", status="unhealthy")
                assert [service.status for service in await anext(changes)] == ["unhealthy"]
                await client.deregister("other")
                assert not await anext(changes)


@pytest.mark.slow
async def test_details_are_fetched_once_for_all_who_ask_within_a_moment(tree, monkeypatch):
    async with tree() as (nodes, _):
        monkeypatch.setattr(fetcher, "CACHE_NS", 60 * 10**9)
        asked, gather = [], nodes["us-1"].fetcher._from_pools

        async def counting(*arguments, **more):
            asked.append(arguments)
            return await gather(*arguments, **more)

        monkeypatch.setattr(nodes["us-1"].fetcher, "_from_pools", counting)
        async with anyio.create_task_group() as tasks:
            for name in ("leaf", "eu-1", "eu", "g") * 5:
                tasks.start_soon(nodes[name].services, "pay")
        assert len(asked) == 1
        await nodes["us-1"].register(shop("second"))
        await known(nodes, "pay", 4)
        assert "second" in ids(await nodes["g"].services("pay")), "a change of the directory ends the cache"


@pytest.mark.slow
async def test_a_hub_that_does_not_answer_is_named_and_its_instances_are_not_called_healthy(tree):
    async def refuse(request):
        raise UnavailableError("not now")

    async with tree() as (nodes, client):
        nodes["us-1"].add_handler(CATALOG_GATHER, refuse)
        page = await client.catalog("pay")
        assert (page.unreachable, page.services[0].status) == (("us-1",), "degraded")
        assert [(it.id, it.status) for it in page.services[0].instances][-1] == ("shop", "unknown")
        nodes["eu-1"].add_handler(CATALOG_GATHER, refuse)
        assert (await nodes["leaf"].catalog("pay")).unreachable == ("eu-1",)
        with pytest.raises(UnavailableError, match="'ship' is not known here, and eu-1 did not answer"):
            await nodes["leaf"].services("ship")


async def test_a_program_that_dies_is_missed_until_it_is_deregistered_and_one_that_ends_is_not(node):
    made = node("only", "global", "us")
    async with made as hub:
        async with Client(port_of(made), name="tidy") as client:
            await client.serve("pay", answer)
        with anyio.CancelScope() as scope:
            async with Client(port_of(made), name="killed") as client:
                await client.serve("ship", answer)
                scope.cancel()
                await anyio.sleep_forever()
        await until(lambda: not hub._core.clients)

        def look():
            with sync.Client(port_of(made)) as blocking, blocking.watch_services() as changes:
                return next(changes)

        (service,) = await anyio.to_thread.run_sync(look)
        assert (service.name, service.status) == ("ship", "unhealthy")
        assert [(it.id, it.output) for it in service.instances] == [("killed", "its connection to only has closed")]
        assert await hub.discover("ship") == []
        await hub.deregister("killed")
        assert await hub.services() == []


@pytest.mark.slow
async def test_an_application_of_a_draining_hub_is_listed_once(node):
    async with (
        (top := node("top", "regional", "us")) as above,
        node("one", "local", "us", above=top) as one,
        node("two", "local", "us", above=top) as two,
    ):
        await until(lambda: one.ready() and two.ready())
        await one.register(shop("shop"))
        core = one._core  # a hub lends to a sibling only if it has heard of it
        await until(lambda: "two" in core.takeover.successors(core.registrations.get("shop"), core.state.member("one")))
        await one.drain()
        await until(lambda: sum(it.instances for it in above._core.directory.groups("pay")) == 2)
        catalog = await above.catalog("pay")
        (service,) = catalog.services
        assert catalog.unreachable == ()
        assert (service.status, [it.hub for it in service.instances]) == ("healthy", ["two"])
        assert [it.hub for it in await above.discover("pay")] == ["two"]
