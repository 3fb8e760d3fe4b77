"""`doctor` reports a second global pool that a configuration names, and nothing merges the two."""

from dataclasses import replace

import pytest
from diagnosis import doctor

from mpreg_testkit.sim.world import address_of

pytestmark = pytest.mark.slow


def peers(*nodes):
    return {"peers": {node: address_of(node) for node in nodes}}


def configure(fed, node, **settings):
    state = fed.world.nodes[node].core.state
    state.settings = replace(state.settings, **settings)


def reports(fed, after_s=20):
    fed.world.run(after_s)
    return {where: what for at in fed.ids for kind, where, what in doctor(fed.world, at) if kind == "separate_pools"}


@pytest.fixture
def fed(federation):
    fed = federation()
    for region in ("us", "eu"):
        fed.add(region, "global", region, None)
        fed.add(f"r-{region}", "regional", region, region)
    fed.world.run(3)
    return fed


@pytest.mark.parametrize(
    ("node", "settings", "other"),
    [
        ("eu", peers("us"), "us"),
        ("eu", {"peers": {"misspelt": address_of("us")}}, "us"),
        ("eu", peers("r-us"), "r-us"),
        ("r-eu", peers("eu", "us"), "us"),
        ("r-eu", {"seeds": (address_of("eu"), address_of("us"))}, "us"),
    ],
)
def test_both_sides_report_it_and_stay_apart(fed, node, settings, other):
    configure(fed, node, **settings)
    found = reports(fed)
    assert found.keys() == {node, other}
    assert f"federation.seeds can join: {node} is not in that of {other} at " in found[node]
    assert (fed.status("us", "global", "eu"), fed.status("eu", "global", "us")) == ("unknown", "unknown")


@pytest.mark.parametrize("remedy", [{"separate_from": ("us",)}, {"seeds": (address_of("us"),)}, peers()])
def test_a_remedy_at_the_hub_that_names_the_other_ends_it_on_both_sides(fed, remedy):
    configure(fed, "eu", **peers("us"))
    assert reports(fed)
    configure(fed, "eu", **remedy)
    fed.world.command("eu", lambda core: core.joining.hurry())
    reports(fed)
    assert reports(fed, 5) == {}
    assert fed.status("us", "global", "eu") == ("alive" if "seeds" in remedy else "unknown")


def test_a_hub_that_starts_much_later_is_reported(fed):
    configure(fed, "eu", **peers("ap"))
    assert reports(fed, 60) == {}
    fed.add("ap", "global", "ap", None)
    assert reports(fed).keys() == {"eu", "ap"}


def test_one_list_of_peers_for_all_nodes_of_two_federations_is_no_finding(federation):
    fed, listed = federation(), peers("g", "r-us", "r-eu", "l-us-1", "c-eu-1-1", "other")
    fed.grow(hubs=1, **listed)
    fed.add("other", "global", "us", None, federation="other", **listed)
    assert [reports(fed, 2) for _ in range(10)] == [{}] * 10
