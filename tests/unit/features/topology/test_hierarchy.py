"""What a hub tells the pool above of those below, and the pool below of the hubs above."""

import pytest
from fleets import formed
from msgspec.structs import replace
from restored import restored

from mpreg_core.api.clusters import Cluster
from mpreg_core.ids import TIERS
from mpreg_core.limits import REAP_AFTER_NS
from mpreg_core.units import NS_PER_MS, NS_PER_S
from mpreg_node.features.topology import hierarchy
from mpreg_node.features.topology.hierarchy import REVIEW_NS, UNSEEN_NS, VIEW_NS, VIEW_REFRESH_NS, hub_item
from mpreg_node.wire.hub_summary import bare_member, decode_summary


@restored
def _two_regions(federation):
    """`shop` is registered with `l-us-1`, and `c-eu-1-1` serves `pay`."""
    fed = federation()
    fed.grow(hubs=1, capacity=4, tags={"zone": "a"})
    assert fed.world.run_until(fed.complete, 10) < 5
    shop = Cluster(id="shop", services=("sell",), endpoints=("http://shop/",))
    fed.world.command("l-us-1", lambda core: core.registrations.register(shop))
    fed.world.command("c-eu-1-1", lambda core: core.registry.serve("pay"))
    fed.world.run(3)
    return fed.world


@pytest.fixture
def world(federation):
    return _two_regions(federation)


def hubs(world, node, pool):
    return world.nodes[node].core.state.stacks[pool].summaries


@pytest.mark.slow
def test_a_hub_sums_up_what_is_below_it(world):
    summary = hubs(world, "g", "global")["r-us"]
    assert (summary.tier, summary.region, summary.zone, summary.status) == ("regional", "us", "a", "alive")
    assert (summary.children, summary.capacity, summary.load) == (1, 4, 0.25)
    assert summary.ids == ("c-us-1-1", "l-us-1")
    assert summary.has_counts
    assert summary.coordinates == world.nodes["r-us"].settings.coordinates


@pytest.mark.slow
def test_the_ids_in_a_summary_are_the_first_of_a_bounded_number(world, monkeypatch):
    monkeypatch.setattr("mpreg_core.limits.SUMMARY_NODES_BYTES_MAX", len("c-us-1-1") + 2)
    core = world.nodes["r-us"].core
    assert core.hierarchy.summary(core.state.stacks["regional:us"]).ids == ("c-us-1-1",)


@pytest.mark.slow
def test_it_tells_its_pool_of_the_hubs_above_without_what_is_below_them(world):
    known = hubs(world, "c-us-1-1", "local:l-us-1")
    assert set(known) == {"g", "r-us", "r-eu"}
    assert (known["r-eu"].ids, known["r-eu"].has_counts) == ((), True)


@pytest.mark.slow
def test_a_router_sees_the_members_the_round_trips_and_what_is_below_each(world):
    core = world.nodes["r-us"].core
    upper, lower = (core.hierarchy.view_of(core.state.stacks[pool]) for pool in ("global", "regional:us"))
    assert (upper.me, upper.tier, set(upper.members), upper.hub) == ("r-us", "global", {"g", "r-us", "r-eu"}, "g")
    assert upper.below == {"r-eu": {"l-eu-1", "c-eu-1-1"}}
    assert (lower.below, lower.hub) == ({"l-us-1": {"c-us-1-1"}}, None), "it leads this pool itself"
    assert upper.rtts_ns == {"g": pytest.approx(500_000, rel=0.2), "r-eu": pytest.approx(60_000_000, rel=0.2)}


@pytest.mark.slow
def test_a_router_sees_how_full_the_hubs_below_are(world):
    core = world.nodes["r-us"].core
    pool = core.state.stacks["regional:us"]
    pool.hold_hub(replace(pool.summaries["l-us-1"], children=1, capacity=4))
    loads = {name: member.load for name, member in core.hierarchy.view_of(pool).members.items()}
    assert loads == {"r-us": 0.0, "l-us-1": 0.25}


