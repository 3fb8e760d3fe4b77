"""A hub dies while its siblings are full or nearly so: its children exceed their limits until it is back."""

from collections import Counter

import pytest

from mpreg_core import HealthReport
from mpreg_node.kernel.events import Examined
from mpreg_node.kernel.hierarchy.admission import children
from mpreg_node.kernel.hierarchy.join import Joiner
from mpreg_node.kernel.hierarchy.overcommit import ChildLimit

pytestmark = pytest.mark.slow

TIERS = {"regional": "local", "local": "cluster"}


def federation(fleet, tier, sizes, limits=None):
    """Hubs `a`, `b`, ... of a tier, with so many children each. Their limit is 4, unless `limits` has another."""
    fed = fleet(102)
    fed.add("g", "global", "us", None, capacity=10)
    if tier == "local":
        fed.add("r", "regional", "us", "g", capacity=20)
    for hub, size in zip("abcd", sizes, strict=False):
        region, parent = ("us", "r") if tier == "local" else (hub, "g")
        fed.add(hub, tier, region, parent, capacity=(limits or {}).get(hub, 4))
        for number in range(size):
            fed.add(f"{hub}{number}", TIERS[tier], region, hub)
    assert fed.world.run_until(fed.complete, 10) < 10
    fed.world.run(3)  # the hubs tell how many children they have
    return fed


def hubs_of(fed, home):
    """How many children of a hub each hub serves; None counts those without one."""
    nodes = [node for node in fed.world.nodes.values() if node.settings.home_hub == home]
    return Counter(node.core.uplink.hub for node in nodes)


def settles(fed, home, wanted, within_s=20):
    fed.world.run_until(lambda: hubs_of(fed, home) == wanted, within_s)
    assert hubs_of(fed, home) == wanted


def findings(fed, kind, at="g"):
    """What `doctor` says at a node after every node has looked at itself."""
    for name, node in fed.world.nodes.items():
        if node.alive:
            fed.world.command(name, lambda core: core.state.emit(None, Examined(HealthReport("healthy", {}))))
    fed.world.run(3)  # a round for each tier
    return {
        each.where: each for each in fed.world.nodes[at].core.plugin_features["operations"].views() if each.kind == kind
    }


@pytest.mark.parametrize("tier", TIERS)
def test_orphans_spread_over_full_hubs_are_reached_there_and_go_home(fleet, tier):
    fed = federation(fleet, tier, (4, 4, 4))
    assert not findings(fed, "over_limit")
    fed.world.crash("a")
    fed.world.run_until(lambda: hubs_of(fed, "a").keys() == {"b", "c"}, 20)
    spread = hubs_of(fed, "a")  # each orphan chooses by itself, so it need not be even
    assert spread.keys() == {"b", "c"}
    over = findings(fed, "over_limit")
    key = {"regional": "max_child_hubs", "local": "max_clusters"}[tier]
    assert sorted(over) == ["b", "c"]
    assert over["b"].what.startswith(f"b has {4 + spread['b']} child nodes, and hubs.{key} is 4; {spread['b']} of them")
    assert over["b"].do.startswith("Restart the nodes' parent hub")
    for number in range(4):
        fed.world.command(f"a{number}", lambda core: core.registry.serve(f"at.{core.state.id}"))
        fed.world.nodes[f"a{number}"].handlers[f"at.a{number}"] = lambda invoke: ("", b"1")
    assert [fed.request("b0", f"at.a{number}", node=f"a{number}").reply.code for number in range(4)] == [""] * 4
    fed.world.start("a")
    settles(fed, "a", {"a": 4})
    hosts = [fed.world.nodes[hub].core.state for hub in "bc"]
    assert fed.world.run_until(lambda: all(len(children(host)) == 4 for host in hosts), 5) < 5
    assert not findings(fed, "over_limit")


def test_the_children_of_a_hub_that_drains_are_orphans_too(fleet):
    fed = federation(fleet, "local", (4, 4, 4))
    hub = fed.world.nodes["a"]
    fed.world._do(hub, hub.core.drain(fed.world.now_ns))
    settles(fed, "a", {"b": 2, "c": 2})


def test_orphans_that_are_refused_at_first_still_spread(fleet, monkeypatch):
    """A hub may hear of the failure later than the orphans."""
    fed, asked, refusal = federation(fleet, "local", (3, 4, 4, 4)), set(), ChildLimit.refusal

    def refuse_once(limit, member, children):
        is_first = member.id not in asked
        asked.add(member.id)
        return "full" if is_first else refusal(limit, member, children)

    monkeypatch.setattr(ChildLimit, "refusal", refuse_once)
    fed.world.crash("a")
    settles(fed, "a", {"b": 1, "c": 1, "d": 1})


