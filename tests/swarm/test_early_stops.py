"""Hubs stop one after the other, when their pool has just been founded and only the founder knows its voters."""

from random import Random

import pytest
from swarm import system
from swarm.federation import Federation
from swarm.plan import calm


@pytest.mark.slow
@pytest.mark.parametrize("seed", [2, 6, 23, 25, 26])
def test_no_hub_waits_for_a_change_of_the_voters_that_the_others_refuse(tmp_path, seed):
    federation, rng = Federation(calm(seed, "quorum", "planet:2", {}), tmp_path), Random(seed)
    hubs = federation.hubs = federation.deciders
    with system.replaced(federation.internet, {}, lambda record: None):
        try:
            for hub in hubs:
                federation.world.network.place(hub.machine.name, None)
                hub.machine.sync_s = rng.choice((0.000_3, 0.003, 0.02, 0.06))
                hub.start()
                assert federation.wait(lambda hub=hub: hub.is_running, 5, 0.002)
            assert federation.wait(lambda: any(len(hub.voters()) > 1 for hub in hubs), 5, 0.002)
            first, *others = sorted(rng.sample(hubs, 3), key=lambda hub: bool(hub.voters()))
            for hub in (first, *rng.sample(others, 2)):
                hub.stop()
                assert federation.wait(lambda hub=hub: not hub.is_alive, 4, 0.004), f"{hub.name} stays"
        finally:
            federation.kill()
