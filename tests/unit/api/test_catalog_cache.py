"""The copy of the catalog that listeners answer from, and their health checks."""

import socket
import subprocess
import sys
from math import inf

import anyio
import pytest
from msgspec import structs
from real_nodes import until

from mpreg_core import Backoff, Catalog, Cluster, Instance, TransportError, UnavailableError
from mpreg_node.api.catalog import cache as catalog_cache
from mpreg_node.api.catalog.cache import CachedService
from mpreg_node.api.listeners import listening
from mpreg_node.features.registry.failover import Failover
from mpreg_node.runtime import supervisor

pytestmark = pytest.mark.anyio


def app(name, service="web", **more):
    return Cluster(id=name, services=(service,), endpoints=(f"http://{name}.test/",), **more)


def ids(cache, service="web"):
    return [it.id for it in cache.services[service].instances] if service in cache.services else []


def instance(name, region, status="healthy", **more):
    return Instance(service="s", id=name, kind="application", node="n", hub="n", region=region, status=status, **more)


HOME, SICK = instance("home", "eu", rtt_ms=90.0), instance("sick", "eu", "degraded")
DEAD, EJECTED = instance("dead", "eu", "unhealthy"), instance("ejected", "eu", breaker="open")
NEAR, FAR = instance("near", "us", rtt_ms=80.0), instance("far", "ap", rtt_ms=200.0)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("instances", "groups", "expected"),
    [
        ([FAR, NEAR, HOME, SICK], None, {"home": 1}),
        ([FAR, NEAR, SICK, EJECTED], None, {"near": 1}),
        ([DEAD, SICK, EJECTED], None, {"sick": 1, "ejected": 1}),
        ([DEAD], None, {}),
        ([FAR, NEAR, DEAD], ({"local": 1}, {"ap": 1}), {"far": 1}),
        ([FAR, NEAR, HOME], ({"us": 9, "ap": 1},), {"near": 900, "far": 100}),
        ([NEAR, DEAD], ({"local": 1},), {}),
    ],
)
def test_traffic_goes_to_the_nearest_healthy_region_or_by_the_policy(instances, groups, expected):
    service = CachedService("s", tuple(instances), groups and Failover(groups), 0, {})
    assert {it.id: it.capacity for it in service.preferred(instances, "eu")} == expected


@pytest.mark.slow
async def test_changes_arrive_without_a_sweep(node, monkeypatch):
    monkeypatch.setattr(catalog_cache, "MOVING_S", 0)
    monkeypatch.setattr(catalog_cache, "SWEEP_S", 600)
    monkeypatch.setattr(catalog_cache, "SWEEP_S_MAX", 600)
    top = node("g", "global", "eu")
    async with top as g, node("r", "regional", "us", above=top) as r, listening(g, "test") as listener:
        cache, seen = listener.catalog, []
        await r.register(app("there"))
        await until(lambda: ids(cache) == ["there"])
        await g.register(app("here"))
        await until(lambda: ids(cache) == ["here", "there"])
        cache.observers.append(seen.append)
        before = cache.services["web"]
        await g.register(app("here", tags={"v": "2"}))
        await until(lambda: cache.services["web"].instances[0].tags == {"v": "2"})
        after = cache.services["web"]
        assert (seen[0], after.index > before.index) == (["web"], True)
        assert after.indexes["here", "g"] == (before.indexes["here", "g"].created, after.index)
        await g.heartbeat("here", load=0.5)
        await cache.refresh("web")
        assert cache.services["web"].indexes["here", "g"] == after.indexes["here", "g"], "the load is no change"
        await r.deregister("there")
        await until(lambda: ids(cache) == ["here"])


