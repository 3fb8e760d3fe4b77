"""The contract for listeners, used by the examples of the documentation as they are printed."""

import re
import socket
import time
from dataclasses import replace
from pathlib import Path
from types import ModuleType

import anyio
import httpx2
import pytest
from msgspec import structs
from real_nodes import until

from mpreg_core import Cluster, Endpoint, InvalidInputError, NoRouteError
from mpreg_node import LoadBalancer
from mpreg_node.plugins.discovery import load_plugins
from mpreg_node.plugins.registry import Plugins

pytestmark = pytest.mark.anyio

DOCS = Path(__file__).resolve().parents[3] / "docs"
PAGES = (DOCS / "listeners.md").read_text() + (DOCS / "reference/proxies.md").read_text()
SECURITY = {"authentication": {"secret_key": "a-secret-that-is-long-enough-for-a-test-0123456789"}}


@pytest.fixture
def roster():
    module = ModuleType("roster")
    exec("\n".join(re.findall(r"^```python\n(.*?)^```", PAGES, re.DOTALL | re.MULTILINE)), vars(module))
    return module


@pytest.fixture
def hub(node, plugins, roster):
    def make(**sections):
        options = {"roster": {"port": 0}}
        runner = node("g", "global", "eu", services=True, monitoring={"metrics_port": 0}, options=options, **sections)
        runner._plugins = Plugins([*plugins.loaded, *load_plugins(entry_points=[], extra=[("roster", roster)]).loaded])
        return runner

    return make


async def register(hub, *names):
    for name in names:
        await hub.register(Cluster(id=name, services=("web",), endpoints=(f"http://{name}.test/",)))
    await hub.catalog_cache.refresh("web")


def viewer_token(hub):
    return hub.plan.authenticator.issue("viewer", "viewer", int(time.time()), 600)


async def query(runner, line):
    async with await anyio.connect_tcp("127.0.0.1", runner.served["roster"].port) as stream:
        await stream.send(line + b"\n")
        return b"".join([chunk async for chunk in stream]).decode()


@pytest.mark.slow
async def test_a_listener_has_the_catalog_authentication_health_and_metrics(hub):
    runner = hub(security=SECURITY)
    async with runner as g:
        await register(g, "web-1")
        assert await query(runner, b"\xff") == ""
        assert await query(runner, b"") == "error: unauthenticated\n"
        assert await query(runner, viewer_token(g).encode()) == "web web-1 healthy\n"
        check = g.health().checks["roster"]
        assert (check.status, check.details["listening"]) == ("healthy", str(runner.served["roster"]))
        assert g.counters()["roster_queries_total", ()] == 3


@pytest.mark.slow
async def test_a_listener_restarts_alone_and_its_outage_shows(hub):
    def set_port(port):
        plugins = structs.replace(runner._config.plugins, options={"roster": {"port": port}})
        runner.change(structs.replace(runner._config, plugins=plugins))

    def status():
        return getattr(g.health().checks.get("roster"), "status", None)

    runner = hub()
    async with runner as g:
        api = runner.served["http"]
        with socket.create_server(("127.0.0.1", 0)) as taken:
            set_port(taken.getsockname()[1])
            assert status() == "degraded"
            await until(lambda: status() == "unhealthy")
            set_port(None)
            await until(lambda: status() is None)
        assert runner.served["http"] is api


@pytest.mark.slow
@pytest.mark.parametrize("is_declared", [True, False], ids=["with listens", "without"])
async def test_readyz_waits_for_a_listener_that_starts_but_not_for_a_failed_one(hub, roster, is_declared, caplog):
    async def run(context, options, task_status):
        starts.append(context.node)
        await may_start.wait()
        task_status.started({"roster": Endpoint("127.0.0.1", 1)})
        await must_fail.wait()
        raise OSError("broken")

    async def probe(path="readyz"):
        response = await client.get(f"http://{runner.served['http']}/{path}")
        return response.status_code, response.json().get("not_listening")

    async def start():
        await until(lambda: starts and starts[0].ready())
        assert (await probe(), await probe("health")) == ((503, ["roster"]), (503, None))
        may_start.set()

    starts, may_start, must_fail = [], anyio.Event(), anyio.Event()
    roster.SPEC = replace(roster.SPEC, run=run, listens=roster.SPEC.listens if is_declared else None)
    runner = hub()
    async with httpx2.AsyncClient(trust_env=False) as client, anyio.create_task_group() as tasks:
        tasks.start_soon(start)
        async with runner as g:
            assert await probe() == (200, None)
            may_start = anyio.Event()
            must_fail.set()
            await until(lambda: "service roster failed" in caplog.text)
            assert (await probe(), await probe("health")) == ((200, None), (503 if is_declared else 200, None))
            must_fail = anyio.Event()
            may_start.set()
            await until(lambda: len(starts) > 1 and not g.outages)
            may_start, api, count = anyio.Event(), runner.served["http"], len(starts)
            plugins = structs.replace(runner._config.plugins, options={"roster": {"port": 1}})
            runner.change(structs.replace(runner._config, plugins=plugins))
            with anyio.CancelScope() as waiting:
                waiting.cancel()
                await runner.wait_restarted()
            assert waiting.cancelled_caught == is_declared
            await until(lambda: len(starts) > count and (is_declared or runner.served["http"] is not api))
            assert await probe() == ((503, ["roster"]) if is_declared else (200, None))
            may_start.set()
            await runner.wait_restarted()
            assert (await probe(), "roster" in g.outages) == ((200, None), False)


