"""A member that has missed compactions lists the keys of another one, page by page."""

from typing import Any

import pytest
from msgspec import structs
from quorum_story import Story, x

from mpreg_consensus_quorum.compaction import imposed
from mpreg_consensus_quorum.messages import Commit, Decision, Fetch, Scan, ScanEntry, ScanPage
from mpreg_core import Compacted, Horizon

HORIZON = Horizon(floor=50)


def commit(me: Story, key: str) -> Story:
    decision = Decision(1, x(f"of {key}", key), 2, ("a", "b", "c"), ())
    return me.hear("a", Commit(me.solo.config_id.cluster, decision, 0))


def page(me: Story, since: int, *entries: ScanEntry, more: bool = False, **other: Any) -> ScanPage:
    made = ScanPage(me.solo.config_id.cluster, 3, HORIZON, 1, since, since + len(entries), more, entries)
    return structs.replace(made, **other)


def held(key: str, known: int = 1) -> ScanEntry:
    return ScanEntry(key, known, True, 1)


def floors(me: Story) -> list[int]:
    return [it.floor for it in me.events(Compacted)]


def keys(me: Story) -> list[str]:
    return sorted(key for key in ("kept", "also", "removed", "new") if me.solo.engine._state.ledger.newest(key))


@pytest.fixture
def behind(me: Story) -> Story:
    """It has three keys, and learns that the others are three compactions ahead."""
    for key in ("kept", "also", "removed"):
        commit(me, key)
    me.hear("a", Commit(me.solo.config_id.cluster, imposed(3, HORIZON, "a"), 0))
    first = me.next_sent(Scan)[1]
    assert (first.since, first.page_bytes) == (0, 0), "the first page has the default size"
    return me


def test_it_drops_the_keys_that_no_page_has(behind: Story) -> None:
    ((to, request),) = behind.hear("a", page(behind, 0, held("kept"), more=True)).sent(Scan)
    assert (to, request.boot, request.since, floors(behind)) == (("a",), 1, 1, [])
    behind.hear("a", page(behind, 1, held("also")))
    assert (floors(behind), keys(behind)) == ([50], ["also", "kept"])
    assert behind.wait(30).sent(Scan) == []


def test_it_fetches_the_missing_decisions_before_it_compacts(behind: Story) -> None:
    _, fetch = behind.hear("a", page(behind, 0, held("kept"), held("new"))).next_sent(Fetch)
    assert (fetch.wants, floors(behind)) == ((("new", 0),), [])
    assert (floors(commit(behind, "new")), keys(behind)) == ([50], ["kept", "new"])


@pytest.mark.parametrize(
    ("sender", "since", "other"),
    [("a", 2, {}), ("a", 0, {}), ("b", 1, {}), ("a", 1, {"boot": 2}), ("a", 1, {"generation": 4})],
    ids=["after a lost page", "repeated", "of another member", "after a restart", "after a compaction"],
)
def test_a_page_that_does_not_continue_the_list_does_not_end_it(
    behind: Story, sender: str, since: int, other: dict[str, int]
) -> None:
    behind.hear("a", page(behind, 0, held("kept"), more=True))
    behind.hear(sender, page(behind, since, held("kept"), **other))
    assert (floors(behind), keys(behind)) == ([], ["also", "kept", "removed"])


@pytest.mark.parametrize(
    ("sender", "other"),
    [("e", {}), ("a", {"generation": 0}), ("a", {"generation": 1 << 60}), ("a", {"entries": (held(""),)})],
    ids=["no voter", "not ahead", "too high", "no key"],
)
def test_a_list_counts_only_if_it_is_that_of_a_voter_ahead(behind: Story, sender: str, other: dict[str, Any]) -> None:
    assert floors(behind.hear(sender, page(behind, 0, held("kept"), **other))) == []


def test_a_member_that_has_missed_nothing_takes_no_list(me: Story) -> None:
    assert (floors(commit(me, "kept").hear("a", page(me, 0))), keys(me)) == ([], ["kept"])


def test_it_turns_to_another_member_if_the_pages_stop(behind: Story) -> None:
    behind.hear("a", page(behind, 0, held("kept"), more=True)).sent()
    assert {to for to, it in behind.wait(60).sent(Scan) if not it.since} - {("a",)}
    behind.hear("b", page(behind, 0, held("also")))
    assert (floors(behind), keys(behind)) == ([50], ["also"])


def test_it_lists_its_keys_only_for_a_member_that_is_behind(behind: Story) -> None:
    cluster = behind.solo.config_id.cluster
    behind.hear("a", page(behind, 0, held("kept"), held("also")))
    assert behind.hear("e", Scan(cluster, 3, 0, 0)).sent(ScanPage) == []
    ((to, whole),) = behind.hear("e", Scan(cluster, 2, 77, 99)).sent(ScanPage)
    listed = {it.key: it.is_decided for it in whole.entries if it.key in ("kept", "also", "removed")}
    assert (to, whole.since, whole.horizon.floor, listed) == (("e",), 0, 50, {"kept": True, "also": True})
    ((_, rest),) = behind.hear("e", Scan(cluster, 2, whole.boot, whole.upto)).sent(ScanPage)
    assert rest.entries == ()