def published(world, seconds):
    """The hubs whose summaries were published anew, by pool."""
    found = []
    for node in world.nodes.values():
        for stack in node.core.state.stacks.values():
            machine = stack.gossip.machine
            publish = type(machine).on_publish.__get__(machine)

            def noted(now_ns, item, pool=stack.pool, publish=publish):
                if item.key.startswith("h/"):
                    found.append((pool, item.key[2:]))
                return publish(now_ns, item)

            machine.on_publish = noted
    world.run(seconds)
    return found


@pytest.mark.slow
def test_a_summary_that_does_not_change_is_not_published(world):
    assert published(world, 30) == []


@pytest.mark.slow
def test_a_change_below_a_hub_is_told_upwards_and_across_within_a_second(world):
    world.command("c-us-1-1", lambda core: core.registry.serve("new"))
    assert published(world, 1.5) == [], "services are in the directory"
    world.leave("c-us-1-1")
    found = published(world, 1.5)
    assert [found.count(each) for each in (("regional:us", "l-us-1"), ("global", "r-us"))] == [1, 1]
    assert sorted(pool for pool, hub in found if hub == "r-us") == [
        "global", "local:l-eu-1", "regional:eu",
    ]  # fmt: skip


@pytest.mark.slow
def test_a_router_gets_a_new_view_now_and_then_for_the_round_trips(world):
    router = world.nodes["r-us"].core.state.own_pool().router.machine
    router.view = None
    longest_review_ns = 1.2 * REVIEW_NS  # the first review after the period makes the view
    world.run_until(lambda: router.view is not None, (VIEW_REFRESH_NS + longest_review_ns) / NS_PER_S)
    assert set(router.view.members) == {"r-us", "l-us-1"}


@pytest.mark.slow
def test_a_global_hub_hands_nothing_down_to_the_pool_that_it_is_in(world, monkeypatch):
    core = world.nodes["g"].core
    known = core.state.own_pool().summaries
    monkeypatch.setitem(known, "r-eu", replace(known["r-eu"], status="suspect"))
    core.step(world.now_ns)
    core.state.review_ns = world.now_ns
    core.hierarchy.on_deadline()
    core.finish()
    assert known["r-eu"].status == "suspect"


@pytest.mark.slow
def test_a_hub_that_the_pool_above_has_forgotten_is_taken_back_below(federation):
    """A hub that moved brings the hubs of its old pool along, and nobody above corrects it."""
    fed = formed(federation, settle_s=1, regions=("us",), hubs=1)
    core = fed.world.nodes["r-us"].core
    lower, old = core.state.stacks["regional:us"], replace(hubs(fed.world, "l-us-1", "regional:us")["g"], hub="old")
    fed.world.command("r-us", lambda core: core.hierarchy._relay(lower, old, is_settled=False))
    fed.world.run(UNSEEN_NS / NS_PER_S - 5)
    assert hubs(fed.world, "l-us-1", "regional:us")["old"].status == "alive"
    fed.world.run(8)
    assert {name: hub.status for name, hub in hubs(fed.world, "l-us-1", "regional:us").items()} == {
        "g": "alive", "old": "left",
    }  # fmt: skip


@pytest.mark.slow
def test_a_hub_that_moves_goes_on_telling_of_hubs_that_its_new_pool_has_not_named_yet(federation):
    fed = formed(federation, settle_s=3, regions=("us", "eu", "ap"), hubs=1)
    living = {"g", "r-eu", "r-ap"}
    child, missed = fed.world.nodes["c-us-1-1"].core.state, set()
    fed.world.crash("r-us")
    fed.world.run_until(lambda: missed.update(living - child.summaries().keys()), 20)
    assert fed.world.nodes["l-us-1"].core.uplink.hub in ("r-eu", "r-ap")
    assert not missed


@pytest.mark.slow
def test_a_router_sees_no_round_trip_of_a_member_that_left(federation):
    fed = formed(federation, settle_s=3, regions=("us",), hubs=1)
    core = fed.world.nodes["l-us-1"].core
    pool = core.state.stacks["local:l-us-1"]
    assert "c-us-1-1" in core.hierarchy.view_of(pool).rtts_ns
    fed.world.leave("c-us-1-1")
    fed.world.run(3)
    assert core.hierarchy.view_of(pool).rtts_ns == {}


@pytest.fixture
def small(federation):
    fed = formed(federation, settle_s=1, regions=("us",), hubs=1)
    return fed.world


