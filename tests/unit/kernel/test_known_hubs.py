"""The hubs that a node has heard of: which it keeps, and whom it would ask first."""

import pytest
from fleets import formed
from msgspec.structs import replace

from mpreg_core.api.clusters import Coordinates
from mpreg_core.contracts.members import Address
from mpreg_core.frames.codec import encode_body, encode_frame
from mpreg_core.limits import HUBS_REMEMBERED_MAX, SIBLING_HUBS_MAX
from mpreg_core.names import Endpoint
from mpreg_node.kernel.frames import Refused, Welcome
from mpreg_node.wire.channels import CONTROL_CHANNEL
from mpreg_node.wire.hub_summary import HubSummary


def hub(name, tier="local", region="us", **more):
    at = Address(name, 1, 2)
    return HubSummary(hub=name, tier=tier, region=region, address=at, incarnation=1, sequence=0, **more)


@pytest.fixture
def alone(federation):
    """A cluster node whose hub was never there."""
    fed = federation()
    return fed.add("c", "cluster", "us", "home").core.joining.book


def names(hubs):
    return [each.hub for each in hubs]


def test_it_asks_first_whoever_runs_has_room_and_is_near(alone):
    alone.learn(
        (
            hub("a-left", status="left"),
            hub("b-draining", draining=True),
            hub("c-full", children=5, capacity=5),
            hub("d-abroad", region="eu"),
            hub("e-busy", children=4, capacity=5),
            hub("f-idle"),
            hub("g-failed", status="failed"),
        )
    )
    best, rest = names(alone.to_join())[:4], names(alone.to_join())[4:]
    assert best == ["f-idle", "e-busy", "d-abroad", "c-full"]
    assert sorted(rest) == ["a-left", "b-draining", "g-failed"], "hubs that were gone may be back"


def test_hubs_of_higher_tiers_are_guides_and_the_nearest_tier_knows_most(alone):
    alone.learn((hub("g", "global"), hub("r-eu", "regional", "eu"), hub("r-us", "regional"), hub("l")))
    assert names(alone.guides()) == ["r-us", "r-eu", "g"]
    assert names(alone.to_join()) == ["l"]


def test_the_book_is_bounded_and_keeps_the_home_hub_and_some_of_each_kind(alone):
    alone.learn((hub("home", region="eu", status="failed"),))
    for start in range(0, 500, SIBLING_HUBS_MAX):
        alone.learn([hub(f"l-{start + number}") for number in range(SIBLING_HUBS_MAX)])
        alone.learn([hub(f"r-{start + number}", "regional") for number in range(SIBLING_HUBS_MAX)])
    kept = alone.remember()
    assert len(kept) == HUBS_REMEMBERED_MAX
    assert "home" in names(kept)
    assert sum(each.tier == "regional" for each in kept) == HUBS_REMEMBERED_MAX // 2


def test_as_long_as_there_is_room_the_book_keeps_all_whatever_their_tier(alone):
    for start in range(0, HUBS_REMEMBERED_MAX, SIBLING_HUBS_MAX):
        alone.learn([hub(f"l-{start + number}") for number in range(SIBLING_HUBS_MAX)])
    assert len(alone.remember()) == HUBS_REMEMBERED_MAX


@pytest.mark.slow
def test_a_restart_needs_the_hubs_that_the_pools_know(federation):
    fed = formed(federation, settle_s=2, regions=("us",))
    assert {"l-us-1", "l-us-2", "r-us", "g"} <= set(names(fed.world.nodes["c-us-1-1"].core.joining.book.remember()))


@pytest.mark.slow
def test_what_a_pool_says_of_a_hub_that_runs_beats_what_anybody_else_says(federation):
    fed = formed(federation, settle_s=2)
    hubs = fed.world.nodes["c-us-1-1"].core.joining.book
    assert "l-us-2" in hubs.in_pools()
    hubs.learn((replace(hub("l-us-2"), incarnation=fed.world.wall_ms - 1000, address=Address("nowhere", 1, 2)),))
    (found,) = [each for each in hubs.to_join() if each.hub == "l-us-2"]
    assert found.address.host == "l-us-2"


@pytest.mark.slow
@pytest.mark.parametrize(
    "answer", [Refused("local", "full", "no room", hubs=(hub("l"),)), Welcome("local:l", (), hubs=(hub("l"),))]
)
def test_hubs_that_are_named_by_a_node_that_was_not_asked_are_not_kept(federation, answer):
    fed = federation()
    core = fed.add("c", "cluster", "us", "home").core
    frame = encode_frame(CONTROL_CHANNEL, "l", encode_body(answer))
    core.on_frames(fed.world.now_ns, "membership", Endpoint("l", 1), [frame])
    assert not len(core.joining.book)


