"""Any node takes a heartbeat or a deregistration, also for a hub that drains and for an instance that is lost."""

from contextlib import AsyncExitStack, asynccontextmanager

import pytest
from real_nodes import until

from mpreg_client import Cluster, ConflictError, HealthCheck, NotFoundError

pytestmark = pytest.mark.anyio

TREE = {
    "g": ("global", "us", None), "us": ("regional", "us", "g"), "eu": ("regional", "eu", "g"),
    "a": ("local", "us", "us"), "b": ("local", "us", "us"), "far": ("local", "eu", "eu"),
}  # fmt: skip


@pytest.fixture
def tree(node):
    @asynccontextmanager
    async def opened():
        async with AsyncExitStack() as stack:
            made, running = {}, {}
            for name, (tier, region, parent) in TREE.items():
                made[name] = node(name, tier, region, above=made.get(parent))
                running[name] = await stack.enter_async_context(made[name])
                await until(running[name].ready)
            await until(lambda: running["a"]._core.state.member("b") is not None)
            yield running

    return opened


def shop(name, **more):
    return Cluster(**{"id": name, "services": (f"{name}-pay",), "endpoints": (f"http://{name}.test/",), **more})


def held(hub):
    return {cluster.id: cluster for cluster in hub._core.registrations.known()}


@pytest.mark.slow
async def test_calls_for_an_application_of_a_draining_hub_reach_the_hub_that_serves_it(tree):
    async with tree() as nodes:
        a, b, asked = nodes["a"], nodes["b"], ("a", "b", "us", "g", "far")
        for name in asked:
            await a.register(shop(f"via-{name}"))
        await a.drain()
        await until(lambda: len(held(b)) == len(asked) and a._core.handoff.is_over())
        await a.register(shop("via-a", capacity=3))
        await until(lambda: held(b)["via-a"].capacity == 3)
        for name in asked:
            await nodes[name].heartbeat(f"via-{name}", load=0.5)
            assert held(b)[f"via-{name}"].load == 0.5, name
            await nodes[name].deregister(f"via-{name}")
            assert f"via-{name}" not in held(b), name
        await until(lambda: not held(a))


@pytest.mark.slow
@pytest.mark.usefixtures("virtual_clock")
async def test_any_node_ends_the_report_of_an_expired_application(tree):
    async with tree() as nodes:
        a, directory = nodes["a"], nodes["eu"]._core.directory
        for name in ("b", "us", "g", "far"):
            await a.register(shop(f"via-{name}", ttl=0.05))
            await until(lambda name=name: any(group.lost for group in directory.groups(f"via-{name}-pay")))
            await nodes[name].deregister(f"via-{name}")
            assert not a._core.directory.instances.lost, name
            with pytest.raises(NotFoundError):
                await nodes[name].deregister("unknown")


@pytest.mark.slow
async def test_an_id_is_free_at_a_sibling_as_soon_as_it_is_deregistered(tree):
    async with tree() as nodes:
        other = shop("shop", endpoints=("http://other.test/",))
        await nodes["a"].register(shop("shop"))
        await until(lambda: nodes["b"]._core.registrations.copies("shop"))
        with pytest.raises(ConflictError, match="is taken by"):
            await nodes["b"].register(other)
        await nodes["a"].deregister("shop")
        await nodes["b"].register(other)


@pytest.mark.slow
async def test_any_node_reaches_the_owner_of_an_instance(node):
    async with (
        (top := node("g", "global", "us")) as g,
        (region := node("us", "regional", "us", above=top)),
        (local := node("a", "local", "us", above=region)) as a,
        node("m", "cluster", "us", above=local) as machine,
    ):
        await until(machine.ready)
        await a.register(shop("taken", endpoints=("http://other.test/",)))
        with pytest.raises(ConflictError, match="is taken by"):
            await machine.register(shop("taken", owner="m"))
        await a.register(shop("resting"))
        await a.maintenance("resting", "disk")
        assert (await machine.register(shop("resting", owner="m"))).check_error == "in maintenance: disk"
        await machine.register(shop("shop", owner="m", checks=[HealthCheck(id="beat", ttl=60, body="secret")]))
        await until(lambda: g._core.directory.holders("shop"))
        assert "secret" not in str((machine.clusters(), await g.catalog()))
        for asked in (machine, a, g):
            assert (await asked.heartbeat("shop", check="beat")).status == "healthy"
            assert (await asked.maintenance("shop", "")).status == "unhealthy"
            assert (await asked.maintenance("shop", None)).status == "healthy"
        with pytest.raises(NotFoundError, match="for a handler, drain its node"):
            await g.maintenance("m", "")
        await g.set_tags("shop", {"role": "primary"})
        assert held(machine)["shop"].tags == {"role": "primary"}
        await g.deregister("shop")
        await until(lambda: "shop" not in held(a) | held(machine))
        with pytest.raises(NotFoundError):
            await machine.heartbeat("shop")


async def test_owner_lists_its_applications_without_a_hub(node):
    async with (top := node("g", "global", "us")), node("m", "cluster", "us", above=top) as machine:
        await machine.register(shop("shop", owner="m"))
        await machine.maintenance("shop", "disk")
        for name in ("", "shop-pay"):
            (service,) = (await machine.catalog(name)).services
            assert [it.output for it in service.instances] == ["in maintenance: disk"]
