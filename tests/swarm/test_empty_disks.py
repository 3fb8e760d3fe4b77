"""A hub restarts with an empty disk. The hubs are whole nodes, as in the swarm."""

import pytest
from swarm.plan import ENGINES

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("engine", ["quorum"])
@pytest.mark.parametrize("settings", [{"quorum.retry_interval": 0.02}])
def test_it_votes_again_however_often_it_reports_the_loss(federation):
    first, second, _ = federation.hubs
    first.kill()
    first.wipe()
    first.start()
    federation.world.run(5)
    second.kill()
    assert federation.call(first, lambda node: node.state.get("key", consistency="linearizable")).value == 1


@pytest.mark.parametrize("engine", ENGINES)
@pytest.mark.parametrize("layout", ["planet:2"])
@pytest.mark.parametrize("down_s", [9, 10, 14])
def test_voters_that_have_restarted_find_it_before_it_bootstraps(federation, down_s):
    first, *others = federation.deciders
    for hub in federation.deciders:
        hub.kill()
    for hub in others:
        hub.start()
    federation.world.run(down_s)
    first.wipe()
    first.start()
    assert not federation.wait(lambda: first.voters() == {first.name}, 5, 0.25)
    assert federation.call(first, lambda node: node.state.get("key", consistency="linearizable")).value == 1


@pytest.mark.parametrize("engine", ENGINES)
@pytest.mark.parametrize("swaps", [1, 2])
def test_it_soon_runs_the_engine_to_which_the_pool_has_swapped(federation, engine, swaps):
    first, second, _ = federation.hubs
    for strategy in (*set(ENGINES) - {engine}, engine)[:swaps]:
        federation.call(second, lambda node, to=strategy: node.feature("swap").swap(federation.pool, "consensus", to))
        federation.world.run(15)
    first.kill()
    first.wipe()
    first.start()
    assert federation.wait(lambda: first.stack() is not None and first.stack().consensus.follows is not None, 4)
    assert federation.call(first, lambda node: node.state.get("key", consistency="linearizable")).value == 1


async def lock(node):
    async with node.lock("free"):
        pass


async def read(node):
    await node.state.get("key", consistency="linearizable", timeout=30)


async def take_job(node):
    assert [job async for job in node.queue("empty").work(until_empty=True)] == []


@pytest.mark.parametrize("engine", ENGINES)
@pytest.mark.parametrize("operation", [lock, read, take_job])
def test_nothing_waits_for_the_engine_that_a_hub_gives_up(federation, engine, operation):
    first, second, _ = federation.hubs
    first.kill()
    federation.world.run(10)
    (other,) = set(ENGINES) - {engine}
    federation.call(second, lambda node: node.feature("swap").swap(federation.pool, "consensus", other))
    federation.world.run(30)
    first.start()
    assert federation.wait(lambda: first.stack() is not None, 10, 0.001)
    federation.call(first, operation, within_s=5)
    assert first.stack().consensus.part.strategy == other
