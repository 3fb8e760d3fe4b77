"""A member that failed or left is forgotten after a day, although the others clean up at different times."""

import pytest

from mpreg_core.node import hosted, pool_stack, pools, table
from mpreg_core.units import NS_PER_S
from mpreg_testkit import Fleet, installed_parts

DAY_S, CLEANUP_S = 400, 300


@pytest.fixture(autouse=True)
def short_day(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (hosted, pool_stack, pools, table):
        monkeypatch.setattr(module, "REAP_AFTER_NS", DAY_S * NS_PER_S)


def formed(*plugins: str) -> Fleet:
    fleet = Fleet.of_shape(installed_parts(*plugins), 1, 1, 2, 2)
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


def test_a_node_that_joins_later_hears_when_it_left_and_forgets_it_in_time():
    fleet, gone, late = formed(), "us-east-1-c2", "us-east-1-c1"
    fleet.world.leave(gone)
    fleet.world.run(DAY_S - 50)
    restart(fleet, late)
    state = fleet.world.nodes[late].core.state
    assert state.stacks["local:us-east-1"].table.gone_ns(state.now_ns, gone) / NS_PER_S > DAY_S - 40
    fleet.world.run(CLEANUP_S + 30)
    assert traces_of(fleet, gone) == set()
