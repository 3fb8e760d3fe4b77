"""What a node says about the regions in its own and its hub's configuration."""

import dataclasses

import pytest
from fleets import formed
from msgspec.structs import replace

from mpreg_core.api.clusters import Coordinates
from mpreg_core.contracts.events import RegionDoubted
from mpreg_node.features.operations.regions import REGION_KM_MAX, Regions


def test_a_region_is_doubted_if_its_hub_is_in_another_part_of_the_world(federation):
    fed = formed(federation, regions=("us",), hubs=1)
    core = fed.world.nodes["l-us-1"].core
    state, stack = core.state, core.state.stacks["regional:us"]
    regions, settings, entry = Regions(state), core.state.settings, stack.table.get("r-us")
    hub = entry.member

    def says(place, settings=settings):
        state.settings, entry.member = settings, replace(hub, coordinates=place)
        core.step(fed.world.now_ns)
        regions.on_hub(stack)
        events = [event for _, event in state.events]
        core.finish()
        return events

    assert says(None) == says(hub.coordinates, dataclasses.replace(settings, coordinates=None)) == []
    near, far = (
        replace(hub.coordinates, latitude=hub.coordinates.latitude - km / 111.195)
        for km in (REGION_KM_MAX * 0.99, REGION_KM_MAX * 1.01)
    )
    assert says(near) == []
    assert [type(event) for event in says(far)] == [RegionDoubted]


@pytest.mark.slow
@pytest.mark.parametrize(("place", "doubted"), [(Coordinates(39.9, -75.2), 0), (Coordinates(50.1, 8.7), 1)])
def test_a_node_whose_place_does_not_go_with_its_region_says_so_once(federation, place, doubted):
    fed = formed(federation, regions=("us",), hubs=1, clusters=0)
    fed.add("c-odd", "cluster", "us", "l-us-1")
    odd = fed.world.nodes["c-odd"]
    fed.world.crash("c-odd")
    odd.settings = dataclasses.replace(odd.settings, coordinates=place)
    fed.world.start("c-odd")
    fed.world.run(20)
    told = [o.event for o in odd.events if isinstance(o.event, RegionDoubted)]
    assert len(told) == doubted
    assert all((each.hub, each.region) == ("l-us-1", "us") and 6_000 < each.distance_km < 7_000 for each in told)
