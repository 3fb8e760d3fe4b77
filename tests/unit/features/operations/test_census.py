"""Every node knows how many nodes the federation has."""

import pytest
from fleets import formed

pytestmark = pytest.mark.slow


def counts(fed):
    return {node.core.plugin_features["operations"].census.count() for node in fed.world.nodes.values() if node.alive}


def test_all_nodes_count_the_whole_federation(federation):
    fed = formed(federation, settle_s=20, hubs=1, clusters=2)
    assert counts(fed) == {(9, 9)}
    fed.world.crash("c-us-1-1")
    fed.world.run(20)
    assert counts(fed) == {(9, 8)}
    fed.world.leave("c-eu-1-1")
    fed.world.run(20)
    assert counts(fed) == {(8, 7)}


def test_without_its_hub_a_node_counts_those_that_it_knows(federation):
    fed = formed(federation, settle_s=20, regions=("us",), hubs=1, clusters=2)
    fed.world.crash("l-us-1")
    fed.world.crash("c-us-1-2")
    fed.world.run(20)
    assert fed.world.nodes["c-us-1-1"].core.plugin_features["operations"].census.count() == (5, 3)


def test_a_node_that_moved_from_one_pool_to_another_and_back_counts_as_well(federation):
    fed = formed(federation, hubs=1)
    fed.world.crash("r-us")
    fed.world.run(20)
    assert fed.status("r-eu", "regional:eu", "l-us-1") == "alive"
    assert counts(fed) == {(7, 6)}
    fed.world.start("r-us")
    fed.world.run(20)
    assert fed.status("r-eu", "regional:eu", "l-us-1") == "left"
    assert counts(fed) == {(7, 7)}