@pytest.mark.slow
@pytest.mark.usefixtures("virtual_clock")
async def test_a_node_without_a_directory_follows_by_sweeps_and_reads_the_policies(node, monkeypatch):
    monkeypatch.setattr(catalog_cache, "MOVING_S", 0)
    monkeypatch.setattr(catalog_cache, "SWEEP_S", 0.05)
    monkeypatch.setattr(catalog_cache, "PAGE", 2)
    top = node("g", "global", "eu")
    async with top as g:
        middle = node("r", "regional", "eu", above=top)
        async with middle:
            low = node("l", "local", "eu", above=middle)
            async with low, node("c", "cluster", "eu", above=low) as c, listening(c, "test") as listener:
                cache = listener.catalog
                for name in "abcde":
                    await g.register(app(f"{name}1", name))
                await until(lambda: sorted(cache.services) == [*"abcde"])
                await g.deregister("c1")
                await g.state.put("mpreg.failover/a", {"groups": [{"us": 1}]}, scope="federation")
                await until(lambda: "c" not in cache.services and cache.services["a"].policy is not None)


@pytest.mark.slow
async def test_a_slow_read_does_not_undo_a_later_one(node, monkeypatch):
    async with node("g", "global", "eu") as g:
        cache, read, release = g.catalog_cache, g.catalog, anyio.Event()
        await g.register(app("one"))

        async def slow_sweep(name="", **more):
            page = await read(name, **more)
            if not name:
                await release.wait()
            return page

        monkeypatch.setattr(g, "catalog", slow_sweep)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(cache.sweep)
            await anyio.wait_all_tasks_blocked()
            await g.deregister("one")
            await cache.refresh("web")
            release.set()
        assert cache.services == {}


@pytest.mark.usefixtures("virtual_clock")
async def test_an_incomplete_or_stale_copy_shows_in_health(node, monkeypatch):
    async def partial(*_, **__):
        return Catalog((), "", ("r-us",))

    async def failing(*_, **__):
        raise UnavailableError("broken")

    async with node("g", "global", "eu") as g, listening(g, "test") as listener:
        await g.register(app("one"))
        await listener.catalog.sweep()
        assert g.health().checks["test"].status == "healthy"
        monkeypatch.setattr(g, "catalog", partial)
        assert not await listener.catalog.sweep()
        assert [it.status for it in listener.catalog.services["web"].instances] == ["unknown"]
        check = g.health().checks["test"]
        assert (check.status, check.details["reasons"]) == (
            "degraded",
            ["the catalog is incomplete: no response from r-us"],
        )
        monkeypatch.setattr(g, "catalog", failing)
        monkeypatch.setattr(catalog_cache, "STALE_S", 0.01)
        await listener.catalog.sweep()
        await until(lambda: g.health().status == "unhealthy")
        assert g.health().checks["test"].details["reasons"] == ["the catalog is stale: broken"]


@pytest.mark.slow
@pytest.mark.parametrize(("broken", "other"), [("consul", "dns"), ("dns", "consul")])
async def test_a_listener_that_is_down_is_unhealthy_until_it_runs_or_is_off(node, broken, other):
    def reload(options):
        runner.change(replace_options(runner._config, options))

    def status(name):
        return getattr(g.health().checks.get(name), "status", None)

    runner = node("g", "global", "eu", services=True, monitoring={"metrics_port": 0})
    async with runner as g:
        with socket.create_server(("127.0.0.1", 0)) as taken:
            options = {broken: {"port": taken.getsockname()[1]}, other: {"port": 0}}
            with pytest.raises(TransportError, match=f"plugins.options.{broken}.port"):
                async with node("h", "global", "eu", services=True, monitoring={"metrics_port": 0}, options=options):
                    pass
            reload(options)
            await until(lambda: (status(broken), status(other)) == ("unhealthy", "healthy"))
            assert "the listener is down" in g.health().checks[broken].details["reasons"][0]
        await until(lambda: status(broken) == "healthy")
        reload({})
        await until(lambda: (status(broken), status(other)) == (None, None))


