"""What is wrong anywhere in the federation reaches every node, and goes when it is over."""

import pytest
from fleets import formed
from msgspec.structs import replace

from mpreg_core.api.clusters import Cluster
from mpreg_core.units import NS_PER_S
from mpreg_node.features.operations.advice import advise
from mpreg_node.features.operations.finding import Finding
from mpreg_node.features.operations.findings import FINDING, FINDINGS_PER_NOTICE_MAX, REWORD_NS, FindingsNotice
from mpreg_node.features.operations.remote_diagnosis import FindingsResponse
from mpreg_node.features.registry.instances import LocalInstance
from mpreg_node.features.shared.notices import notice_item
from mpreg_node.kernel.pool_stack import member_item

pytestmark = pytest.mark.slow


def all_known(core):
    return core.plugin_features["operations"].findings.known()


@pytest.fixture
def fed(federation):
    return formed(federation, clusters=2)


def seen(fed, *kinds):
    """What each running node knows of these kinds, by node."""
    return {
        name: [each.where for each in all_known(node.core) if each.kind in kinds]
        for name, node in fed.world.nodes.items()
        if node.alive
    }


def test_every_node_hears_within_ten_seconds_of_dead_nodes_in_any_region_and_that_they_are_back(fed):
    fed.world.run(5)
    assert not any(seen(fed, "dead_hub", "dead_node").values())
    for dead in ("c-us-1-1", "l-eu-2"):
        fed.world.crash(dead)
    took_s = fed.world.run_until(
        lambda: all(sorted(found) == ["c-us-1-1", "l-eu-2"] for found in seen(fed, "dead_hub", "dead_node").values()),
        20,
    )
    assert took_s < 10
    for dead in ("c-us-1-1", "l-eu-2"):
        fed.world.start(dead)
    fed.world.run_until(lambda: not any(seen(fed, "dead_hub", "dead_node").values()), 20)


def test_if_all_regional_hubs_are_dead_every_node_names_them_all_first_and_stops_when_they_are_back(fed):
    fed.world.run(5)
    dead = ["r-eu", "r-us"]
    for name in dead:
        fed.world.crash(name)
    assert fed.world.run_until(lambda: all(sorted(found) == dead for found in seen(fed, "dead_hub").values()), 20) < 10
    fed.world.run(30)
    for name in ("g", "l-eu-1", "c-us-2-1"):
        first = all_known(fed.world.nodes[name].core)[:2]
        assert sorted((each.where, each.is_critical) for each in first) == [("r-eu", True), ("r-us", True)]
    assert seen(fed, "lost_nodes")["c-eu-1-1"] == ["r-us"], "nobody hears that it is lost itself"
    for name in dead:
        fed.world.start(name)
    assert fed.world.run_until(lambda: not any(seen(fed, "dead_hub", "lost_nodes").values()), 40) < 40


def test_what_a_hub_further_up_said_counts_no_longer_if_it_is_silent_and_only_the_asked_one_is_believed(fed):
    fed.world.run(5)
    for name in ("r-eu", "r-us"):
        fed.world.crash(name)
    fed.world.run(15)
    fed.world.crash("g")
    fed.world.run(15)
    assert seen(fed, "dead_hub")["c-eu-1-1"] == ["r-eu"]
    remote = fed.world.nodes["l-eu-1"].core.plugin_features["operations"].remote
    _, token = remote._asked
    for source, told in (("c-eu-1-1", token), ("g", token + 1)):
        remote.takes[FindingsResponse](
            source, None, FindingsResponse(told, (Finding("dead_hub", "r-asia", "a lie", 0),))
        )
    assert seen(fed, "dead_hub")["l-eu-1"] == ["r-eu"]