def test_orphans_fill_free_places_before_they_exceed_a_limit(fleet):
    fed = federation(fleet, "local", (4, 4, 1, 3))
    fed.world.crash("a")
    settles(fed, "a", {"c": 3, "d": 1})


def test_children_that_do_not_spread_themselves_find_room_all_the_same(fleet, monkeypatch):
    """They all ask the same hub first."""
    monkeypatch.setattr(Joiner, "_spread", lambda self, hubs: hubs)
    fed = federation(fleet, "local", (6, 4, 4), {"a": 6})
    fed.world.crash("a")
    assert fed.world.run_until(lambda: hubs_of(fed, "a").keys() == {"b", "c"}, 20) < 20
    assert sorted(hubs_of(fed, "a").values()) == [2, 4]


def test_orphans_leave_a_hub_the_room_for_its_own_children(fleet):
    fed = federation(fleet, "local", (4, 2))
    fed.world.crash("a")
    settles(fed, "a", {"b": 4})
    for number in (2, 3, 4):
        fed.add(f"b{number}", "cluster", "us", "b")
    settles(fed, "b", {"b": 4, None: 1})


def test_guests_that_stay_after_their_hub_is_back_still_leave_that_room(fleet):
    fed = federation(fleet, "local", (0, 3))
    fed.add("stays", "cluster", "us", "a", goes_home=False)
    settles(fed, "a", {"a": 1})
    fed.world.crash("a")
    settles(fed, "a", {"b": 1})
    fed.world.start("a")
    book = fed.world.nodes["b"].core.joining.book
    assert fed.world.run_until(lambda: book.in_pools()["a"].is_usable, 20) < 20
    fed.add("b3", "cluster", "us", "b")
    settles(fed, "b", {"b": 4})


def test_a_node_whose_hub_runs_exceeds_no_limit(fleet):
    fed = federation(fleet, "local", (4, 4))
    fed.add("a4", "cluster", "us", "a")
    refused = fed.world.nodes["b"].core.state.counters
    assert fed.world.run_until(lambda: ("mpreg_joins_refused_total", (("code", "full"),)) in refused, 20) < 20
    assert hubs_of(fed, "a") == {"a": 4, None: 1}


def test_nodes_that_name_a_hub_that_never_was_get_no_more_than_the_overcommit(fleet):
    fed = federation(fleet, "local", (1,))
    seeds = (fed.world.nodes["a"].settings.address,)
    strays = [fed.add(f"stray{number}", "cluster", "us", "typo", seeds=seeds) for number in range(7)]
    assert fed.world.run_until(lambda: all(each.core.uplink.hub or each.core.joining.refusal for each in strays), 9) < 9
    assert hubs_of(fed, "typo") == {"a": 4, None: 3}
    assert "takes at most 4 of other hubs" in next(filter(None, (each.core.joining.refusal for each in strays)))


def test_doctor_warns_beforehand_of_just_the_children_that_then_find_no_hub(fleet):
    fed = federation(fleet, "local", (6, 4), {"a": 8})
    warned = findings(fed, "no_failover_room")
    assert {hub: each.what for hub, each in warned.items()} == {
        "a": "if a fails, the other local hubs of pool regional:us take at most 4 of its 6 nodes (hubs.max_clusters)"
    }
    assert "node.stands_by_for" in warned["a"].do
    fed.world.crash("a")
    settles(fed, "a", {"b": 4, None: 2})


def test_a_hub_that_stands_by_ends_the_warning(fleet):
    fed = federation(fleet, "local", (6, 4), {"a": 8})
    address = fed.world.nodes["a"].settings.address
    fed.add("spare", "local", "us", "r", stands_by_for="a", primary_address=address)
    assert fed.world.run_until(lambda: fed.world.nodes["spare"].core.uplink.hub == "a", 10) < 10
    assert not findings(fed, "no_failover_room")


@pytest.mark.parametrize(("tier", "sizes"), [("local", (4,)), ("regional", (4,)), ("regional", (4, 4))])
def test_doctor_does_not_warn_of_a_hub_without_siblings_or_of_equal_hubs_that_are_full(fleet, tier, sizes):
    assert not findings(federation(fleet, tier, sizes), "no_failover_room")
