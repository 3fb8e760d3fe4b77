"""A secured federation of `mpreg init` keeps working under each fault, and `doctor` names the cause.

`tox -e gameday` plays all scenarios, and holds the gaps to the bounds of `docs/guarantees.md`. That needs an idle
machine. Other runs play the smallest federation, and check all but the times.
"""

import time
from collections import Counter
from collections.abc import Callable
from functools import partial
from math import inf
from signal import SIGKILL, SIGTERM
from typing import NamedTuple

import pytest
from gameday import faults, planet
from gameday.deployment import IS_MEASURED, REGIONS, ROLES, deployed
from gameday.workload import LOCK_TTL_S, ROUTED

pytestmark = [pytest.mark.integration, pytest.mark.namespaces, pytest.mark.slow, pytest.mark.timeout(600)]

PLANNED, CRASH, SILENCE, FIREWALL, UNBOUNDED = None, (1, 2), (5, 6), (3, 3), (inf, inf)
"""The longest gaps of routed and of decided operations, in seconds. Planned work must fail no operation."""


class Scenario(NamedTuple):
    """`cause` is the kind of `doctor`'s first finding. Nothing is expected of the region `lost`."""

    fault: Callable
    bounds: tuple[float, float] | None
    cause: str = ""
    lost: str = ""


SCENARIOS = {
    **{f"drain-{it}": Scenario(partial(faults.stop, hub=f"eu-{it}", by=SIGTERM), PLANNED) for it in ROLES},
    "rolling-update": Scenario(faults.rolling_update, PLANNED),
    "firewall-reset": Scenario(faults.forget_connections, FIREWALL),
    **{f"kill-{it}": Scenario(partial(faults.stop, hub=f"us-{it}", by=SIGKILL), CRASH, "dead_hub") for it in ROLES},
    **{f"freeze-{it}": Scenario(partial(faults.freeze, hub=f"eu-{it}"), SILENCE, "dead_hub") for it in ROLES},
    **{f"cut-{it}": Scenario(partial(faults.cut_region, region=it), SILENCE, "partition", it) for it in REGIONS},
    "cut-link": Scenario(faults.break_link, SILENCE, "link_down"),
    "one-way": Scenario(partial(faults.break_link, both_ways=False), SILENCE, "one_way_link"),
    "loss-30": Scenario(partial(faults.break_link, rules="numgen random mod 10 < 3 drop"), UNBOUNDED, "packet_loss"),
}

ROUND_TRIPS = 12
"""Between continents, a gap may be longer by so many of the longest round trip, also during planned work."""


def far(scenario):
    more_s = ROUND_TRIPS * 2 * max(way.delay_ms for way in planet.LINKS.values()) / 1000
    return scenario._replace(bounds=tuple(bound_s + more_s for bound_s in scenario.bounds or (0, 0)))


FAR_SCENARIOS = {name: far(scenario) for name, scenario in SCENARIOS.items()} | {
    "slow-link": Scenario(partial(faults.slow_link, pair=("us", "sa"), round_trip_ms=600, detour="eu"), (2, 2))
}


@pytest.fixture(scope="module")
def deployment(request, module_tools, tmp_path_factory):
    with deployed(module_tools, tmp_path_factory.mktemp(request.param), request.param) as deployment:
        yield deployment


def until_blamed(deployment, region, cause, names):
    def other_findings():
        found = deployment.findings(region)
        is_first = found and found[0]["kind"] == cause and all(name in found[0]["what"] for name in names)
        return not is_first and (found or "no finding")

    deployment.until_none(f"doctor does not begin with {cause} of {names}", other_findings)


def play(deployment, name):
    fault, bounds, cause, lost = (FAR_SCENARIOS if deployment.layout.links else SCENARIOS)[name]
    regions = [region for region in deployment.regions if region != lost]
    if lost and len(deployment.hubs[lost]) == 1:
        cause = "dead_hub"  # nothing tells a single machine from its network
    deployment.until_well()
    began_s = time.monotonic()
    with fault(deployment) as names:
        if IS_MEASURED and bounds is not PLANNED:
            time.sleep(LOCK_TTL_S)  # a lock that is not renewed ends within the fault
        deployment.until_working(regions)
        if cause:
            until_blamed(deployment, regions[-1], cause, names)
    deployment.until_well()
    gaps = deployment.gaps(began_s, regions)
    failed = [it for it in deployment.samples(began_s) if it.error and it.region in regions]
    row = "  ".join(f"{kind} {gap_s:.1f} s" for kind, gap_s in gaps.items())
    print(f"\n{len(deployment.nodes):2} hubs  {name:16} {row}  failed {len(failed)}")
    for line, count in Counter(f"{it.region} {it.kind}: {it.error:.150}" for it in failed).most_common(5):
        print(f"{count:12} x {line}")
    assert [it for it in failed if it.kind == "held" or bounds is PLANNED] == []
    if IS_MEASURED and bounds is not PLANNED:
        assert {kind: gap_s for kind, gap_s in gaps.items() if gap_s > bounds[kind not in ROUTED]} == {}


@pytest.mark.parametrize("name", ["firewall-reset", "kill-global", "cut-eu", *["rolling-update"] * IS_MEASURED])
@pytest.mark.parametrize("deployment", ["three"], indirect=True)
def test_the_smallest_federation_survives(deployment, name):
    play(deployment, name)


@pytest.mark.skipif(not IS_MEASURED, reason="twelve hubs need an idle machine: tox -e gameday")
@pytest.mark.parametrize("name", SCENARIOS)
@pytest.mark.parametrize("deployment", ["twelve"], indirect=True)
def test_a_federation_of_all_tiers_survives(deployment, name):
    play(deployment, name)


@pytest.mark.skipif(not IS_MEASURED, reason="five regions need an idle machine: tox -e gameday")
@pytest.mark.parametrize("name", ["slow-link", "cut-eu"])
@pytest.mark.parametrize("deployment", ["five"], indirect=True)
def test_a_planet_takes_a_detour_and_survives_the_loss_of_a_region(deployment, name):
    play(deployment, name)


@pytest.mark.skipif(not IS_MEASURED, reason="eleven hubs need an idle machine: tox -e gameday")
@pytest.mark.parametrize("name", SCENARIOS)
@pytest.mark.parametrize("deployment", ["eleven"], indirect=True)
def test_a_planet_of_all_tiers_survives(deployment, name):
    play(deployment, name)
