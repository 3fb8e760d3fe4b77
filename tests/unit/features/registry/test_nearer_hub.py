"""A hub says when another one is the better place for a cluster that registers with it."""

import pytest
from fleets import formed
from msgspec.structs import replace

from mpreg_core.api.clusters import Cluster, Coordinates
from mpreg_core.contracts.events import ClusterMisplaced
from mpreg_core.errors import UnavailableError
from mpreg_node.features.registry import registrations

NEW_YORK, FRANKFURT, BOSTON = Coordinates(40.7, -74.0), Coordinates(50.1, 8.7), Coordinates(42.4, -71.1)
AT_SEA = Coordinates(50.0, -30.0)
"""3,500 km from New York, 2,700 km from Frankfurt."""


@pytest.fixture
def fed(federation):
    """Local hubs in the us and the eu, each with room for two."""
    return formed(federation, settle_s=2, hubs=1, clusters=0, capacity=2)


def register(fed, name, place):
    cluster = Cluster(id=name, services=("pay",), coordinates=place)
    fed.world.command("l-us-1", lambda core: core.registrations.register(cluster))
    return [o.event for o in fed.world.nodes["l-us-1"].events if isinstance(o.event, ClusterMisplaced)]


def test_a_cluster_that_is_nearer_to_another_hub_is_told_of(fed):
    (told,) = register(fed, "far", FRANKFURT)
    assert (told.cluster, told.hub) == ("far", "r-eu")
    assert told.distance_km > 6000 > 100 > told.hub_distance_km


@pytest.mark.slow
@pytest.mark.parametrize("place", [NEW_YORK, BOSTON, AT_SEA, None])
def test_one_that_is_well_placed_is_not(fed, place):
    assert register(fed, "near", place) == []


@pytest.mark.slow
def test_a_few_kilometres_make_no_better_place(fed, monkeypatch):
    monkeypatch.setattr(registrations, "NEARER_KM", 7_000)
    assert register(fed, "far", FRANKFURT) == []


@pytest.mark.slow
def test_a_full_hub_names_others_with_room(fed):
    fed.add("l-us-2", "local", "us", "r-us", capacity=2)
    fed.world.run(3)
    for name in ("a", "b"):
        register(fed, name, NEW_YORK)
    with pytest.raises(UnavailableError, match="register with another hub, such as l-us-2"):
        register(fed, "c", NEW_YORK)
    stack = fed.world.nodes["l-us-1"].core.state.stacks["regional:us"]
    summary = stack.summaries["l-us-2"]
    for change in ({"draining": True}, {"status": "failed"}, {"status": "suspect"}, {"children": 2}):
        stack.summaries["l-us-2"] = replace(summary, **change)
        with pytest.raises(UnavailableError, match=r"register with another hub$"):
            register(fed, "c", NEW_YORK)