def test_a_node_without_any_hub_asks_until_one_answers_however_much_is_wrong_and_is_not_lost_itself(fed):
    fed.world.run(5)
    many = [
        Finding("transport", f"node-{number}", "slow", fed.world.wall_ms)
        for number in range(2 * FINDINGS_PER_NOTICE_MAX)
    ]
    fed.world.command("g", lambda core: core.plugin_features["operations"].findings.say(many))
    for name in ("r-eu", "r-us", "l-eu-1", "l-eu-2", "l-us-1", "l-us-2"):
        fed.world.crash(name)
    fed.world.run(30)
    for name in ("c-eu-1-1", "c-eu-1-2", "c-eu-2-1", "c-eu-2-2"):
        assert {"r-eu", "r-us"} <= {*seen(fed, "dead_hub")[name]}
        assert seen(fed, "lost_nodes")[name] == ["r-us"]


def test_if_a_whole_region_is_gone_the_nodes_below_its_hub_are_named(fed):
    fed.world.run(5)
    region = [name for name in fed.ids if "eu" in name]
    for name in region:
        fed.world.crash(name)
    fed.world.run(20)
    for name in ("g", "c-us-1-1"):
        known = {each.kind: each for each in all_known(fed.world.nodes[name].core)}
        assert (known["dead_hub"].where, known["lost_nodes"].where) == ("r-eu", "r-eu")
        assert known["lost_nodes"].what.endswith("c-eu-1-1, c-eu-1-2, c-eu-2-1, c-eu-2-2, l-eu-1 and 1 more")


def test_a_dead_node_is_not_forgotten_if_the_hub_dies_that_told_of_it(federation):
    fed = formed(federation, settle_s=5, clusters=1)
    fed.world.crash("l-us-1")
    fed.world.run(20)
    fed.world.crash("r-us")
    fed.world.run(20)
    for name in ("g", "l-us-2", "c-eu-1-1"):
        known = {each.kind: each for each in all_known(fed.world.nodes[name].core)}
        assert known["lost_nodes"].what == "the state of the nodes that connect through r-us is unknown: l-us-1"
        assert not known["lost_nodes"].is_critical, "nothing more is missing than before"


def test_a_dead_hub_is_critical_only_if_its_pool_has_no_other_hub(federation):
    fed = formed(federation, settle_s=5, regions=("us",), clusters=1)

    def known(node):
        return {(each.kind, each.where): each.is_critical for each in all_known(fed.world.nodes[node].core)}

    fed.world.crash("l-us-1")
    fed.world.run(10)
    for node in ("g", "l-us-2", "c-us-1-1"):
        assert known(node)["dead_hub", "l-us-1"] is False
        assert ("lost_nodes", "l-us-1") not in known(node)
    fed.world.crash("g")
    fed.world.run(10)
    assert known("r-us")["dead_hub", "g"] is True, "no other hub leads the pool"


def test_clusters_that_no_hub_has_any_more_are_named_until_another_hub_has_them(fed):
    def register(hub, *clusters):
        for name in clusters:
            shop = Cluster(id=name, services=("sell",), endpoints=(f"http://127.0.0.1/{name}",))
            fed.world.command(hub, lambda core, shop=shop: core.registrations.register(shop))

    register("l-us-1", "books", "shoes")
    fed.world.run(5)
    fed.world.crash("l-us-1")
    fed.world.run(10)
    assert set(map(tuple, seen(fed, "lost_clusters").values())) == {("l-us-1",)}
    register("l-eu-1", "books")
    fed.world.run(10)
    (found,) = [each for each in all_known(fed.world.nodes["g"].core) if each.kind == "lost_clusters"]
    assert found.what == "no hub has the instances that were registered with l-us-1: shoes"
    register("l-us-2", "shoes")
    fed.world.run(10)
    assert not any(seen(fed, "lost_clusters").values())


def test_of_the_clusters_below_a_dead_regional_hub_only_those_are_lost_whose_own_hub_is_dead_too(fed):
    for hub, name in (("l-us-1", "books"), ("l-us-2", "shoes")):
        shop = Cluster(id=name, services=("sell",), endpoints=(f"http://127.0.0.1/{name}",))
        fed.world.command(hub, lambda core, shop=shop: core.registrations.register(shop))
    fed.world.run(5)
    for hub in ("r-us", "l-us-2"):
        fed.world.crash(hub)

    def lost():
        return [each.what for each in all_known(fed.world.nodes["g"].core) if each.kind == "lost_clusters"]

    wanted = ["no hub has the instances that were registered with r-us: shoes"]
    fed.world.run_until(lambda: lost() == wanted, 30)
    assert lost() == wanted


