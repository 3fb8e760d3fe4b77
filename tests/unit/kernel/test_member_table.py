"""Which record wins: incarnation, then gravity; and what is said of this node is refuted."""

import sys

import pytest
from msgspec.structs import replace

from mpreg_core.api.clusters import Coordinates
from mpreg_core.contracts.events import Verdict
from mpreg_core.contracts.members import Address, Member, NetworkCoordinates, Speaks
from mpreg_core.limits import INCARNATION_STEP_MAX, MEMBERS_PER_POOL_MAX, REAP_AFTER_NS
from mpreg_core.names import Endpoint
from mpreg_node.kernel import member_table as module
from mpreg_node.kernel.member_table import UNCHANGED, MemberTable


def member(name="b", incarnation=1, status="alive", started_ms=5, **more):
    address = Address(more.pop("host", name), 1, 2, 3, 4)
    return Member(
        id=name, incarnation=incarnation, status=status, tier="local", region="us", address=address,
        started_ms=started_ms, **more,
    )  # fmt: skip


@pytest.fixture
def table():
    table = MemberTable("a")
    table.set_own(0, member("a", 3))
    table.merge(0, member("b", 1), "hello")
    return table


@pytest.mark.parametrize(
    ("held", "new", "wins"),
    [
        ((1, "alive"), (1, "alive"), False),
        ((1, "alive"), (1, "suspect"), True),
        ((1, "suspect"), (1, "alive"), False),
        ((1, "suspect"), (2, "alive"), True),
        ((1, "suspect"), (1, "failed"), True),
        ((2, "alive"), (1, "failed"), False),
        ((1, "failed"), (1, "left"), True),
        ((1, "left"), (1, "failed"), False),
        ((1, "left"), (2, "alive"), True),
        ((1, "alive"), (2 + INCARNATION_STEP_MAX, "failed"), False),
    ],
)
def test_the_higher_incarnation_wins_then_the_graver_status(held, new, wins):
    table = MemberTable("a")
    table.merge(0, member("b", *held), "x")
    outcome = table.merge(1, member("b", *new), "x", is_proven=True)
    assert (outcome.change is not None) is wins
    assert (table.member("b").incarnation, table.member("b").status) == (new if wins else held)


@pytest.mark.parametrize(
    ("before", "after", "name"),
    [
        (None, (1, "alive"), "joined"),
        ((1, "alive"), (1, "suspect"), "suspect"),
        ((1, "suspect"), (2, "alive"), "refuted"),
        ((1, "failed"), (2, "alive"), "recovered"),
        ((1, "left"), (2, "alive"), "joined"),
        ((1, "alive"), (2, "alive"), "updated"),
        ((1, "alive"), (1, "left"), "left"),
    ],
)
def test_a_change_has_the_name_of_what_happened(before, after, name):
    table = MemberTable("a")
    if before:
        table.merge(0, member("b", *before), "x")
    assert table.merge(1, member("b", *after), "x").change.change == name


def test_an_accusation_of_this_node_is_refuted_above_it(table):
    assert table.merge(1, member("a", 7, "failed"), "gossip").refute == 7
    assert table.merge(1, member("a", 2, "failed"), "gossip") is UNCHANGED
    assert table.conclude(1, Verdict("a", "suspect", 3, "probe", "b")).refute == 3
    assert table.conclude(1, Verdict("a", "suspect", 2, "probe", "b")) is UNCHANGED
    assert table.member("a").status == "alive"


def test_no_incarnation_is_ahead_of_the_clock_so_everybody_can_get_above_what_is_said_of_them():
    """This holds for known members, for ids that are new, and for what is said of this node."""
    clock = [1 << 40]
    table = MemberTable("a", lambda: clock[0])
    table.set_own(0, member("a", 3))
    table.merge(0, member("b", 1), "hello")
    for name in ("a", "b", "new"):
        for incarnation in (1 + (1 << 40), (1 << 62) - 1):
            for status in ("alive", "failed", "left"):
                assert table.merge(1, member(name, incarnation, status), "gossip") is UNCHANGED
                assert not table.is_news(1, member(name, incarnation, status))
    assert table.rejected == 18
    assert table.conclude(1, Verdict("a", "suspect", 1 + (1 << 40), "probe", "b")) is UNCHANGED
    for name in ("b", "new"):
        assert table.merge(1, member(name, 1 << 40, "failed"), "gossip", is_proven=True).change.change in (
            "failed",
            "joined",
        )
        clock[0] += 1
        assert table.merge(1, member(name, 1 + (1 << 40)), "hello").change.change == "recovered"
        clock[0] -= 1
    assert table.merge(1, member("a", 1 << 40, "left"), "gossip").refute == 1 << 40


def test_a_record_that_gives_this_id_to_an_older_process_is_to_be_looked_into(table):
    older = member("a", 7, started_ms=4, host="elsewhere")
    outcome = table.merge(1, older, "gossip")
    assert (outcome.refute, outcome.twin, outcome.conflict) == (None, older, None)
    outcome = table.merge(1, member("a", 8, started_ms=6, host="elsewhere"), "gossip")
    assert (outcome.refute, outcome.twin, outcome.conflict.kept) == (8, None, "a:2")
    assert table.member("a").address.host == "a"


