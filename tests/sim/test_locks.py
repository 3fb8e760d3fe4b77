"""Locks that hubs take with linearizable keys: one holder at a time, whatever fails."""

from dataclasses import dataclass, field
from itertools import pairwise
from random import Random
from typing import Any

import pytest
from seeds import seeds

from mpreg_core.units import NS_PER_S
from mpreg_node.crdt.keys import full_key
from mpreg_node.crdt.registers import Lease
from mpreg_node.features.state.decisions import DecisionMade, ReadReady

pytestmark = pytest.mark.usefixtures("replays")

SCOPE, KEY = "region", "leader"
LOCK = full_key(SCOPE, "us", KEY)
TTL_S = 4.0
TRY_NS = 2 * NS_PER_S
HUBS = ["r-us", *(f"l-us-{number}" for number in range(1, 5))]
ENGINES = ["default", "raft", "etcd"]


@dataclass
class Contender:
    """A hub that takes the lock whenever it is free, as `state.put(..., if_absent=True, ttl=4)` does.

    Often it renews the lock at the last moment, by writing it again over its own version. `held` has when it had the
    lock by its own reckoning: from the answer, until `TTL_S` after it asked; and the fencing token.
    """

    fed: Any
    node: str
    held: list[tuple[int, int, int]] = field(default_factory=list)
    token: int = 0
    asked_ns: int = 0

    def look(self) -> None:
        """Go on: read, then create the key if there is none, then wait until the lease is over."""
        sim = self.fed.world.nodes[self.node]
        if not sim.alive or sim.paused:
            self.token = 0
            return
        outcome = sim.results.pop(self.token, None) if self.token else None
        if isinstance(outcome, ReadReady):
            self.take()
        elif isinstance(outcome, DecisionMade) and outcome.applied:
            self.held.append((self.fed.world.now_ns, self.asked_ns + round(TTL_S * NS_PER_S), outcome.entry.index))
            self.token = 0
        elif outcome is not None or not self.token:
            self.token = 0
            if not self.held or self.fed.world.now_ns > self.held[-1][1] - NS_PER_S // 4:
                self.read()

    def read(self) -> None:
        self.token = 0
        if LOCK.pool in self.fed.world.nodes[self.node].core.state.stacks:  # else it is still joining
            self.token = self.fed.world.ask(self.node, lambda core, answer: core.decisions.read(answer, SCOPE, TRY_NS))

    def take(self) -> None:
        self.token = 0
        core = self.fed.world.nodes[self.node].core
        entry = core.replication.store.entry(LOCK)
        if entry is not None and not (self.held and entry.index == self.held[-1][2] and entry.index % 3):
            return
        self.asked_ns = self.fed.world.now_ns

        def propose(core: Any, answer: Any) -> None:
            lease = core.leases.lease(TTL_S, ephemeral=False)
            core.decisions.propose(answer, SCOPE, KEY, self.node, TRY_NS, exactly_next=True, lease=lease)

        self.token = self.fed.world.ask(self.node, propose)


def trouble(fed: Any, rng: Random) -> None:
    """One fault, or the end of all."""
    world, hub = fed.world, rng.choice(HUBS)
    match rng.randrange(6):
        case 0:
            if world.nodes[hub].alive:
                world.crash(hub)
                world.later(rng.uniform(0.1, 8), lambda: world.start(hub))
        case 1:
            if world.nodes[hub].alive and not world.nodes[hub].paused:
                world.pause(hub)
                world.later(rng.uniform(1, 8), lambda: world.nodes[hub].paused and world.resume(hub))
        case 2 | 3:
            world.network.partition(rng.sample(HUBS, rng.randint(1, 2)))
        case _:
            world.network.heal()


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(1, 20))
@pytest.mark.parametrize("engine", ENGINES)
def test_a_lock_has_one_holder_at_a_time_whatever_fails(fleet, engine, seed):
    fed = fleet(seed, engine, loss=0.02)
    fed.grow(regions=("us",), hubs=4, clusters=0)
    fed.world.run_until(fed.complete, 30)
    fed.world.run(15)
    contenders, rng = [Contender(fed, node) for node in HUBS], Random(seed)
    for tick in range(700):
        for each in contenders:
            each.look()
        if tick % 20 == 0 and tick < 500:
            trouble(fed, rng)
        if tick == 500:
            fed.world.network.heal()
        fed.world.run(0.1)
    turns = sorted((*turn, each.node) for each in contenders for turn in each.held)
    assert len(turns) >= 4, "the lock was taken again and again"
    assert turns[-1][0] > fed.world.now_ns - 10 * NS_PER_S, "and still does"
    for one, other in pairwise(turns):
        assert one[3] == other[3] or one[1] <= other[0], f"{one[3]} and {other[3]} held it at once"
        assert one[2] < other[2], "a later holder has the higher index"


@pytest.mark.slow_except_first
@pytest.mark.parametrize("engine", ["default", "raft"])
def test_to_take_a_lock_again_and_to_give_it_back_are_one_round_trip_each(fleet, engine):
    fed = fleet(1, engine, delay_s=0.1, jitter_s=0.0)
    fed.add("g", "global", "us", None)
    for name in ("r1", "r2"):
        fed.add(name, "regional", "us", "g")
    fed.world.run_until(fed.complete, 30)
    fed.world.run(30)
    machine = fed.world.nodes["g"].core.state.stacks["global"].consensus.machine
    hub = getattr(machine.snapshot(), "leader", "") or "g"
    lease = Lease(hub, 0, 0, "", 60_000)

    def took_s(act: Any) -> float:
        token, begun_ns = fed.world.ask(hub, act), fed.world.now_ns
        while token not in fed.world.nodes[hub].results:
            fed.world.run(0.01)
        assert fed.world.nodes[hub].results[token].applied
        return float((fed.world.now_ns - begun_ns) / NS_PER_S)

    def take(core: Any, answer: Any) -> None:
        core.plugin_features["locks"].wait_queues.take(
            answer, "federation", "lock", {"holder": "a program"}, lease, 5 * NS_PER_S
        )

    def give_back(core: Any, answer: Any) -> None:
        core.decisions.remove(answer, "federation", "lock", 5 * NS_PER_S)

    took_s(take), took_s(give_back)  # another hub may have decided about the key before
    assert max(took_s(take), took_s(give_back)) < 0.3


@pytest.mark.slow
@pytest.mark.parametrize("engine", ENGINES)
def test_a_write_follows_any_decision_up_to_its_bound_and_none_beyond(fleet, engine):
    fed = fleet(1, engine)
    fed.grow(regions=("us",), hubs=2, clusters=0)
    fed.world.run_until(fed.complete, 30)
    fed.world.run(15)
    until = fed.world.wall_ms + 60_000

    def write(hub: str, **how: int) -> DecisionMade:
        token = fed.world.ask(hub, lambda core, answer: core.decisions.propose(answer, SCOPE, KEY, 1, TRY_NS, **how))
        fed.world.run(2)
        return fed.world.nodes[hub].results[token]

    assert write(HUBS[0], until=until).applied
    assert write(HUBS[1], until=until).applied
    assert write(HUBS[0], above=until).applied
    assert write(HUBS[1], until=until).overtaken
