"""The view of the pool that is kept change by change is the one that the last records give."""

from unittest.mock import patch
from zlib import crc32

import pytest
from gossip_items import make_member
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec import structs

from mpreg_core import NS_PER_MS, NetworkCoordinates
from mpreg_gossip_epidemic import peers as module
from mpreg_gossip_epidemic.peers import OTHER_REGION_NS, SAME_REGION_NS, Peers

MS = NS_PER_MS
NAMES = ["me", *"abcdefg"]
PLACES = {"eu": (50.0, 8.0), "us": (40.0, -75.0)}
RECORDS = st.builds(
    make_member,
    st.sampled_from(NAMES),
    st.sampled_from(["ap", "eu", "us"]),
    st.sampled_from(["alive", "suspect", "failed", "left"]),
    st.sampled_from([None, *PLACES.values()]),
).map(lambda record: structs.replace(record, status="alive") if record.id == "me" else record)
MEASURED = st.tuples(st.sampled_from(NAMES), st.integers(-1, 300 * MS))


def ring(members):
    return sorted((crc32(member.id.encode()), member.id) for member in members)


@pytest.mark.slow
@settings(max_examples=60)
@given(st.lists(st.lists(RECORDS, max_size=5) | MEASURED, max_size=25))
def test_the_view_is_what_a_slow_twin_makes_of_the_last_records(steps):
    me = make_member("me")
    peers, held, rtts_ns = Peers(me), {}, {}
    with patch.object(module, "_SORT_ABOVE", 3):
        for step in steps:
            if isinstance(step, tuple):
                peer, rtt_ns = step
                peers.measured(peer, rtt_ns)
                if peer in held and rtt_ns > 0:
                    rtts_ns[peer] = rtts_ns.get(peer, rtt_ns) + (rtt_ns - rtts_ns.get(peer, rtt_ns)) // 8
                continue
            was_live = {name for name, record in held.items() if record.status in ("alive", "suspect")}
            joined = 0
            for record in step:
                if record.id == "me":
                    me = record
                elif record.status == "left":
                    held.pop(record.id, None)
                    rtts_ns.pop(record.id, None)
                else:
                    held[record.id] = record
                is_live = record.id != "me" and record.status in ("alive", "suspect")
                joined += is_live and record.id not in was_live
                was_live = was_live | {record.id} if is_live else was_live - {record.id}
            assert peers.update(step) == joined
            live = [record for _, record in sorted(held.items()) if record.status != "failed"]
            regions = sorted({record.region for record in (me, *live)})
            assert peers.live == [record.id for record in live]
            assert peers.failed == sorted(name for name, record in held.items() if record.status == "failed")
            assert (peers.region, peers.regions) == (me.region, regions)
            for region in regions:
                assert peers.in_region(region) == ring(record for record in (me, *live) if record.region == region)
            whole = [peer for _, peer in ring((me, *live))]
            assert [peers.beside("me", step) for step in range(len(whole))] == [
                whole[(whole.index("me") + step) % len(whole)] for step in range(len(whole))
            ]
            near = {record.id for record in live if peers.near_in_region.cost_ns(record.id) is not None}
            assert near == {record.id for record in live if record.region == me.region}
            assert (len(peers.near), len(peers.near_in_region)) == (len(live), len(near))
            fresh = Peers(me)
            fresh.update(list(held.values()))
            for record in live:
                cost_ns, expected = peers.near.cost_ns(record.id), rtts_ns.get(record.id)
                expected = fresh.near.cost_ns(record.id) if expected is None else expected
                assert abs(cost_ns - expected) * 8 <= cost_ns, "a change of less than an eighth moves nothing"


def near_to(me, other):
    peers = Peers(me)
    peers.update([other])
    return peers.near.cost_ns(other.id)


def test_a_member_that_was_never_measured_is_as_far_as_is_known_of_it():
    def at(x_us):
        return NetworkCoordinates(x_us, 0, 0, 0, 100)

    me, there = make_member("me", place=PLACES["eu"]), make_member("a", "us", place=PLACES["us"])
    known = structs.replace(me, network=at(0)), structs.replace(there, network=at(7000))
    assert near_to(*known) == 7 * MS
    assert near_to(known[0], there) == near_to(me, known[1]) == near_to(me, there) == pytest.approx(64 * MS, rel=0.05)
    assert near_to(me, make_member("a", "us")) == near_to(make_member("me"), there) == OTHER_REGION_NS
    assert near_to(me, make_member("a", "eu")) == SAME_REGION_NS


def test_a_node_that_learns_its_place_ranks_all_anew():
    me = make_member("me")
    peers = Peers(me)
    peers.update([make_member("far", place=PLACES["us"]), make_member("near", place=PLACES["eu"])])
    assert peers.near_in_region.cost_ns("far") == SAME_REGION_NS
    peers.update([make_member("me", place=PLACES["eu"])])
    assert peers.near_in_region.cost_ns("near") == MS
    assert peers.near_in_region.cost_ns("far") == peers.near.cost_ns("far") > 60 * MS


def test_members_are_bounded_and_those_known_still_change():
    with patch.object(module, "MEMBERS_PER_POOL_MAX", 3):
        peers = Peers(make_member("me"))
        assert peers.update([make_member(name) for name in "abcde"]) == 3
        peers.update([make_member("a", status="left"), make_member("b", status="failed"), make_member("f")])
        assert (peers.live, peers.failed) == (["c", "f"], ["b"])