@pytest.mark.slow
async def test_an_asgi_application_admits_callers_as_the_http_api_does(hub, roster):
    roster.SPEC = replace(roster.SPEC, run=roster.run_http)
    runner = hub(security=SECURITY)
    async with runner as g, httpx2.AsyncClient(trust_env=False) as client:
        await register(g, "web-1")
        url = f"http://{runner.served['roster']}/"
        assert (await client.get(url)).status_code == 401
        assert (await client.get(url, headers={"authorization": f"Bearer {viewer_token(g)}"})).json() == ["web"]


async def test_reported_failures_eject_an_instance(node, roster):
    async def send(endpoint):
        if "dead" in endpoint:
            raise ConnectionRefusedError("connection refused")
        return endpoint

    async with node("g", "global", "eu") as g:
        await register(g, "dead", "live")
        balancer = LoadBalancer(g, "roster")
        assert {await roster.forward(balancer, "web", send) for _ in range(100)} == {"http://live.test/"}
        (web,) = (await g.catalog("web")).services
        assert {it.id: it.is_available for it in web.instances} == {"dead": False, "live": True}
        await g.deregister("live")
        with pytest.raises(NoRouteError):
            await roster.forward(balancer, "web", send)


@pytest.mark.slow
async def test_a_proxied_request_is_retried_at_the_instance_of_another_hub(node, roster):
    async def send(endpoint):
        if "dead" in endpoint:
            raise ConnectionRefusedError("connection refused")
        return endpoint

    top = node("g", "global", "eu")
    async with top as g, node("r", "regional", "us", top) as r:
        await until(r.ready)
        await register(g, "dead"), await register(r, "live")
        while len(await g.discover("web")) < 2:
            await anyio.sleep(0.02)
        assert {await roster.proxy(g, "web", "caller", send) for _ in range(10)} == {"http://live.test/"}
        with pytest.raises(NoRouteError):
            await roster.proxy(g, "none", "caller", send)


@pytest.mark.slow
async def test_the_next_hub_continues_a_pick_and_a_loop_is_refused(node):
    def pick():
        try:
            with LoadBalancer(g, "roster").begin("web") as attempt:
                return attempt.pick
        except NoRouteError:
            return None

    top = node("g", "global", "eu")
    async with top as g, node("r", "regional", "eu", top) as r:
        await until(r.ready)
        await register(r, "web-1")
        await until(pick)
        first = pick()
        assert (first.to, first.endpoint) == ("r", "")
        picks = LoadBalancer(r, "roster").continue_picks(first.route, 2)
        assert [it.endpoint for it in picks] == ["http://web-1.test/"] * 2
        with pytest.raises(NoRouteError, match="routing loop at g"):
            LoadBalancer(g, "roster").continue_picks(first.route, 1)


@pytest.mark.slow
async def test_an_observer_that_raises_does_not_stop_the_others(hub):
    runner, changed = hub(), []
    async with runner as g:
        g.catalog_cache.observers += [lambda names: 1 / 0, changed.append]
        await register(g, "web-1")
        assert changed
        assert await query(runner, b"") == "web web-1 healthy\n"
        assert g.counters()["mpreg_core_errors_total", ()] > 0


@pytest.mark.slow
@pytest.mark.parametrize("counters", [{"roster_total": 1}, {("roster_total", ("code", "x")): 1}, None])
async def test_malformed_counters_leave_the_other_metrics(hub, counters):
    runner = hub()
    async with runner as g, httpx2.AsyncClient(trust_env=False) as client:
        g.listeners["roster"].counters = lambda: counters
        page = (await client.get(f"http://{runner.served['metrics']}/metrics")).text
        assert re.search(r"^mpreg_core_errors_total [1-9]", page, re.MULTILINE)
        assert "roster_total" not in page


@pytest.mark.slow
async def test_an_unknown_result_is_refused(node):
    async with node("g", "global", "eu") as g:
        await register(g, "web-1")
        with LoadBalancer(g, "roster").begin("web") as attempt, pytest.raises(InvalidInputError, match="got 'success'"):
            attempt.end("success")
