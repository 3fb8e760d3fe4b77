"""What a program adds to what its node shows."""

from contextlib import AsyncExitStack
from types import SimpleNamespace

import anyio
import httpx2
import pytest
from msgspec import Struct
from prometheus_client import REGISTRY, Gauge
from real_nodes import until

from mpreg_core import Check, Endpoint, ServiceSpec, hookimpl
from mpreg_node.features.probes.health import _CHECKS
from mpreg_node.plugins.discovery import load_plugins
from mpreg_node.plugins.registry import Plugins

pytestmark = pytest.mark.anyio


@pytest.mark.slow
async def test_checks_and_metrics_of_the_program_are_shown_with_the_nodes_own(node):
    runner = node("g", "global", "us", services=True, monitoring={"metrics_port": 0})
    depth = Gauge("shop_queue_depth", "Orders that wait.")
    try:
        async with runner as g, httpx2.AsyncClient(trust_env=False) as client:
            g.add_check("shop", lambda checks: Check("degraded", {"sees": len(checks)}))
            assert (g.health().status, g.health().checks["shop"].details) == ("degraded", {"sees": len(_CHECKS)})
            g.add_check("shop", lambda checks: 1 / 0)
            (reason,) = g.health().checks["shop"].details["reasons"]
            assert "ZeroDivisionError" in reason
            depth.set(3)
            assert "\nshop_queue_depth 3.0\n" in (await client.get(f"http://{runner.served['metrics']}/metrics")).text
    finally:
        REGISTRY.unregister(depth)


async def test_subscribers_of_a_queue_share_its_messages_and_others_get_all(node):
    got = []

    async def take(name, messages):
        async for message in messages:
            got.append((name, message.payload))

    async with (
        node("g", "global", "us") as g,
        g.subscribe("jobs.*", queue="w") as one,
        g.subscribe("jobs.*", queue="w") as two,
        g.subscribe("jobs.*") as every,
        anyio.create_task_group() as tasks,
    ):
        for name, messages in (("worker", one), ("worker", two), ("observer", every)):
            tasks.start_soon(take, name, messages)
        for number in range(10):
            await g.publish("jobs.mail", number)
        await until(lambda: len(got) >= 20)
        await anyio.wait_all_tasks_blocked()
        tasks.cancel_scope.cancel()
    assert sorted(got) == [(name, number) for name in ("observer", "worker") for number in range(10)]


class Depth(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    depth: int = 1


@pytest.mark.slow
async def test_a_service_of_a_plugin_is_checked_for_its_event_loop_and_runs_beside_the_node(
    node, plugins, anyio_backend_name
):
    checked, place = [], Endpoint("here", 1)

    async def run(context, options, task_status):
        task_status.started({f"{context.node.status().node.id}-{options.depth}": place})
        await anyio.sleep_forever()

    def check(plan, options):
        checked.append(plan.backend)

    spec = ServiceSpec(name="probe", summary="Looks around.", options=Depth, run=run, check=check)
    module = SimpleNamespace(mpreg_services=hookimpl(lambda: [spec], specname="mpreg_services"))
    runner = node("g", "global", "us", services=True, monitoring={"metrics_port": 0})
    runner._plugins = Plugins([*plugins.loaded, *load_plugins(entry_points=[], extra=[("probe", module)]).loaded])
    async with runner:
        assert runner.served["g-1"] == place
    assert checked == [anyio_backend_name]


@pytest.mark.slow
async def test_hubs_count_the_nodes_of_the_whole_federation(node):
    counts = {"federation_nodes_total": 4.0, "federation_nodes_healthy": 4.0}
    above, nodes, runners = None, [], []
    async with AsyncExitStack() as stack:
        for name, tier in (("g", "global"), ("r", "regional"), ("l", "local"), ("c", "cluster")):
            above = node(name, tier, "us", above)
            runners.append(above)
            nodes.append(await stack.enter_async_context(above))
        for hub in nodes[:2]:
            await until(lambda hub=hub: {name: hub.counters()[name, ()] for name in counts} == counts)
        await nodes[1].drain()
        await until(lambda: nodes[0].counters()["federation_nodes_healthy", ()] == 3)
        await until(nodes[3].ready)
        await runners[3].leave()
        await until(lambda: nodes[2].counters()["federation_nodes_total", ()] == 3)
        await until(lambda: nodes[0].counters()["federation_nodes_total", ()] == 3)
