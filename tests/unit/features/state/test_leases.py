"""Keys that end by themselves: with a time, or with the life of the node that wrote them."""

from itertools import pairwise

import pytest
from fleets import formed

from mpreg_core import limits
from mpreg_core.errors import InvalidInputError, NotFoundError, UnavailableError
from mpreg_core.units import MS_PER_S, NEVER_NS, NS_PER_S
from mpreg_node.crdt.keys import full_key
from mpreg_node.features.state.leases import CHECK_NS, GRACE_MS

CHECK_S, GRACE_S = CHECK_NS / NS_PER_S, GRACE_MS / MS_PER_S
NOTICED_S = 10
"""Within this a crash is known in the pool."""


@pytest.fixture
def fed(federation):
    return formed(federation)


def put(fed, node, key="k", value=1, scope="federation", ttl=None, ephemeral=False):
    def act(core):
        lease = core.leases.lease(ttl, ephemeral=ephemeral)
        core.replication.put(key, value, scope, None, None, lease)
        core.leases.hold(scope, key, value, lease)

    fed.world.command(node, act)


def entry(fed, node, key="k", scope="federation"):
    try:
        return fed.world.nodes[node].core.replication.get(key, scope)
    except NotFoundError:
        return None


def everywhere(fed, key="k", scope="federation"):
    nodes = [node for node in fed.ids if fed.world.nodes[node].alive]
    return {entry.value if entry is not None else None for entry in (entry_of(fed, n, key, scope) for n in nodes)}


entry_of = entry


@pytest.mark.slow
def test_a_key_ends_everywhere_when_its_time_is_over(fed):
    put(fed, "c-us-1-1", ttl=5)
    fed.world.run(2)
    assert everywhere(fed) == {1}
    assert entry(fed, "c-eu-1-1").expires is not None
    fed.world.run(2)
    assert everywhere(fed) == {1}
    assert fed.world.run_until(lambda: everywhere(fed) == {None}, 10) < 1 + CHECK_S + 0.5


@pytest.mark.slow
def test_a_key_ends_no_earlier_because_another_nodes_clock_is_ahead(fed):
    fed.world.jump("c-eu-1-1", GRACE_S - 0.5)
    put(fed, "c-us-1-1", ttl=5)
    fed.world.run(4.9)
    assert everywhere(fed) == {1}


@pytest.mark.slow
def test_a_key_ends_in_time_though_its_writer_is_gone(fed):
    put(fed, "c-us-1-1", ttl=5)
    fed.world.run(1)
    fed.world.crash("c-us-1-1")
    assert fed.world.run_until(lambda: everywhere(fed) == {None}, 20) < 4 + GRACE_S + CHECK_S + 2


@pytest.mark.slow
def test_a_write_renews_and_one_without_a_time_keeps_for_good(fed):
    put(fed, "c-us-1-1", ttl=5)
    fed.world.run(4)
    put(fed, "c-us-1-1", value=2, ttl=5)
    fed.world.run(4)
    assert everywhere(fed) == {2}
    put(fed, "c-eu-1-1", value=3)
    fed.world.run(20)
    assert everywhere(fed) == {3}
    assert entry(fed, "g").expires is None


@pytest.mark.slow
@pytest.mark.parametrize("end", ["crash", "leave"])
def test_an_ephemeral_key_ends_with_its_node(fed, end):
    put(fed, "c-us-1-1", ephemeral=True)
    fed.world.run(2)
    assert everywhere(fed) == {1}
    assert entry(fed, "c-eu-1-1").holder == "c-us-1-1"
    getattr(fed.world, end)("c-us-1-1")
    assert fed.world.run_until(lambda: everywhere(fed) == {None}, 30) < NOTICED_S + CHECK_S + 2


@pytest.mark.slow
def test_an_ephemeral_key_with_a_time_ends_at_that_time_for_good(fed):
    put(fed, "c-us-1-1", ttl=5, ephemeral=True)
    fed.world.run(4)
    assert everywhere(fed) == {1}
    assert fed.world.run_until(lambda: everywhere(fed) == {None}, 10) < 1 + CHECK_S + 0.5
    for _ in range(20):
        fed.world.run(0.5)
        assert everywhere(fed) == {None}


@pytest.mark.slow
def test_a_key_that_its_holder_writes_again_ends_at_the_time_that_it_had(fed):
    put(fed, "c-us-1-1", ttl=60, ephemeral=True)
    fed.world.run(2)
    ends = entry(fed, "l-us-1").expires
    fed.world.network.partition({"c-us-1-1"}, set(fed.ids) - {"c-us-1-1"})
    assert fed.world.run_until(lambda: entry(fed, "l-us-1") is None, 30) < NOTICED_S + 2
    fed.world.network.heal()
    assert fed.world.run_until(lambda: entry(fed, "l-us-1") is not None, 30) < 30
    assert (entry(fed, "l-us-1").expires, entry(fed, "l-us-1").holder) == (ends, "c-us-1-1")


@pytest.mark.slow
def test_an_ephemeral_key_does_not_outlive_a_restart(fed):
    put(fed, "c-us-1-1", ephemeral=True)
    fed.world.run(2)
    fed.world.crash("c-us-1-1")
    fed.world.start("c-us-1-1")
    fed.world.run(10)
    assert everywhere(fed) == {None}


