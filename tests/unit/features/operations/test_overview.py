"""Any node shows the whole federation: all pools in all tiers, and how old each part is."""

import anyio
import pytest
from fleets import formed
from real_nodes import until

from mpreg_core.api.members import MemberSeen, PoolSeen
from mpreg_node.builtin.operations import overview
from mpreg_node.builtin.operations.overview import (
    MEMBERS_MAX,
    REMEMBERED_MAX,
    REMEMBERED_S,
    Overview,
    OverviewCall,
    bounded,
    newest,
)

pytestmark = pytest.mark.anyio


def members(pools):
    return {pool.id: {member.id: member.status for member in pool.members} for pool in pools}


@pytest.mark.slow
@pytest.mark.usefixtures("virtual_clock")
async def test_a_node_shows_pools_of_other_regions_and_remembers_those_that_do_not_answer(node, monkeypatch):
    monkeypatch.setattr(overview, "FRESH_S", 0.0)
    whole = {
        "global": {"g": "alive", "r-eu": "alive", "r-us": "alive"},
        "regional:eu": {"r-eu": "alive"},
        "regional:us": {"r-us": "alive", "l": "alive"},
        "local:l": {"l": "alive", "c": "alive"},
    }
    async with (
        (top := node("g", "global", "world")),
        (us := node("r-us", "regional", "us", above=top)),
        (low := node("l", "local", "us", above=us)),
        node("c", "cluster", "us", above=low) as c,
    ):
        async with node("r-eu", "regional", "eu", above=top) as eu:
            for api in (c, eu):
                with anyio.fail_after(10):
                    while members(seen := await api.federation()) != whole:
                        await anyio.sleep(0.05)
                assert {pool.seen_by for pool in seen if pool.id == "local:l"} <= {"l", "c"}
            at = {pool.id: pool.at for pool in seen}
        await until(lambda: c.findings() is not None)
        after = {pool.id: pool for pool in await c.federation()}
        assert after["regional:eu"].at <= at["regional:eu"] < after["regional:us"].at
        assert members([after["regional:eu"]]) == {"regional:eu": {"r-eu": "alive"}}, "as it was seen last"


def test_an_answer_has_as_many_members_as_fit_and_counts_the_others():
    many = [MemberSeen(f"n{number}", "cluster", "us", "alive", "l", "1", 0.0) for number in range(MEMBERS_MAX - 1)]
    found = bounded([PoolSeen(name, "local", "l", 0.0, many) for name in ("a", "b")])
    assert [(len(pool.members), pool.unlisted) for pool in found] == [(MEMBERS_MAX - 1, 0), (1, MEMBERS_MAX - 2)]


def test_a_hub_that_lies_fills_no_memory_and_its_word_does_not_stay_for_good():
    def words(at, *pools):
        return [PoolSeen(pool, "regional", "liar", at, []) for pool in pools]

    future = newest([], words(1e300, "regional:us"), 100.0)
    assert future == {"regional:us": words(100.0, "regional:us")[0]}
    assert newest(future.values(), [], 100.0 + REMEMBERED_S) == {}
    told = newest(future.values(), words(101.0, *map(str, range(REMEMBERED_MAX))), 101.0)
    assert len(told) == REMEMBERED_MAX
    assert "regional:us" not in told, "the oldest makes room"


@pytest.mark.slow
async def test_a_node_knows_its_own_pools_better_than_others(federation):
    fed = formed(federation, regions=("us",), hubs=1, clusters=1)

    async def lie(*call, **how):
        return [PoolSeen("regional:us", "regional", "liar", 1e300, [])]

    found = await Overview(fed.world.nodes["r-us"].core.state, lie, lambda _: {}).pools()
    assert {pool.id: pool.seen_by for pool in found} == {"global": "r-us", "regional:us": "r-us"}


@pytest.mark.slow
async def test_many_who_ask_at_once_cost_the_hubs_below_one_answer(federation):
    fed, asked = federation(), []
    fed.grow(regions=("us", "eu"), hubs=1, clusters=1)
    fed.world.run_until(fed.complete, 10)

    async def ask(hub, service, call, kind, **how):
        asked.append((hub, call.timeout))
        await anyio.sleep(0.01)
        return []

    overview = Overview(fed.world.nodes["g"].core.state, ask, lambda _: {})
    async with anyio.create_task_group() as tasks:
        for _ in range(20):
            tasks.start_soon(overview.on_query, OverviewCall(timeout=1e-9))
    assert sorted(asked) == [("r-eu", 0.7), ("r-us", 0.7)]