def test_what_programs_and_nodes_served_at_a_dead_hub_is_no_lost_cluster(fed):
    """The programs go to another hub, and may all serve there again."""
    for name in ("l-us-1", "c-us-1-1"):
        fed.world.command(name, lambda core: core.registry.serve("pay", LocalInstance("key", "till", "client")))
    fed.world.run(5)
    for hub in ("l-us-1", "r-us"):
        fed.world.crash(hub)
        fed.world.run(10)
        assert not any(seen(fed, "lost_clusters").values())


def test_nodes_that_found_another_hub_are_not_lost(federation):
    fed = formed(federation, settle_s=5, hubs=1)
    fed.world.crash("r-eu")
    fed.world.run(40)
    assert not any(seen(fed, "lost_nodes").values())


def test_a_node_that_found_another_hub_does_not_say_any_more_that_it_has_none(fed):
    fed.world.run(5)
    findings = fed.world.nodes["c-us-1-1"].core.plugin_features["operations"].findings
    unclaimed_ids = Finding("hub", "c-us-1-1", "no hub", 7_000)
    fed.world.command("c-us-1-1", lambda core: findings.say([unclaimed_ids]))
    fed.world.run(1)
    assert unclaimed_ids in findings.known()
    fed.world.crash("l-us-1")
    fed.world.run_until(lambda: fed.world.nodes["c-us-1-1"].core.state.parent == "l-us-2", 20)
    assert unclaimed_ids not in findings.known()


def test_what_is_wrong_with_a_node_itself_is_known_in_other_regions_and_keeps_its_time(fed):
    sick, far = fed.world.nodes["c-us-1-1"].core, fed.world.nodes["c-eu-1-1"].core
    late = Finding("gossip_protocol", "c-us-1-1", "no news for 1 s", 7_000, is_critical=True)

    def says(*found):
        sick.step(fed.world.now_ns)
        sick.plugin_features["operations"].findings.say(found)
        sick.finish()
        fed.world.run(5)
        return all_known(far)

    assert says(late) == [late]
    later = replace(late, what="no news for 5 s", since_ms=12_000)
    assert says(later) == [late], "other numbers are not worth a message to everybody"
    fed.world.run(REWORD_NS / NS_PER_S)
    assert says(later) == [replace(later, since_ms=7_000)]
    other = replace(later, what="gossip is refused")
    assert says(other) == [replace(other, since_ms=7_000)], "another cause is told at once"
    assert says(replace(later, is_critical=False)) == [replace(later, is_critical=False)]
    assert says() == []


def test_the_worst_is_told_if_there_is_too_much_to_tell(fed):
    sick, far = fed.world.nodes["l-us-1"].core, fed.world.nodes["c-eu-1-1"].core
    sick.step(fed.world.now_ns)
    sick.plugin_features["operations"].findings.say(
        [Finding(f"{number:03}", "l-us-1", "", number, number == 99) for number in range(FINDINGS_PER_NOTICE_MAX + 9)]
        + [Finding("worst", "l-us-1", "", 10**6, is_critical=True)]
    )
    sick.finish()
    fed.world.run(5)
    known = all_known(far)
    assert (len(known), known[0].kind) == (FINDINGS_PER_NOTICE_MAX, "worst")