def test_a_verdict_about_another_incarnation_counts_for_nothing(table):
    assert table.conclude(1, Verdict("b", "failed", 0, "probe")) is UNCHANGED
    assert table.conclude(1, Verdict("b", "failed", 2, "probe")) is UNCHANGED
    assert table.conclude(1, Verdict("b", "failed", 1, "probe")).change.change == "failed"
    assert table.conclude(1, Verdict("nobody", "failed", 1, "probe")) is UNCHANGED


def test_of_two_processes_with_one_id_the_older_one_is_to_stay_and_the_newest_record_counts_until_then(table):
    for incarnation, started_ms, host, kept, refused in (
        (2, 6, "younger", "b:2", "younger:2"),
        (3, 4, "older", "older:2", "younger:2"),
        (4, 6, "younger", "older:2", "younger:2"),
    ):
        record = member("b", incarnation, started_ms=started_ms, host=host)
        outcome = table.merge(1, record, "moved", is_proven=True)
        assert (outcome.conflict.kept, outcome.conflict.refused) == (kept, refused)
        assert table.member("b").address.host == host


def test_a_restart_elsewhere_after_a_failure_is_no_conflict(table):
    table.conclude(1, Verdict("b", "failed", 1, "probe"))
    outcome = table.merge(2, member("b", 2, started_ms=9, host="elsewhere"), "hello")
    assert (outcome.conflict, outcome.change.change) == (None, "recovered")


@pytest.mark.parametrize(
    "forged",
    [
        member("no spaces"),
        member("c" * 64),
        member(host=""),
        member(host="h" * 256),
        replace(member("c"), region="../.."),
        replace(member("c"), incarnation=-1),
        replace(member("c"), tags={str(number): "" for number in range(17)}),
        replace(member("c"), tags={"k": "v" * 200}),
        replace(member("c"), address=Address("c", 1, 65_536)),
        replace(member("c"), speaks=(Speaks("gossip", "hybrid", 1, 1),) * 9),
        replace(member("c"), speaks=(Speaks("gossip", "h" * 65, 1, 1),)),
        replace(member("c"), version="1" * 65),
        replace(member("c"), parent="p" * 64),
        replace(member("c"), home="p" * 64),
        replace(member("c"), stands_by_for="p" * 64),
    ],
)
def test_a_record_that_is_not_credible_is_counted_and_changes_nothing(table, forged):
    before = len(table)
    assert table.merge(1, forged, "gossip") is UNCHANGED
    assert (len(table), table.rejected) == (before, 1)


@pytest.mark.parametrize(
    "most",
    [
        replace(member("c" * 63), address=Address("h" * 255, 65_535, 65_535)),
        replace(member("c"), address=Address("c", 0, 0), tags={f"{number:02}": "v" * 126 for number in range(16)}),
        replace(member("c"), incarnation=0, speaks=(Speaks("gossip", "hybrid", 1, 1),) * 8),
    ],
)
def test_a_record_is_believed_up_to_each_bound(table, most):
    assert table.merge(1, most, "gossip").change.change == "joined"


def test_a_flood_of_members_stops_at_the_bound(table, monkeypatch):
    monkeypatch.setattr(module, "MEMBERS_PER_POOL_MAX", 10)
    for number in range(50):
        table.merge(1, member(f"m{number}"), "gossip")
    assert len(table) == 10 < MEMBERS_PER_POOL_MAX
    assert table.rejected == 42


def test_a_full_pool_still_learns_what_becomes_of_its_members(table, monkeypatch):
    monkeypatch.setattr(module, "MEMBERS_PER_POOL_MAX", 2)
    assert table.merge(1, member("c"), "gossip") is UNCHANGED
    assert table.merge(1, member("b", 1, "suspect"), "gossip").change.change == "suspect"
    assert table.conclude(1, Verdict("b", "failed", 1, "probe")).change.change == "failed"
    assert table.merge(1, member("b", 2), "gossip").change.change == "recovered"


def test_in_a_full_pool_who_is_gone_for_longest_makes_room_for_a_member_that_is_there(table, monkeypatch):
    monkeypatch.setattr(module, "MEMBERS_PER_POOL_MAX", 4)
    table.merge(1, member("c", 1, "left"), "gossip")
    table.merge(2, member("d"), "gossip")
    table.conclude(3, Verdict("b", "failed", 1, "probe"))
    assert table.merge(4, member("e", 1, "left"), "gossip") is UNCHANGED
    assert [table.merge(5, member(node), "gossip").forgotten.id for node in "ef"] == ["c", "b"]
    assert table.merge(6, member("g"), "gossip") is UNCHANGED
    assert sorted(entry.member.id for entry in table) == ["a", "d", "e", "f"]


def test_a_node_that_says_hello_finds_room_in_a_pool_that_is_full_of_hearsay(table, monkeypatch):
    monkeypatch.setattr(module, "MEMBERS_PER_POOL_MAX", 3)
    table.merge(1, member("c"), "gossip")
    table.get("b").heard_ns = 1
    assert table.merge(2, member("d"), "hello").forgotten.id == "c"
    table.get("d").heard_ns = 2
    assert table.merge(3, member("e"), "hello") is UNCHANGED, "all others were heard"


