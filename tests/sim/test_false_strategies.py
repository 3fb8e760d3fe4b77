"""A member invents what its pool has decided about strategies. All others ask their engine, and change nothing."""

import pytest

from mpreg_core.contracts.events import CoreFailed, StrategyFailed
from mpreg_core.errors import MpregError
from mpreg_node.crdt.registers import Decision
from mpreg_node.crdt.value import encode_value
from mpreg_node.features.state.origins import horizon_of, marked
from mpreg_node.features.swap.record import KEY, Change, Engine, Pick, Strategies, write

pytestmark = [pytest.mark.usefixtures("replays"), pytest.mark.slow]

POOL, LIAR = "local:l-us-1", "c-us-1-3"
OTHERS = ("l-us-1", "c-us-1-1", "c-us-1-2")
FAR_MS = 1 << 62


def change(family, use, by="l-us-1"):
    return Strategies(swap=Change("x", family, Pick(use), by, FAR_MS))


LIES = {
    "a swap without an end": change("failure_detector", "nothing"),
    "a swap that others finish": change("failure_detector", "phi"),
    "the end of the engine": change("consensus", "raft"),
    "an engine in which the liar alone votes": Strategies(1, engine=Engine("x", Pick("quorum"), 1 << 50, (LIAR,))),
    "an engine that nobody has": Strategies(1, engine=Engine("x", Pick("nothing"), 1, ())),
    "servers of the liar": Strategies(1, {"transport": Pick("nats", {"servers": ["nats://liar:4222"]})}),
    "a number that cannot grow": Strategies((1 << 64) - 1),
}


@pytest.mark.parametrize("engine", ["default", "raft"])
@pytest.mark.parametrize("lie", LIES)
def test_what_a_member_invents_about_strategies_changes_no_pool(fleet, lie, engine):
    fed = fleet(combination=engine)
    fed.grow(regions=("us",), hubs=1, clusters=3)
    world = fed.world
    world.run_until(fed.complete, 30)
    world.run(5)

    def tell(core):
        name = marked("false-1", horizon_of(core.state.own_pool()))
        false = Decision(index=world.wall_ms, proposal=name, text=encode_value(write(LIES[lie])))
        core.replication.decide(core.state.own_pool(), core.replication.scopes.full("pool", KEY), false)

    for _ in range(3):
        world.command(LIAR, tell)
        world.run(5)
    world.crash(LIAR)
    world.run(20)
    for name in OTHERS:
        core = world.nodes[name].core
        assert core.plugin_features["swap"].strategies(POOL) == Strategies()
        assert core.state.settings.relays.get("local", "") == ""
        assert fed.propose(name, "k", name).applied, "the pool decides"
        failed = [o.event for o in world.nodes[name].events if isinstance(o.event, CoreFailed | StrategyFailed)]
        assert failed == []

    def swap(core, answer):
        core.plugin_features["swap"].swap(answer, POOL, "failure_detector", Pick("phi"), within_ns=30_000_000_000)

    token = world.ask("l-us-1", swap)
    results = world.nodes["l-us-1"].results
    world.run_until(lambda: token in results, 40)
    assert not isinstance(results[token], MpregError), results[token]
    assert (results[token].done, results[token].epoch) == (True, 1)