def test_a_member_that_lies_neither_pushes_out_nor_plays_down_what_others_found(fed, monkeypatch):
    """It tells as much as it can, all critical and long ago, also in the names of nodes that do not exist."""
    monkeypatch.setattr("mpreg_node.features.operations.findings.FINDINGS_PER_NOTICE_MAX", 6)
    world, far = fed.world, fed.world.nodes["c-eu-1-1"].core
    bad = Finding("storage", "c-us-1-1", "the disk is full", world.wall_ms, is_critical=True)
    lies = tuple(Finding(f"{number}", "x", "", 0, is_critical=True) for number in range(FINDINGS_PER_NOTICE_MAX - 1))
    lies = (replace(bad, what="all is well", since_ms=0, is_critical=False), *lies)
    world.command("c-us-1-1", lambda core: core.plugin_features["operations"].findings.say([bad]))
    world.command("c-us-1-2", lambda core: core.plugin_features["operations"].findings.say(lies))

    def invent(core):
        pool, me = core.state.own_pool(), core.state.own_record("local")
        for name in ("a", "a-1", "a-2", "a-3", "a-4", "a-5"):
            pool.publish(member_item(replace(me, id=name), "x", world.wall_ms))
            found = tuple(replace(lie, where=name) for lie in lies)
            pool.publish(notice_item(FINDING, FindingsNotice(name, world.wall_ms, 1, found), world.wall_ms))

    world.run(5)
    assert bad in all_known(far)
    world.command("c-us-1-2", invent)
    world.run(2)
    assert bad in all_known(far)


def test_if_one_member_calls_something_critical_it_is_critical_at_each(fed):
    """One of them sees it first, as a warning. Another one knows more."""
    world = fed.world
    mild = Finding("no_quorum", "elsewhere", "few", world.wall_ms)
    bad = replace(mild, what="too few", since_ms=world.wall_ms + 1, is_critical=True)
    world.command("c-us-1-1", lambda core: core.plugin_features["operations"].findings.say([mild]))
    world.command("c-us-1-2", lambda core: core.plugin_features["operations"].findings.say([bad]))
    world.run(5)
    for name in ("c-us-1-1", "c-us-1-2", "l-us-1", "g", "c-eu-1-1"):
        assert [each for each in all_known(world.nodes[name].core) if each.kind == "no_quorum"] == [bad], name


def test_the_loss_of_voters_is_found_before_nothing_can_be_decided(federation):
    fed = formed(federation, settle_s=5, regions=("us",), hubs=1, clusters=4)
    found = []
    for dead in ("c-us-1-1", "c-us-1-2", "c-us-1-3"):
        fed.world.crash(dead)
        fed.world.run(8)
        votes = [each for each in all_known(fed.world.nodes["g"].core) if "quorum" in each.kind]
        found.append([(each.kind, each.where, each.is_critical) for each in votes])
        assert all(each.what.endswith(f", {dead}") for each in votes), "it names them"
    assert found == [
        [],
        [("quorum_at_risk", "local:l-us-1", False)],
        [("no_quorum", "local:l-us-1", True)],
    ]


def test_voters_that_left_or_that_the_pool_does_not_know_do_not_answer(federation, monkeypatch):
    fed = formed(federation, regions=("us",), hubs=1, clusters=3)
    hub = fed.world.nodes["l-us-1"].core
    pool = hub.state.stacks["local:l-us-1"]
    voters = [*pool.counted(), "unknown"]
    assert len(voters) == 5
    monkeypatch.setattr(pool, "counted", lambda: voters)  # too few are left to let any of them go

    def votes():
        return [each.what.partition(": ")[2] for each in all_known(hub) if "quorum" in each.kind]

    fed.world.crash("c-us-1-1")
    fed.world.run(10)
    assert votes() == ["3 of 5 voters can vote, and the quorum is 3; unreachable: c-us-1-1, unknown"]
    fed.world.leave("c-us-1-2")
    fed.world.run(1)
    assert votes() == ["3 of 5 voters can vote, and the quorum is 3; unreachable: c-us-1-1, unknown"], "it still votes"
    fed.world.run(5)
    assert votes() == ["2 of 5 voters can vote, and the quorum is 3; unreachable: c-us-1-1, c-us-1-2, unknown"]