@pytest.mark.slow
def test_a_holder_that_was_cut_off_writes_its_keys_again(fed):
    put(fed, "c-us-1-1", ephemeral=True)
    fed.world.run(2)
    fed.world.network.partition({"c-us-1-1"}, set(fed.ids) - {"c-us-1-1"})
    assert fed.world.run_until(lambda: entry(fed, "l-us-1") is None, 30) < NOTICED_S + 2
    assert entry(fed, "c-us-1-1") is not None
    fed.world.network.heal()
    fed.world.run_until(lambda: everywhere(fed) == {1}, 30)
    assert everywhere(fed) == {1}


@pytest.mark.slow
def test_what_was_removed_or_written_by_hand_is_not_written_again(fed):
    put(fed, "c-us-1-1", ephemeral=True)
    put(fed, "c-us-1-1", key="other", ephemeral=True)
    fed.world.run(2)
    fed.world.command("c-eu-1-1", lambda core: core.replication.delete("k", "federation", None))
    put(fed, "c-eu-1-1", key="other", value=9)
    fed.world.run(20)
    assert everywhere(fed) == {None}
    assert everywhere(fed, "other") == {9}
    assert fed.world.nodes["c-us-1-1"].core.leases.timed[0].due_ns == NEVER_NS


@pytest.mark.slow
def test_a_lease_goes_with_the_last_write_only_and_has_bounds(fed):
    core = fed.world.nodes["g"].core
    for ttl in (0, 0.5, float("nan"), 1e9):
        with pytest.raises(InvalidInputError, match=r"expected a ttl of 1\.0 to 2592000\.0 s, got"):
            core.leases.lease(ttl, ephemeral=False)
    with pytest.raises(InvalidInputError, match="for an expiring or ephemeral key, got set"):
        core.replication.put("s", {"add": [1]}, "pool", "set", None, core.leases.lease(5, ephemeral=False))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("ttl", "ephemeral", "ends_ms", "pool"),
    [
        (1.0, False, 1_000, ""),
        (2_592_000.0, False, 2_592_000_000, ""),
        (None, True, 0, "global"),
        (5, True, 5_000, "global"),
    ],
)
def test_a_lease_says_who_holds_it_in_which_life_and_when_it_ends(fed, ttl, ephemeral, ends_ms, pool):
    state = fed.world.nodes["g"].core.state
    lease = fed.world.nodes["g"].core.leases.lease(ttl, ephemeral=ephemeral)
    assert (lease.holder, lease.started_ms) == ("g", state.settings.started_ms)
    assert (lease.expires_ms, lease.ttl_ms, lease.pool) == (state.wall_ms + ends_ms if ends_ms else 0, ends_ms, pool)


def test_without_a_lease_none_is_made_and_without_a_pool_no_life_can_be_watched(federation):
    core = federation().add("c", "cluster", "us", "nobody").core
    assert core.leases.lease(None, ephemeral=False) is None
    assert core.leases.lease(5, ephemeral=False).pool == ""
    with pytest.raises(UnavailableError, match="has not joined a pool yet"):
        core.leases.lease(None, ephemeral=True)


@pytest.mark.slow
def test_a_holder_that_is_taken_for_dead_again_and_again_writes_its_key_ever_more_seldom(federation):
    """Two parts of a federation that disagree must not fill it with writes."""
    fed = federation()
    fed.add("g", "global", "us", None)
    put(fed, "g", ephemeral=True)
    written = []
    while len(written) < 10:
        fed.world.run_until(lambda: entry(fed, "g") is not None, 100)
        written.append(fed.world.now_ns / NS_PER_S)
        fed.world.command("g", lambda core: core.replication.store.lapse(full_key("federation", "", "k")))
    waits_s = [after - before for before, after in pairwise(written)]
    assert waits_s == [pytest.approx(wait_s, abs=1.1) for wait_s in (0.5, 1, 2, 4, 8, 16, 32, 60, 60)]


def test_a_key_that_its_holder_cannot_write_again_yet_is_counted_and_written_later(federation, monkeypatch):
    fed = federation()
    state = fed.add("g", "global", "us", None).core.state
    put(fed, "g", ephemeral=True)
    fed.world.command("g", lambda core: core.replication.store.lapse(full_key("federation", "", "k")))
    with monkeypatch.context() as patch:
        patch.setattr(limits, "ITEM_BYTES_MAX", 1)
        fed.world.run(2)
        assert entry(fed, "g") is None
    assert state.counters["mpreg_state_refused_total", (("code", "payload_too_large"),)] > 0
    assert fed.world.run_until(lambda: entry(fed, "g") is not None, 10) < 5


@pytest.mark.slow
def test_an_ephemeral_key_ends_with_its_node_also_if_another_hub_had_taken_the_node_in(federation):
    fed = formed(federation, regions=("us",))
    put(fed, "c-us-1-1", ephemeral=True)
    fed.world.run(1)
    fed.world.crash("l-us-1")
    assert fed.world.run_until(lambda: fed.world.nodes["c-us-1-1"].core.uplink.hub == "l-us-2", 30) < 30
    fed.world.run(3)
    assert everywhere(fed) == {1}
    fed.world.crash("c-us-1-1")
    assert fed.world.run_until(lambda: everywhere(fed) == {None}, 30) < NOTICED_S + 2
