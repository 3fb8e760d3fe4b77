"""Hubs stop soon after their pool was founded, or soon after each other. None waits for its drain timeout."""

from random import Random

import pytest
from swarm import system
from swarm.federation import Federation, formed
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


@pytest.mark.slow
@pytest.mark.parametrize(("engine", "hubs", "seed"), [("quorum", 3, 0), ("quorum", 5, 10), ("raft", 3, 7)])
def test_no_hub_waits_for_one_that_was_stopped_with_it(tmp_path, engine, hubs, seed):
    rng = Random(seed)
    with formed(calm(seed, engine, f"hubs:{hubs}", {}), tmp_path) as federation:
        for hub in rng.sample(federation.hubs, hubs):
            hub.stop()
            federation.world.run(rng.choice((0.001, 0.003, 0.01, 0.03)))
        assert federation.wait(lambda: not any(hub.is_alive for hub in federation.hubs), 4, 0.01)