@pytest.mark.slow
def test_a_router_gets_no_new_view_of_a_pool_that_does_not_change(small):
    router, views = small.nodes["l-us-1"].core.state.own_pool().router.machine, []
    on_view = type(router).on_view.__get__(router)
    router.on_view = lambda now_ns, view: views.append(view) or on_view(now_ns, view)
    small.run(3 * VIEW_REFRESH_NS / NS_PER_S)
    assert 2 <= len(views) <= 4, "now and then, for the round trips"


@pytest.mark.slow
def test_only_a_newer_summary_is_news_and_a_hub_that_was_not_known_only_if_there_is_room(small, monkeypatch):
    stack = small.nodes["l-us-1"].core.state.own_pool()
    held = stack.summaries["g"]
    changes = ({"sequence": held.sequence + 1}, {"incarnation": held.incarnation - 1, "children": 9}, {"hub": "new"})
    items = [hub_item(replace(held, **change), "r-us", 1) for change in changes]
    assert [stack.items.is_news(item) for item in items] == [True, False, True]
    monkeypatch.setattr(hierarchy, "MEMBERS_PER_POOL_MAX", len(stack.summaries))
    assert [stack.items.is_news(item) for item in items] == [True, False, False]


@pytest.mark.slow
def test_a_hub_that_would_be_a_member_and_is_none_does_not_exist(small):
    stack = small.nodes["r-us"].core.state.stacks["regional:us"]
    relayed = stack.summaries["l-us-1"].relayed()
    invented = {tier: hub_item(replace(relayed, hub="new", tier=tier), "r-us", 1) for tier in TIERS[:3]}
    assert {tier: stack.items.is_news(item) for tier, item in invented.items()} == {
        "global": True, "regional": True, "local": False,
    }  # fmt: skip


@pytest.mark.slow
def test_a_hub_takes_back_a_false_summary_in_the_pool_above_within_a_tenth_of_a_second(small):
    core = small.nodes["l-us-1"].core
    stack = core.state.stacks["regional:us"]
    heard = small.nodes["r-us"].core.state.stacks["regional:us"].summaries
    lie = replace(heard["l-us-1"], incarnation=core.state.incarnation + 5, zone="lie")
    small.command("l-us-1", lambda core: core.topics.take(stack, hub_item(lie, "r-us", 1)))
    small.run(0.1)
    assert (heard["l-us-1"].zone, heard["l-us-1"].incarnation > lie.incarnation) == ("", True)


def test_a_hub_takes_back_what_another_says_of_it_in_the_pool_that_it_leads(small):
    core = small.nodes["l-us-1"].core
    stack = core.state.own_pool()
    lie = replace(bare_member(core.state.own_record("local")), incarnation=core.state.incarnation + 5, zone="lie")
    small.command("l-us-1", lambda core: core.topics.take(stack, hub_item(lie, "c-us-1-1", 1)))
    told = decode_summary(stack.items.get("h/l-us-1").payload)
    assert (told.zone, told.incarnation) == ("", lie.incarnation + 1)


@pytest.mark.slow
@pytest.mark.parametrize("is_settled", [False, True])
def test_a_hub_has_the_last_word_on_other_hubs_below_it_as_soon_as_it_knows_them(small, is_settled):
    core = small.nodes["l-us-1"].core
    stack = core.state.own_pool()
    true = stack.summaries["g"]
    stack.summaries["g"] = replace(true, incarnation=true.incarnation + 5, zone="lie")
    small.command("l-us-1", lambda core: core.hierarchy._relay(stack, true, is_settled=is_settled))
    assert (stack.summaries["g"].zone, stack.summaries["g"].incarnation) == (
        (true.zone, true.incarnation + 6) if is_settled else ("lie", true.incarnation + 5)
    )


@pytest.mark.slow
def test_a_hub_tells_nothing_again_that_is_known_below_in_a_newer_version(small):
    core = small.nodes["l-us-1"].core
    stack = core.state.own_pool()
    true = stack.summaries["g"]
    stack.summaries["g"] = newer = replace(true, incarnation=true.incarnation + 5)
    small.command("l-us-1", lambda core: core.hierarchy._relay(stack, true, is_settled=True))
    assert stack.summaries["g"] == newer


