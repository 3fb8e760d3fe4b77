"""The figures that the deployment guide promises, as far as its own blocks do not show them."""

import logging
from contextlib import AsyncExitStack
from pathlib import Path

import anyio
import pytest
from stage import blocks_of

from mpreg.health import HealthChecker
from mpreg.production import ProductionConfig, ProductionNode
from mpreg_node import registry_status
from mpreg_testkit import Fleet, installed_parts

pytestmark = [pytest.mark.anyio, pytest.mark.slow]

PLANES = ("gossip", "membership", "consensus", "routing")


@pytest.fixture
def anyio_backend():
    return "asyncio"


def below(parent, name, tier, **settings):
    """A node on free ports below another."""
    own = {"network.listen_host": "127.0.0.1", "network.listen_port": 0, "monitoring.metrics_port": 0}
    own |= {f"network.{plane}_port": 0 for plane in PLANES} | settings
    if parent is not None:
        at = parent._runner.endpoints
        peer = {"host": "127.0.0.1"} | {f"{plane}_port": at[plane].port for plane in PLANES}
        own |= {"node.parent_hub": parent.config.node_id, "federation.peers": {parent.config.node_id: peer}}
    return ProductionNode(ProductionConfig(node_id=name, hub_tier=tier, region="us", settings=own))


async def until(condition):
    with anyio.fail_after(20):
        while not condition():
            await anyio.sleep(0.02)


async def test_a_full_hub_refuses_a_node_which_then_attaches_to_another(caplog):
    caplog.set_level(logging.INFO, "mpreg")
    async with AsyncExitStack() as stack:
        top = await stack.enter_async_context(below(None, "top", "global"))
        region = await stack.enter_async_context(below(top, "region", "regional"))
        full = await stack.enter_async_context(below(region, "full", "local", **{"hubs.max_clusters": 1}))
        await stack.enter_async_context(below(region, "free", "local"))
        await until(lambda: "free" in registry_status(full.api)["hubs"])
        first = await stack.enter_async_context(below(full, "first", "cluster"))
        await until(lambda: first.api.status().parent_hub == "full")
        second = await stack.enter_async_context(below(full, "second", "cluster"))
        await until(lambda: second.api.status().parent_hub == "free")
        assert full.api.status().children == ["first"]
        assert "cannot join full: " in caplog.text


@pytest.mark.parametrize("fault", ["crash", "pause"])
@pytest.mark.parametrize(
    ("page", "within_s"), [("tests/guide/first_guide.md", 60), ("docs/PRODUCTION_DEPLOYMENT.md", 10)]
)
async def test_nodes_find_another_hub_in_time_with_the_configuration_of_the_page(page, within_s, fault, tmp_path):
    """In the simulator: a hub dies, or its machine freezes, so that nothing is refused."""
    file = tmp_path / "production.yaml"
    blocks = blocks_of((Path(__file__).resolve().parents[2] / page).read_text())
    file.write_text(next(block.text for block in blocks if "production.yaml" in block.text))
    fleet = Fleet.of_shape(installed_parts(config=str(file)), 1, 1, 2, 1)
    fleet.world.run_until(fleet.is_whole, 30)
    fleet.world.run(5)  # by then, each node has heard of other hubs
    getattr(fleet.world, fault)("us-east-1")
    moved = fleet.world.nodes["us-east-1-c1"].core.state
    seconds = fleet.world.run_until(lambda: moved.parent == "us-east-2", 2 * within_s)
    print(f"{page}, {fault}: another hub after {seconds:.1f} s")
    assert seconds < within_s


async def test_a_node_looks_at_its_health_every_thirty_seconds_or_as_it_is_told(caplog):
    assert ProductionConfig(node_id="a").load().monitoring.health_check_interval == 30.0
    async with below(None, "top", "global", **{"monitoring.health_check_interval": 0.05}) as node:
        HealthChecker().register_check("disk", lambda: {"status": "degraded", "details": {"reasons": ["90 % full"]}})
        await until(lambda: "health: disk is degraded: 90 % full" in caplog.text)
        assert node.api.ready()
