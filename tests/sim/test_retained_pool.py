"""Local hubs that are guests in another region keep deciding in their own, whose hub has failed."""

import pytest

from mpreg_core import ns
from mpreg_testkit import KINDS, Fleet, installed_parts, parse_faults

pytestmark = pytest.mark.slow

HUB = "us-east"


def formed(engine, local_hubs):
    fleet = Fleet.of_shape(installed_parts(engine), 1, 2, local_hubs, 0)
    fleet.world.run(15)
    return fleet, fleet.world


@pytest.mark.parametrize("engine", ["quorum", "raft"])
def test_a_flapping_hub_that_returns_without_its_disk_starts_no_second_pool(engine):
    fleet, world = formed(engine, 3)
    for _ in range(2):
        world.crash(HUB)
        world.run(4)
        world.start(HUB)
        world.run(20)
    (fault,) = parse_faults(f"replace:{HUB}@0+5", fleet.regions, 0, 5)
    KINDS["replace"].begin(world, fault, [HUB])
    world.run(4)
    KINDS["replace"].end(world, fault, [HUB])
    voters = world.nodes[HUB].core.state.stack_of("regional").counted
    world.run_until(voters, 30)
    assert len(voters()) >= 3


def test_a_voter_catches_up_with_a_commit_that_it_missed():
    _, world = formed("quorum", 4)
    world.crash(HUB)
    world.run(15)
    world.network.block(f"{HUB}-1", f"{HUB}-4")
    world.ask(f"{HUB}-1", lambda core, answer: core.decisions.propose(answer, "region", "k", 1, ns(4)))
    core = world.nodes[f"{HUB}-4"].core
    assert world.run_until(lambda: core.replication.list("k", "region"), 40) < 40