@pytest.mark.slow
def test_a_hub_that_fails_and_comes_back_without_a_new_summary_is_alive_again_below(small):
    """The word of the hub that relays the summary counts within one version, and a newer version counts as it is."""
    core = small.nodes["l-us-1"].core
    stack = core.state.own_pool()
    true = stack.summaries["g"]
    seen = []
    for change in ({"status": "failed"}, {}, {"sequence": true.sequence + 1}):
        small.command("l-us-1", lambda core, change=change: core.hierarchy._relay(
            stack, replace(true, **change), is_settled=True))  # fmt: skip
        told = decode_summary(stack.items.get("h/g").payload)
        assert told == stack.summaries["g"]
        seen.append((told.status, told.incarnation - true.incarnation, told.sequence - true.sequence, told.word))
    assert seen == [("failed", 0, 0, true.word + 1), ("alive", 0, 0, true.word + 2), ("alive", 0, 1, true.word)]


@pytest.mark.slow
def test_a_hub_names_the_nodes_that_failed_below_it(small):
    small.crash("c-us-1-1")
    small.run(20)
    below = small.nodes["r-us"].core.state.stacks["regional:us"].summaries["l-us-1"]
    above = hubs(small, "g", "global")["r-us"]
    assert [(hub.ids, hub.failed) for hub in (below, above)] == [((), ("c-us-1-1",)), (("l-us-1",), ("c-us-1-1",))]
    small.leave("l-us-1")
    small.run(3)
    assert (hubs(small, "g", "global")["r-us"].ids, hubs(small, "g", "global")["r-us"].failed) == ((), ())


@pytest.mark.slow
@pytest.mark.parametrize(("status", "left_below"), [("failed", ("b",)), ("suspect", ("a", "b"))])
def test_a_node_that_leaves_the_hub_that_took_it_in_did_not_fail_below_the_hub_before(small, status, left_below):
    stack = small.nodes["l-us-1"].core.state.own_pool()
    held = stack.summaries["g"]
    stack.summaries.update(
        before=replace(held, hub="before", status=status, ids=("a", "b")), after=replace(held, hub="after", ids=("a",))
    )
    newer = hub_item(replace(held, hub="after", ids=(), sequence=held.sequence + 1), "r-us", 1)
    small.command("l-us-1", lambda core: core.topics.take(stack, newer))
    assert (stack.summaries["after"].ids, stack.summaries["before"].ids) == ((), left_below)


@pytest.mark.slow
def test_only_a_hub_that_is_long_gone_is_forgotten(small):
    core = small.nodes["l-us-1"].core
    stack, now_ms = core.state.own_pool(), core.state.wall_ms
    gone = replace(stack.summaries["g"], status="left")
    long_ago_ms = now_ms - REAP_AFTER_NS // NS_PER_MS
    known = {
        "old": (gone, long_ago_ms),
        "new": (gone, long_ago_ms + 60_000),
        "alive": (stack.summaries["g"], long_ago_ms),
    }
    for name, (summary, born_ms) in known.items():
        stack.summaries[name] = replace(summary, hub=name)
        stack.items.put(hub_item(stack.summaries[name], "r-us", born_ms))
    small.command("l-us-1", lambda core: core.hierarchy.clean())
    assert set(known) & set(stack.summaries) == {"new", "alive"}
    assert [name for name in known if stack.items.get(f"h/{name}")] == ["new", "alive"]


@pytest.mark.slow
def test_a_hub_wakes_for_its_routers_only_if_a_pool_has_changed_and_looks_again_in_a_second(small):
    state, hierarchy_ = small.nodes["l-us-1"].core.state, small.nodes["l-us-1"].core.hierarchy
    for _ in range(30):
        small.command("l-us-1", lambda core: core.hierarchy.refresh_views())
        state.now_ns = state.review_ns
        hierarchy_.on_deadline()
        assert 0.8 * NS_PER_S <= state.review_ns - state.now_ns <= 1.2 * NS_PER_S
        assert hierarchy_.due_ns == state.review_ns
    state.own_pool().view_dirty = True
    assert hierarchy_.due_ns < state.now_ns + VIEW_NS + 1