@pytest.mark.slow_except_first
@pytest.mark.parametrize("name", ["dns", "consul", "gateway"])
@pytest.mark.usefixtures("virtual_clock")
async def test_a_listener_that_cannot_bind_is_at_no_moment_healthy(node, name, monkeypatch, caplog):
    async def statuses_until(failures):
        seen = {g.health().status}
        while sum(getattr(each, "event", "") == "ServiceRestarts" for each in caplog.records) < failures:
            await anyio.lowlevel.checkpoint()
            seen.add(g.health().status)
        return seen

    monkeypatch.setattr(supervisor, "RESTART_S", Backoff(0.01, 0.02))
    runner = node("g", "global", "eu", services=True, monitoring={"metrics_port": 0}, options={name: {"port": 0}})
    async with runner as g:
        await until(lambda: g.health().status == "healthy")
        with socket.create_server(("127.0.0.1", 0)) as taken:
            options = {name: {"port": taken.getsockname()[1]}}
            runner.change(replace_options(runner._config, options))
            assert await statuses_until(1) == {"degraded", "unhealthy"}
            runner.change(
                replace_options(runner._config, {**options, "admin-http": {"allowed_origins": ["https://a.test"]}})
            )
            assert await statuses_until(4) == {"unhealthy"}
        await until(lambda: g.health().status == "healthy")


@pytest.mark.slow
@pytest.mark.parametrize("how", ["drain", "leave", "join"])
@pytest.mark.usefixtures("virtual_clock")
async def test_an_application_that_may_be_moving_between_hubs_stays_for_a_moment(node, monkeypatch, how):
    async def nothing(*given, **named):
        return Catalog((), "", ())

    monkeypatch.setattr(catalog_cache, "MOVING_S", 600)
    top = node("g", "global", "eu")
    async with top as g, (hub := node("r", "regional", "us", above=top)) as r, listening(g, "test") as listener:
        cache = listener.catalog
        for name in ("web", "written"):
            await r.register(app(f"{name}-1", name))
        await until(lambda: ids(cache) and ids(cache, "written"))
        cache._moved_s = -inf  # the listener may have seen `r` join
        assert not cache.are_nodes_moving()
        if how == "join":
            async with node("x", "regional", "ap", above=top):
                await until(cache.are_nodes_moving)
        else:
            await (r.drain() if how == "drain" else hub.leave())
            await until(cache.are_nodes_moving)
        monkeypatch.setattr(g, "catalog", nothing)
        await cache.sweep()
        await cache.refresh("written")
        assert (ids(cache), ids(cache, "written")) == (["web-1"], [])
        monkeypatch.setattr(catalog_cache, "MOVING_S", 0.01)
        await until(lambda: not ids(cache))


def replace_options(config, options):
    plugins = structs.replace(config.plugins, options=options)
    return structs.replace(config, plugins=plugins)


@pytest.mark.slow
def test_listeners_that_are_off_import_only_their_options():
    program = """
import sys, anyio
from mpreg_node import Node
from mpreg_node.config.load import read_config
ports = {f"{each}_port": 0 for each in ("listen", "gossip", "membership", "consensus", "routing")}
data = {"node": {"id": "n"}, "network": {"listen_host": "127.0.0.1", **ports}, "monitoring": {"metrics_port": 0}}
async def main():
    async with Node(read_config(data=data, env={})[0], services=True):
        prefixes = "dns", "mpreg_dns.", "mpreg_consul.", "mpreg_node.api.catalog.cache"
        print(*sorted(name for name in sys.modules if name.startswith(prefixes)))
anyio.run(main)
"""
    done = subprocess.run((sys.executable, "-c", program), capture_output=True, text=True, check=True, timeout=50)
    assert done.stdout.split() == [
        f"mpreg_{name}.{part}" for name in ("consul", "dns") for part in ("options", "plugin")
    ]


async def test_applications_of_a_failed_hub_that_owns_them_stay_unhealthy(node):
    async with node("g", "global", "eu") as g:
        cache, owned = g.catalog_cache, instance("one", "eu", owner="n", endpoints=("http://one.test/",))
        cache._apply(1, {"s": [owned]})
        cache.nodes = {"n": catalog_cache.KnownNode("n", "eu", "local", "failed", "n.test", 1, None)}
        for read in (2, 3):
            cache._apply(read, {"s": []}, unreachable=["n"])
            (kept,) = cache.services["s"].instances
            assert (kept.status, kept.endpoints, len(kept.checks)) == ("unhealthy", owned.endpoints, 1)
        cache.nodes = {}
        cache._apply(4, {"s": []})
        assert not cache.services
