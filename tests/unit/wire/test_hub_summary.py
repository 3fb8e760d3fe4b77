"""Which summary of a hub is the newest, and what is handed down of it."""

from itertools import pairwise

import msgspec
import pytest
from msgspec.structs import replace

from mpreg_core.contracts.members import Address, Member
from mpreg_core.limits import INCARNATION_STEP_MAX, TAG_BYTES_MAX
from mpreg_node.wire.hub_summary import (
    HubSummary,
    bare_member,
    decode_summary,
    no_services,
    nodes_below,
)

SUMMARY = HubSummary(
    hub="r-eu", tier="regional", region="eu", address=Address("r-eu", 1, 2, 3, 4), incarnation=3, sequence=7,
    children=3, capacity=4, ids=("l-eu-1",),
    services=no_services("r-eu", "eu"),
)  # fmt: skip


def test_the_incarnation_orders_summaries_then_the_sequence_then_the_graver_status():
    """With one sequence two hubs may relay different statuses: without the third, each would keep its own for ever."""
    versions = [(2, 9, "left"), (3, 6, "left"), (3, 7, "alive"), (3, 7, "suspect"), (3, 7, "failed"), (3, 7, "left")]
    summaries = [replace(SUMMARY, incarnation=i, sequence=s, status=status) for i, s, status in versions]
    assert all(older.version < newer.version for older, newer in pairwise(summaries))


@pytest.mark.parametrize(("status", "told"), [("alive", "alive"), ("suspect", "alive"), ("failed", "failed")])
def test_a_summary_is_handed_down_without_ids_and_without_suspicions(status, told):
    handed = replace(SUMMARY, status=status).relayed()
    assert (handed.status, handed.ids, handed.has_counts) == (told, (), True)
    assert replace(handed, status="alive", ids=SUMMARY.ids, services=SUMMARY.services) == SUMMARY


@pytest.mark.parametrize(("capacity", "load"), [(0, 0.0), (4, 0.75), (3, 1.0), (2, 1.0)])
def test_the_load_is_the_share_of_the_capacity_and_never_above_1(capacity, load):
    assert replace(SUMMARY, capacity=capacity).load == load


def test_a_summary_comes_back_as_it_was_and_bad_bytes_are_refused():
    assert decode_summary(msgspec.msgpack.encode(SUMMARY)) == SUMMARY
    with pytest.raises(msgspec.MsgspecError):
        decode_summary(b"\xc1")


@pytest.mark.parametrize(
    ("most", "too_much"),
    [
        ({"hub": "h" * 63}, {"hub": "h" * 64}),
        ({"region": "eu"}, {"region": ""}),
        ({"tier": "global"}, {"tier": "cluster"}),
        ({"zone": "z" * TAG_BYTES_MAX}, {"zone": "z" * (TAG_BYTES_MAX + 1)}),
        ({"parent": "p" * 63}, {"parent": "p" * 64}),
        ({"incarnation": INCARNATION_STEP_MAX}, {"incarnation": INCARNATION_STEP_MAX + 1}),
        ({"address": Address("h" * 255, 1, 2, 3, 4)}, {"address": Address("h" * 256, 1, 2, 3, 4)}),
        ({"address": Address("h", 1, 65_535, 3, 4)}, {"address": Address("h", 1, 65_536, 3, 4)}),
        ({"address": Address("h", 1, 1, 3, 4)}, {"address": Address("h", 1, 0, 3, 4)}),
        ({"address": Address("h", 1, 2, 3, 4)}, {"address": Address("", 1, 2, 3, 4)}),
    ],
)
def test_a_hub_is_believed_up_to_each_bound(most, too_much):
    assert replace(SUMMARY, **most).is_credible(wall_ms=0)
    assert not replace(SUMMARY, **too_much).is_credible(wall_ms=0)


MEMBER = Member(
    id="r-eu", incarnation=3, status="failed", tier="regional", region="eu", address=Address("moved", 1, 2, 3, 4),
    started_ms=1, draining=True, tags={"zone": "a"}, parent="g",
)  # fmt: skip


def test_a_summary_takes_over_what_the_record_of_its_hub_says_and_from_an_older_record_the_status_alone():
    assert SUMMARY.seen_as(None) == SUMMARY
    assert SUMMARY.seen_as(MEMBER) == replace(SUMMARY, status="failed", draining=True, address=MEMBER.address)
    assert SUMMARY.seen_as(replace(MEMBER, incarnation=2)) == replace(SUMMARY, status="failed")


def test_a_hub_that_is_known_as_a_member_has_the_same_name_and_place():
    known = bare_member(MEMBER)
    assert known == HubSummary(
        hub="r-eu", tier="regional", region="eu", address=MEMBER.address, incarnation=3, sequence=0, status="failed",
        draining=True, zone="a", parent="g",
    )  # fmt: skip
    assert SUMMARY.bare() == replace(SUMMARY, ids=(), services=None)


@pytest.mark.parametrize(
    ("status", "draining", "is_usable", "is_present"),
    [
        ("alive", False, True, True),
        ("alive", True, False, True),
        ("suspect", False, False, True),
        ("failed", False, False, False),
        ("left", False, False, False),
    ],
)
def test_a_suspect_or_draining_hub_is_there_and_not_to_be_chosen(status, draining, is_usable, is_present):
    hub = replace(SUMMARY, status=status, draining=draining)
    assert (hub.is_usable, hub.is_present) == (is_usable, is_present)


def test_two_summaries_are_the_same_if_only_their_versions_differ():
    assert SUMMARY.is_same(replace(SUMMARY, incarnation=4, sequence=1, word=2))
    assert not SUMMARY.is_same(replace(SUMMARY, children=2))


def test_a_node_that_failed_below_one_hub_and_is_below_another_has_moved():
    hubs = [
        replace(SUMMARY, ids=("a", "b"), failed=("c", "d")),
        replace(SUMMARY, hub="r-us", status="suspect", ids=("c",)),
        replace(SUMMARY, hub="r-ap", status="failed", ids=("a", "e")),
    ]
    assert nodes_below(hubs) == ({"a", "b", "c"}, {"d", "e"})