@pytest.mark.slow
def test_hubs_that_are_named_by_a_hub_that_was_asked_are_kept(federation):
    fed = federation()
    fed.add("r", "regional", "us", None)
    fed.add("full", "local", "us", "r", capacity=1)
    fed.add("other", "local", "us", "r")
    fed.add("c-1", "cluster", "us", "full")
    fed.world.run(3)
    hubs = fed.add("c-2", "cluster", "us", "full").core.joining.book
    fed.world.run_until(lambda: len(hubs) > 0, 1)
    assert names(hubs.to_join()) == ["other"]


@pytest.mark.slow
def test_of_a_hub_that_its_pool_has_lost_the_later_word_counts(federation):
    fed = formed(federation, settle_s=2, regions=("us",), clusters=0)
    core = fed.world.nodes["l-us-1"].core
    stack = core.state.stacks["regional:us"]
    stack.summaries["r-us"] = replace(hub("r-us", "regional"), incarnation=5, status="failed")
    for incarnation, status in ((4, "failed"), (5, "failed"), (6, "alive")):
        core.joining.book.learn((replace(hub("r-us", "regional"), incarnation=incarnation),))
        assert [each.status for each in core.joining.book.to_join()] == [status]


def test_what_is_named_again_is_no_news_unless_it_moved(alone):
    assert alone.learn((hub("l"),))
    assert not alone.learn((hub("l"),))
    assert alone.learn((replace(hub("l"), address=Address("elsewhere", 1, 2)),))


@pytest.mark.parametrize(
    "bad",
    [
        hub("no id!"),
        hub("l", region="x" * 1000),
        hub("l", zone="x" * 1000),
        hub("l", tier="cluster"),
        replace(hub("l"), address=Address("x" * 1000, 1, 2)),
        replace(hub("l"), address=Address("l")),
        replace(hub("l"), incarnation=1 << 60),
        hub("c"),
    ],
)
def test_what_cannot_be_a_hub_is_not_kept(alone, bad):
    assert not alone.learn((bad,))
    assert not len(alone)


def test_of_hubs_that_run_the_nearest_of_the_own_zone_and_region_is_asked_first(federation):
    fed = federation()
    here = fed.add("c", "cluster", "us", "home", tags={"zone": "a"}).core.joining.book
    new_york, boston, dallas = Coordinates(40.7, -74.0), Coordinates(42.4, -71.1), Coordinates(32.8, -96.8)
    here.learn(
        (
            hub("abroad", region="eu", zone="a", coordinates=new_york),
            hub("far", zone="a", coordinates=dallas),
            hub("near", zone="a", coordinates=boston),
            hub("other-zone", zone="b", coordinates=new_york),
            hub("busy", zone="a", coordinates=boston, children=1, capacity=5),
        )
    )
    assert names(here.to_join()) == ["near", "busy", "far", "other-zone", "abroad"]


def test_one_that_stands_by_asks_only_hubs_of_its_region(federation):
    book = federation().add("s", "regional", "us", "g", stands_by_for="r").core.joining.book
    book.learn((hub("r-eu", "regional", "eu"), hub("r-us", "regional"), hub("g", "global")))
    assert names(book.to_join()) == ["r-us"]


def test_a_configured_hub_is_asked_where_it_was_configured_and_where_it_was_heard_of(alone):
    configured = Address("home", 1, 2, 3, 4)
    assert alone.addresses_of("home", configured) == (configured,)
    alone.learn((replace(hub("home"), address=Address("moved", 1, 2)),))
    assert alone.addresses_of("home", configured) == (configured, Address("moved", 1, 2))
    alone.learn((replace(hub("home"), address=Address("home", 1, 2)),))
    assert alone.addresses_of("home", configured) == (configured,), "one place, one question"
    assert alone.addresses_of("home", None) == alone.addresses_of(None, configured) == ()


@pytest.mark.slow
def test_a_node_that_asks_is_told_of_its_home_hub_first_then_of_those_that_may_take_it_in(federation):
    fed = formed(federation, settle_s=2)
    book = fed.world.nodes["l-us-1"].core.joining.book
    member = replace(fed.world.nodes["c-us-1-1"].core.state.own_record("local"), id="new", home=None)
    assert names(book.named_to(member))[:1] == ["l-us-2"]
    assert set(names(book.named_to(member))) >= {"l-us-2", "r-us", "r-eu", "g"}
    assert names(book.named_to(replace(member, home="g")))[0] == "g"
    above = names(book.named_to(replace(member, tier="local", region="eu")))
    assert above[0] == "r-eu"
    assert "l-us-2" not in above
    stand_by = replace(member, id="r-eu", tier="regional", region="eu", stands_by_for="r-us")
    assert "r-eu" not in names(book.named_to(stand_by)), "it knows itself"


def test_what_a_restart_needs_of_the_hubs_does_not_change_with_their_children(alone):
    alone.learn((hub("l", children=3, capacity=9),))
    before = alone.remember()
    alone.learn((replace(hub("l", children=4, capacity=9), sequence=7, incarnation=8),))
    assert alone.remember() == before
