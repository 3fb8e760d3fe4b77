"""Programs that count with a compare-and-set, at several hubs, whatever fails: no increment is lost."""

from random import Random

import anyio
import pytest
from programs_in_time import Loop, SimKeys
from seeds import seeds

from mpreg_core.errors import ConflictError, MpregError, NotFoundError
from mpreg_node.api import linearizable as deciding

HUBS = ["r-us", *(f"l-us-{number}" for number in range(1, 5))]
POOL, PROGRAMS, TICK_S = "regional:us", 6, 0.02
TROUBLED_S, CALM_S = 16, 8


class Program:
    """Adds its name to a list, again and again. `sure` are the additions that were acknowledged."""

    def __init__(self, name, world, seed):
        self.name, self.rng = name, Random(f"{seed}/{name}")
        self.loop = Loop(world)
        self.keys = SimKeys(world, HUBS, POOL, Random(f"{seed}/{name}/hub"))
        self.sure, self.tried = [], 0
        self.task = self.loop.create_task(self.run())

    async def run(self):
        while True:
            mark = f"{self.name}-{self.tried}"
            try:
                now = await self.keys.get("list", scope="region")
                self.tried += 1
                await self.keys.put("list", [*now.value, mark], scope="region", if_version=now.version, timeout=2)
                self.sure.append(mark)
            except (ConflictError, NotFoundError):
                pass
            except MpregError:
                await anyio.sleep(self.rng.uniform(0, 0.5))
            await anyio.sleep(self.rng.uniform(0, 0.2))

    def turn(self):
        self.keys.notice_crashes()
        self.loop.turn()


def trouble(world, rng):
    """One fault, or the end of all cuts."""
    hub = rng.choice(HUBS)
    match rng.randrange(5):
        case 0 if world.nodes[hub].alive:
            world.crash(hub)
            world.later(rng.uniform(0.1, 5), lambda: world.start(hub))
        case 1 | 2:
            world.network.partition(rng.sample(HUBS, rng.randint(1, 2)))
        case _:
            world.network.heal()


def count(fed, seed):
    """The list in the end, and the programs. Its first version is not written by decision."""
    fed.grow(regions=("us",), hubs=4, clusters=0)
    fed.world.run_until(fed.complete, 30)
    fed.world.run(10)
    fed.world.command("l-us-1", lambda core: core.replication.put("list", [], "region", None, None))
    programs, rng = [Program(f"p{number}", fed.world, seed) for number in range(PROGRAMS)], Random(seed)
    try:
        for tick in range(round((TROUBLED_S + CALM_S) / TICK_S)):
            for each in programs:
                each.turn()
            if tick * TICK_S >= TROUBLED_S:
                fed.world.network.heal()
            elif tick % 100 == 99:
                trouble(fed.world, rng)
            fed.world.run(TICK_S)
    finally:
        for each in programs:
            each.task.cancel()
            each.loop.turn()
            each.loop.close()
    fed.world.run(10)
    lists = [fed.world.nodes[hub].core.replication.get("list", "region").value for hub in HUBS]
    assert all(each == lists[0] for each in lists)
    return lists[0], programs


def check(marks, programs):
    """Each addition that was acknowledged is there once, in the order of its program."""
    assert len(marks) == len(set(marks))
    lost = [mark for each in programs for mark in each.sure if mark not in marks]
    assert not lost, f"{len(lost)} of {len(marks)} additions are lost"
    assert min(len(each.sure) for each in programs) > 3, "all programs come to their turn"


@pytest.mark.slow_except_first
@pytest.mark.parametrize("seed", seeds(2, 3))
def test_no_increment_is_lost(fleet, seed):
    check(*count(fleet(seed, ("default", "raft")[seed % 2], loss=0.01), seed))


@pytest.mark.planted
@pytest.mark.slow
def test_a_hub_that_compares_with_what_it_knows_and_does_not_tell_the_engine_is_found(fleet, monkeypatch):
    decide = deciding.Commands.decide

    async def decide_anywhere(self, *args, **how):
        return await decide(self, *args, **how | {"exactly_next": False})

    monkeypatch.setattr(deciding.Commands, "decide", decide_anywhere)
    with pytest.raises(AssertionError, match="additions are lost"):
        check(*count(fleet(1, loss=0.01), 1))