def test_a_member_has_its_status_since_the_status_changed_not_since_its_record_did(table):
    """This is what `since` shows, and how long the gone are remembered."""
    since = {}
    for now_ns, record in ((10, (2, "alive")), (20, (2, "failed")), (30, (3, "failed")), (40, (4, "alive"))):
        table.merge(now_ns, member("b", *record), "gossip")
        since[now_ns] = table.get("b").since_ns
    assert since == {10: 0, 20: 20, 30: 20, 40: 40}


def test_the_gone_are_forgotten_after_a_day_and_the_present_never(table):
    table.merge(1, member("c", 1, "left"), "gossip")
    table.conclude(1, Verdict("b", "failed", 1, "probe"))
    assert table.reap(REAP_AFTER_NS) == []
    assert table.reap(REAP_AFTER_NS + 1) == ["b", "c"]
    assert [entry.member.id for entry in table] == ["a"]


def test_a_restart_at_the_same_place_that_nobody_noticed_is_no_conflict(table):
    outcome = table.merge(1, member("b", 2, started_ms=9), "hello")
    assert (outcome.conflict, outcome.change.change) == (None, "updated")


def test_a_process_elsewhere_that_is_gone_is_no_conflict(table):
    for incarnation, status in ((2, "failed"), (3, "left")):
        assert table.merge(1, member("b", incarnation, status, 9, host="x"), "gossip").conflict is None


def test_one_process_that_moved_to_another_address_is_no_conflict(table):
    assert table.merge(1, member("b", 2, host="x"), "gossip").conflict is None


def test_a_record_is_held_as_it_came(table):
    came = member(
        "c", 2, parent="l", version="1", tags={"zone": "a"}, coordinates=Coordinates(1, 2), home="h",
        network=NetworkCoordinates(1, 2, 3, 4, 5), speaks=(Speaks("gossip", "hybrid", 1, 1),), draining=True,
    )  # fmt: skip
    table.merge(1, came, "hello")
    assert table.member("c") == came


def test_the_present_are_those_that_may_still_answer_by_id(table):
    for name, status in (("e", "suspect"), ("d", "failed"), ("c", "left")):
        table.merge(1, member(name, 1, status), "gossip")
    assert [each.id for each in table.present()] == ["a", "b", "e"]
    assert [table.counts()[status] for status in ("alive", "suspect", "failed", "left")] == [2, 1, 1, 1]


def test_this_node_has_its_status_since_it_changed_too(table):
    table.set_own(5, member("a", 4))
    assert table.get("a").since_ns == 0
    table.set_own(7, member("a", 4, "left"))
    assert table.get("a").since_ns == 7
    assert table.merge(8, member("a", 9, "failed"), "gossip") is UNCHANGED, "who left takes nothing back"
    assert table.conclude(8, Verdict("a", "failed", 4, "probe", "b")) is UNCHANGED


def test_a_member_that_came_back_makes_no_room_for_others(table, monkeypatch):
    monkeypatch.setattr(module, "MEMBERS_PER_POOL_MAX", 3)
    table.merge(1, member("c"), "gossip")
    table.merge(2, member("b", 1, "failed"), "gossip", is_proven=True)
    table.merge(3, member("b", 2), "gossip", is_proven=True)
    assert table.merge(4, member("d"), "gossip") is UNCHANGED
    assert [each.id for each in table.present()] == ["a", "b", "c"]


def test_of_whom_one_connection_told_only_so_many_are_held_until_they_are_heard(monkeypatch):
    monkeypatch.setattr(module, "MEMBERS_TOLD_MAX", 2)
    table, liar, other = MemberTable("a"), Endpoint("liar", 1), Endpoint("other", 1)
    table.set_own(0, member("a", 1))

    def tells(reporter, node, status="alive"):
        record = member(node, 1, status)
        is_news = table.is_news(1, record, reporter)
        outcome = table.merge(1, record, "gossip", reporter=reporter)
        assert (outcome.change is not None) <= is_news
        return outcome.change is not None, outcome.forgotten and outcome.forgotten.id

    assert [tells(liar, node) for node in "bcd"] == [(True, None), (True, None), (False, None)]
    assert tells(other, "d") == (True, None)
    table.mark_heard(2, table.get("b"))
    assert [tells(liar, node) for node in "ef"] == [(True, None), (False, None)]
    table.merge(3, member("c", 1, "failed"), "probe", is_proven=True)
    assert tells(liar, "g", "left") == (False, None)
    assert [tells(liar, node) for node in "fg"] == [(True, "c"), (False, None)]


@pytest.mark.slow
def test_the_names_of_a_member_go_with_its_record():
    """Pods have a new name each time. Python must free them, although they are interned."""
    before = sys.getallocatedblocks()
    for number in range(10_000):
        module.compact(member(f"pod-{number}", host=f"host-{number}"))
    assert sys.getallocatedblocks() - before < 5_000