def test_voters_that_stay_at_another_hub_are_not_called_silent(federation, monkeypatch):
    """Nobody can start them again. This pool has to go on without them."""
    fed = federation()
    fed.grow(regions=("us",), hubs=2, clusters=0)
    fed.add("stays", "cluster", "us", "l-us-1", goes_home=False)
    fed.world.run_until(fed.complete, 10)
    fed.world.run(5)
    hub = fed.world.nodes["l-us-1"].core
    voters = ["l-us-1", "stays"]
    monkeypatch.setattr(hub.state.stacks["local:l-us-1"], "counted", lambda: voters)  # too few are left to let it go
    fed.world.command("l-us-1", lambda core: core.drain(fed.world.now_ns))
    fed.world.run(5)
    fed.world.command("l-us-1", lambda core: core.resume(fed.world.now_ns))
    fed.world.run(5)
    (found,) = [each for each in all_known(hub) if each.kind == "no_quorum"]
    why = "1 of 2 voters can vote, and the quorum is 2; running, but attached to another hub: stays"
    assert found.what == f"pool local:l-us-1: {why}"
    assert "mpreg recover" in advise(found).do


def test_a_dead_voter_is_not_said_to_run_because_of_an_old_word_of_it(fed):
    fed.world.run(5)
    fed.world.crash("l-us-2")
    fed.world.run(15)
    core = fed.world.nodes["l-us-1"].core
    summaries = core.state.stacks["regional:us"].summaries
    summaries["l-us-2"] = replace(summaries["l-us-2"], status="alive")
    assert [each.what.rpartition("; ")[2] for each in all_known(core) if each.where == "regional:us"] == [
        "unreachable: l-us-2"
    ]


def test_a_dead_hub_is_named_with_its_host_before_all_other_warnings(fed):
    fed.world.crash("c-eu-1-1")
    fed.world.run(15)
    fed.world.crash("l-us-2")
    fed.world.run(15)
    first, *others = all_known(fed.world.nodes["g"].core)
    assert first.what == "local hub l-us-2 of region us is unreachable at l-us-2"
    assert "c-eu-1-1" in [each.where for each in others]


def test_voters_whose_disks_are_full_do_not_vote(federation):
    fed = formed(federation, regions=("us",), hubs=1, clusters=2)
    full = Finding("storage", "c-us-1-1", "the journal cannot be written", fed.world.wall_ms, is_critical=True)
    fed.world.command("c-us-1-1", lambda core: core.plugin_features["operations"].findings.say([full]))
    fed.world.run(10)
    assert [each for each in all_known(fed.world.nodes["l-us-1"].core) if "quorum" in each.kind] != []
    fed.world.crash("c-us-1-2")
    fed.world.run(10)
    (found,) = [each for each in all_known(fed.world.nodes["l-us-1"].core) if "quorum" in each.kind]
    why = "1 of 3 voters can vote, and the quorum is 2; unreachable: c-us-1-2; "
    why += "running, but with a full or failed disk: c-us-1-1"
    assert (found.kind, found.what) == ("no_quorum", f"pool local:l-us-1: {why}")
    assert advise(found).do.endswith(
        " Free space on the full disk."
        " After any other error of the disk, run `mpreg backup` at that node, and restart it."
    )


def test_a_pool_without_a_quorum_is_not_also_said_to_have_one(fed):
    both = [Finding(kind, "global", "", fed.world.wall_ms) for kind in ("quorum_at_risk", "no_quorum")]
    fed.world.command("g", lambda core: core.plugin_features["operations"].findings.say(both))
    assert [each.kind for each in all_known(fed.world.nodes["g"].core) if "quorum" in each.kind] == ["no_quorum"]


def test_different_versions_in_a_pool_are_found(fed):
    entry = fed.world.nodes["l-us-1"].core.state.stacks["local:l-us-1"].table.get("c-us-1-2")
    entry.member = replace(entry.member, version="2")
    fed.world.run(5)
    (found,) = [each for each in all_known(fed.world.nodes["g"].core) if each.kind == "mixed_versions"]
    assert (found.where, found.what) == ("local:l-us-1", "pool local:l-us-1: 2 members run 1, 1 run 2")
