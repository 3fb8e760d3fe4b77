"""Registered clusters over a restart of their hub: what was registered is there again, what was not is not."""

from dataclasses import replace

import pytest
from fleets import formed

from mpreg_core.api.clusters import Cluster
from mpreg_core.errors import StorageError
from mpreg_core.units import NEVER_NS
from mpreg_node.features.registry.registrations import NO_COMMANDS
from mpreg_node.features.shared.journaled_store import REGISTRATIONS_JOURNAL

HUB = "l-us-1"


@pytest.fixture
def fed(federation):
    return formed(federation, regions=("us",), clusters=0)


def register(fed, name="shop", **more):
    cluster = Cluster(id=name, services=("pay",), endpoints=(f"http://{name}/",), **more)
    fed.world.command(HUB, lambda core: core.registrations.register(cluster))
    fed.world.run(0.1)


def restart(fed, away_s=1.0):
    fed.world.crash(HUB)
    fed.world.run(away_s)
    fed.world.start(HUB)


def registered(fed):
    return {each.id: each for each in fed.world.nodes[HUB].core.registry.instances()}


def test_a_cluster_stays_registered_until_it_is_deregistered(fed):
    register(fed, tags={"zone": "a"})
    register(fed, "gone", ttl=0.5)
    fed.world.command(HUB, lambda core: core.registrations.deregister("gone"))
    fed.world.run(0.1)
    before = registered(fed)
    for _ in range(2):
        restart(fed)
        assert registered(fed) == before
        assert list(before) == ["shop"]
    assert fed.world.run_until(lambda: fed.world.nodes["g"].core.requests.locator.regions("pay"), 20) < 10
    fed.world.run(1)  # in which nothing expires that is gone


@pytest.mark.slow
def test_a_time_to_live_begins_anew_when_the_hub_is_back(fed):
    register(fed, ttl=10.0)
    restart(fed, away_s=60.0)
    fed.world.run(9)
    assert "shop" in registered(fed)
    fed.world.run(2)
    assert registered(fed) == {}
    restart(fed)
    assert registered(fed) == {}, "it expired before"


@pytest.mark.slow
def test_a_status_is_kept_and_the_checks_go_on_from_there(fed):
    hub = fed.world.nodes[HUB]
    hub.checks["shop"] = "connection refused"
    register(fed, check="tcp://shop:80", check_interval=1.0)
    fed.world.run(5)
    restart(fed)
    assert registered(fed)["shop"].status == "unhealthy"
    fed.world.run(3)
    assert registered(fed)["shop"].status == "unhealthy"
    del hub.checks["shop"]
    fed.world.run(3)
    assert registered(fed)["shop"].status == "healthy"


@pytest.mark.slow
def test_loads_are_not_worth_a_record(fed):
    register(fed)
    records = len(fed.world.nodes[HUB].disk.journals[REGISTRATIONS_JOURNAL])
    fed.world.command(HUB, lambda core: core.registrations.heartbeat("shop", 0.5, None))
    fed.world.run(1)
    assert len(fed.world.nodes[HUB].disk.journals[REGISTRATIONS_JOURNAL]) == records


@pytest.mark.slow
def test_a_hub_that_runs_commands_no_more_runs_none_of_its_earlier_life(fed):
    cluster = Cluster(id="shop", services=("pay",), check="command:/bin/true")
    state = fed.world.nodes[HUB].core.state
    state.settings = replace(state.settings, check_commands=True)
    fed.world.command(HUB, lambda core: core.registrations.register(cluster))
    fed.world.run(0.1)
    restart(fed)
    assert registered(fed)["shop"].check_error == f"not checked: {NO_COMMANDS}"
    assert fed.world.nodes[HUB].core.registrations.checks.due.due_ns == NEVER_NS


@pytest.mark.slow
def test_a_node_that_is_no_local_hub_any_more_has_no_clusters_of_its_earlier_life(fed):
    """They could neither be heard nor be deregistered there."""
    register(fed)
    fed.world.crash(HUB)
    fed.world.nodes[HUB].settings = replace(fed.world.nodes[HUB].settings, tier="cluster")
    fed.world.start(HUB)
    assert registered(fed) == {}


@pytest.mark.slow
def test_a_record_that_is_none_refuses_to_start_and_says_what_to_do(fed):
    fed.world.crash(HUB)
    fed.world.nodes[HUB].disk.journals[REGISTRATIONS_JOURNAL] = [b"\xc1"]
    with pytest.raises(StorageError, match="file away: the instances of this hub must then register again") as caught:
        fed.world.start(HUB)
    assert caught.value.where == "clusters, record 0"
