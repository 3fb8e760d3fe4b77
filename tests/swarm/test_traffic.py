"""The dashboard's counts of calls beside wrong clocks, a frozen node, several readers and many names."""

from collections import Counter

import anyio
import pytest
from swarm.traffic import collect, counts

from mpreg_node.builtin.operations.calls import ALL_S
from mpreg_node.kernel.call_counts import STEP_S

pytestmark = [pytest.mark.slow, pytest.mark.parametrize(("engine", "layout"), [("quorum", "planet:2")])]


@pytest.mark.parametrize("error_s", [-3600, -30, 30])
def test_a_region_with_a_wrong_clock_is_asked(federation, error_s):
    for hub in federation.hubs[-2:]:
        hub.machine.clock_error_ns = error_s * 10**9
    federation.world.run(2)
    found = federation.call(federation.hubs[0], collect)
    assert (len(found.nodes), found.unreachable) == (len(federation.hubs), [])


def test_all_nodes_are_asked_while_the_first_overview_is_under_way(federation):
    async def open_page(node):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(node.federation)
            await anyio.sleep(0.001)
            return await collect(node)

    assert len(federation.call(federation.hubs[0], open_page).nodes) == len(federation.hubs)


def test_readers_wait_for_a_frozen_node_together_and_share_equal_queries(federation):
    found = []

    async def read(node, service):
        found.append(await collect(node, service))

    async def read_all(node):
        async with anyio.create_task_group() as tasks:
            for service in "abcdabcd":
                tasks.start_soon(read, node, service)

    frozen, began_s = federation.hubs[-1], federation.now_s
    frozen.process.pause()
    federation.call(federation.hubs[0], read_all)
    assert federation.now_s - began_s < ALL_S
    assert [it.unreachable for it in found] == [[frozen.name]] * 8
    assert len({id(it) for it in found}) == 4


def test_the_nodes_behind_a_frozen_hub_are_named(federation):
    federation.call(federation.hubs[0], collect)
    federation.world.run(STEP_S)
    for hub in federation.hubs[-2:]:
        hub.process.pause()
    found = federation.call(federation.hubs[0], collect)
    assert found.unreachable == [it.name for it in federation.hubs[-2:]]


@pytest.mark.parametrize("service", ["pay", ""])
def test_more_groups_than_fit_into_a_reply_still_count_for_their_service(federation, service):
    batch = federation.hubs[-1].api._state.calls.batch
    for step in range(6):
        for number in range(400):
            name = f"{step}-{number}".ljust(60, "x")
            batch["pay", ("", name), name, name, ""] += [1000 << it for it in range(20)]
        federation.world.run(STEP_S)
    found = federation.call(federation.hubs[0], lambda node: collect(node, service))
    assert counts(found) == Counter({(federation.hubs[-1].name, "pay", ""): 6 * 400 * 20})
    assert all(it.instance for node in found.nodes for it in node.groups)
