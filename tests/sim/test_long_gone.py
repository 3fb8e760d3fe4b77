"""A member that failed or left is forgotten after a day, although the others clean up at different times."""

from functools import partial

import pytest
from msgspec.structs import replace
from swarm.tables import mentions

from mpreg_core.units import NS_PER_S
from mpreg_node.kernel import member_table, pool_stack, pools
from mpreg_node.kernel.bindings import NodeSettings
from mpreg_testkit import Fleet, installed_parts

DAY_S, CLEANUP_S = 200, 100
HUB, POOL = "us-east-1", "local:us-east-1"
C1, C2, C3, C4 = (f"{HUB}-c{number}" for number in (1, 2, 3, 4))


@pytest.fixture(autouse=True)
def short_day(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (pool_stack, pools, member_table):
        monkeypatch.setattr(module, "REAP_AFTER_NS", DAY_S * NS_PER_S)
    monkeypatch.setattr(f"{Fleet.__module__}.NodeSettings", partial(NodeSettings, cleanup_ns=CLEANUP_S * NS_PER_S))


def formed(*plugins: str, hubs: int = 2, clusters: int = 2) -> Fleet:
    fleet = Fleet.of_shape(installed_parts(*plugins), 1, 1, hubs, clusters)
    assert fleet.world.run_until(fleet.is_whole, 30) < 30
    return fleet


def restart(fleet: Fleet, node: str) -> None:
    fleet.world.crash(node)
    fleet.world.start(node)
    fleet.world.run(20)


def traces_of(fleet: Fleet, gone: str) -> set[tuple[str, str]]:
    """Who still holds what of a node."""
    return {
        (name, key)
        for name, node in fleet.world.nodes.items()
        if name != gone
        for stack in node.core.state.stacks.values()
        for key in (*stack.items._items, *(f"table/{entry.member.id}" for entry in stack.table))
        if key.endswith(f"/{gone}")
    }


@pytest.mark.slow
@pytest.mark.parametrize("gossip", ["hybrid", "plumtree"])
@pytest.mark.parametrize(("gone", "other"), [("us-east-1-c2", "us-east-1-c1"), ("us-east-2", "us-east-1")])
def test_those_that_clean_up_later_do_not_bring_it_back(gossip, gone, other):
    fleet = formed(f"gossip={gossip}")
    fleet.world.run(CLEANUP_S / 2)
    restart(fleet, other)
    fleet.world.command(gone, lambda core: core.registry.serve("pay"))
    fleet.world.run(3)
    fleet.world.crash(gone)
    fleet.world.run(DAY_S - 10)
    assert (other, f"table/{gone}") in traces_of(fleet, gone)
    stack = fleet.world.nodes[other].core.state.upper_stack()
    record = stack.items.get(f"m/{gone}")
    fleet.world.run(CLEANUP_S + 30)
    assert traces_of(fleet, gone) == set()
    assert not stack.would_take(record), "or gossip would hand it on and on"


@pytest.mark.slow
def test_a_node_that_joins_later_hears_when_it_left_and_forgets_it_in_time():
    fleet, gone, late = formed(), "us-east-1-c2", "us-east-1-c1"
    fleet.world.leave(gone)
    fleet.world.run(DAY_S - 50)
    restart(fleet, late)
    state = fleet.world.nodes[late].core.state
    assert state.stacks["local:us-east-1"].table.gone_ns(state.now_ns, gone) / NS_PER_S > DAY_S - 40
    fleet.world.run(CLEANUP_S + 30)
    assert traces_of(fleet, gone) == set()


def stack_at(fleet: Fleet, node: str) -> pool_stack.PoolStack:
    return fleet.world.nodes[node].core.state.stacks[POOL]


def writes(fleet: Fleet, node: str) -> bool:
    ticket, results = fleet.propose(node, "k", node, 8, "pool"), fleet.world.nodes[node].results
    fleet.world.run_until(lambda: ticket in results, 10)
    return bool(getattr(results.get(ticket), "applied", False))


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["quorum", "raft"])
def test_the_small_side_of_a_long_partition_forgets_no_voter_also_if_it_restarts_without_disks(engine):
    fleet = formed(f"consensus={engine}", hubs=1, clusters=4)
    fleet.world.run(90)
    fleet.world.network.partition([C1, C2, C3])
    fleet.world.run(DAY_S + CLEANUP_S + 30)
    for node in (C4, HUB):
        fleet.world.crash(node)
        fleet.world.replace(node)
        fleet.world.run(30)
    assert stack_at(fleet, HUB).voters.ids == (HUB, C1, C2, C3, C4)
    assert (writes(fleet, C4), writes(fleet, C1)) == (False, True)


@pytest.mark.slow
def test_a_member_that_is_forgotten_votes_no_more():
    fleet = formed(hubs=1, clusters=4)
    fleet.world.run(10)
    fleet.world.crash(C3)
    fleet.world.crash(C4)
    fleet.world.run(DAY_S + CLEANUP_S + 30)
    assert sorted(stack_at(fleet, HUB).counted()) == [HUB, C1, C2]


@pytest.mark.slow
def test_a_node_whose_clock_is_days_ahead_hears_that_another_hub_has_failed():
    fleet = formed()
    fleet.world.run(20)
    fleet.world.jump(C1, 2 * DAY_S)
    fleet.world.crash("us-east-2")
    fleet.world.run(45)
    assert stack_at(fleet, C1).summaries["us-east-2"].status == "failed"


@pytest.mark.slow_except_first
@pytest.mark.parametrize(
    ("name", "status", "age_s", "is_news", "gone_s"),
    [
        ("new", "failed", 100, True, 100),
        ("new", "failed", -100, True, 0),
        ("new", "left", DAY_S, False, DAY_S),
        ("new", "alive", DAY_S, True, 0),
        (C2, "failed", DAY_S, True, 0),
    ],
)
def test_the_age_of_a_record_counts_only_for_a_member_that_is_unknown_and_gone(name, status, age_s, is_news, gone_s):
    fleet = formed(hubs=1)
    stack = stack_at(fleet, C1)
    stack.table.forgets = True
    member = replace(stack.table.member(C2), id=name, status=status)
    item = pool_stack.member_item(member, name, stack.state.wall_ms - age_s * 1000)
    assert stack.would_take(item) is is_news
    stack.take_item(item)
    assert stack.state.now_ns - stack.table.get(name).since_ns == gone_s * NS_PER_S


@pytest.mark.slow
@pytest.mark.parametrize("plugins", [(), ("raft", "phi", "plumtree")], ids=["default", "others"])
@pytest.mark.parametrize("how", ["crash", "leave"])
def test_no_strategy_keeps_a_member_that_its_pool_has_forgotten(plugins, how):
    fleet = formed(*plugins, hubs=1)
    fleet.world.run(70)
    for number in range(3):
        fleet.add(f"pod-{number}", "cluster", "us-east", HUB)
    fleet.world.run(5)
    for number in range(3):
        getattr(fleet.world, how)(f"pod-{number}")
    stack = fleet.world.nodes[HUB].core.state.stacks[POOL]
    assert mentions(stack, "pod-")
    fleet.world.run(DAY_S + 2 * CLEANUP_S)
    assert [path for hosted in stack.hosted for path in mentions(hosted.machine, "pod-")] == []
