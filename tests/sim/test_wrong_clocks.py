"""A wrong system clock does no harm to other nodes, and none that lasts to its own."""

import pytest
from msgspec import msgpack

from mpreg_core.api.node import HealthReport
from mpreg_node.crdt.keys import full_key
from mpreg_node.crdt.store import StateStore
from mpreg_node.features.shared.journaled_store import STATE_JOURNAL
from mpreg_node.features.state import clock
from mpreg_node.features.state.leases import GRACE_MS
from mpreg_node.kernel.events import Examined

pytestmark = pytest.mark.usefixtures("replays")

DAY_S = 86_400
LEAF, HUB, TOP = "c-us-1-1", "l-us-1", "g"


@pytest.fixture
def fed(fleet):
    fed = fleet(1)
    fed.grow(regions=("us", "eu"), hubs=1, clusters=1)
    fed.world.run_until(fed.complete, 30)
    fed.world.run(5)
    return fed


def put(fed, node, key, value, policy=None, **lease):
    def act(core):
        held = core.leases.lease(lease.get("ttl"), ephemeral=lease.get("ephemeral", False))
        core.replication.put(key, value, "federation", policy, None, held)
        core.leases.hold("federation", key, value, held)

    fed.world.command(node, act)


def spreads(fed, key, value):
    fed.world.run_until(lambda: fed.values(key) == {value}, 30)
    return fed.values(key) == {value}


def wrong_clocks(fed):
    """The nodes that say that their clock is wrong, and by how many seconds. All must use the right time."""
    cores = {name: sim.core for name, sim in fed.world.nodes.items() if sim.alive}
    for name, core in cores.items():
        used_ns = fed.world._now(fed.world.nodes[name]) + core.state.wall_offset_ns
        assert abs(fed.world.wall_ms - used_ns // 10**6) < 1_000, name
    return {name: round(core.clock.error_ms / 1000) for name, core in cores.items() if core.clock.error_ms}


def orders_rightly(fed, node):
    other = "r-eu"
    for first, second in ((node, other), (other, node)):
        fed.world.network.partition([node])  # so the second one does not see the first write
        put(fed, first, f"{first}-first", 1)
        fed.world.run(0.2)
        put(fed, second, f"{first}-first", 2)
        fed.world.network.heal()
        assert spreads(fed, f"{first}-first", 2)


@pytest.mark.slow
@pytest.mark.parametrize("node", [LEAF, HUB, TOP])
@pytest.mark.parametrize(("step_s", "for_s"), [(2 * DAY_S, 4), (-2 * DAY_S, 4), (600, 40)])
def test_a_clock_that_steps_is_named_and_not_used(fed, node, step_s, for_s):
    put(fed, "r-eu", "hour", 1, ttl=300)
    fed.world.run(1)
    fed.world.jump(node, step_s)
    put(fed, node, "during", 1, ttl=300)
    fed.world.run(for_s)
    assert wrong_clocks(fed) == {node: step_s}
    assert fed.values("during") == {1}
    orders_rightly(fed, node)
    fed.world.jump(node, -step_s)
    fed.world.run(0.1)
    assert wrong_clocks(fed) == {}
    assert fed.values("hour") == {1}


@pytest.mark.slow
@pytest.mark.parametrize("node", [LEAF, HUB, TOP])
@pytest.mark.parametrize("step_s", [2 * DAY_S, -2 * DAY_S])
def test_a_node_that_starts_with_a_wrong_clock_takes_the_time_of_the_others(fed, node, step_s):
    put(fed, "r-eu", "hour", 1, ttl=3600)
    put(fed, node, "session", 1, ephemeral=True)
    fed.world.run(2)
    fed.world.crash(node)
    fed.world.jump(node, step_s)
    fed.world.start(node)
    put(fed, node, "at-once", 1)
    assert spreads(fed, "at-once", 1)
    assert spreads(fed, "session", None)
    fed.world.run(3)
    assert wrong_clocks(fed) == {node: step_s}
    assert fed.values("hour") == {1}
    orders_rightly(fed, node)
    fed.world.crash(node)
    fed.world.jump(node, -step_s)
    fed.world.start(node)
    put(fed, node, "at-once", 2)
    assert spreads(fed, "at-once", 2)
    assert wrong_clocks(fed) == {}


@pytest.mark.slow
def test_a_node_that_started_with_a_clock_days_ahead_is_heard(fed):
    for step_s, kind in ((2 * DAY_S, "QUESTIONS_MAX"), (-2 * DAY_S, "EVENT_QUEUE_MAX")):
        fed.world.crash(LEAF)
        fed.world.jump(LEAF, step_s)
        fed.world.start(LEAF)
        fed.world.run(5)

        def tell(core, kind=kind):
            core.state.exceeded(kind)
            core.plugin_features["operations"].on_examined(Examined(HealthReport("healthy", {})))

        fed.world.command(LEAF, tell)
        fed.world.run(5)
        (finding,) = fed.world.nodes[TOP].core.plugin_features["operations"].findings.known()
        assert kind in finding.what


POLICIES = {
    "last_write_wins": (1, 1),
    "first_write_wins": (1, 1),
    "vector_clock": (1, 1),
    "set": ({"add": [1]}, [1]),
    "map": ({"a": {"b": 1}}, {"a": {"b": 1}}),
    "sequence": ([1, 2, 3], [1, 2, 3]),
}


@pytest.mark.slow
def test_what_a_node_wrote_alone_with_a_clock_days_ahead_spreads_in_its_true_order(fed):
    put(fed, "r-eu", "hour", 1, ttl=3600)
    fed.world.run(2)
    fed.world.crash(LEAF)
    fed.world.network.partition([LEAF])
    fed.world.jump(LEAF, 2 * DAY_S)
    fed.world.start(LEAF)
    put(fed, TOP, "mine-is-later", 1)
    fed.world.run(2)
    for key, value in (("mine-is-later", 2), ("mine-is-earlier", 1)):
        put(fed, LEAF, key, value)
    for policy, (value, _) in POLICIES.items():
        put(fed, LEAF, policy, value, policy)
    fed.world.run(2)
    put(fed, TOP, "mine-is-earlier", 2)
    fed.world.network.heal()
    assert spreads(fed, "mine-is-later", 2)
    assert spreads(fed, "mine-is-earlier", 2)
    fed.world.run(5)
    top = fed.world.nodes[TOP].core.replication
    assert {policy: top.get(policy, "federation").value for policy in POLICIES} == {
        policy: read for policy, (_, read) in POLICIES.items()
    }
    assert fed.values("hour") == {1}


@pytest.mark.slow
def test_a_disk_with_stamps_from_the_future_is_repaired_for_good(fed):
    """Releases that used the system clock as it was left such disks."""
    put(fed, TOP, "overwritten", 1)
    fed.world.run(2)
    fed.world.crash(LEAF)
    disk, store = fed.world.nodes[LEAF].disk, StateStore(LEAF, 1, {})
    for record in disk.journals[STATE_JOURNAL]:
        store.restore(record, wall_ms=fed.world.wall_ms)
    for key in ("overwritten", "new", "outdated"):
        store.put(full_key("federation", "", key), 2, wall_ms=fed.world.wall_ms + 2 * DAY_S * 1000)
    disk.append(STATE_JOURNAL, store.excerpt(store.unsaved), checkpoint=False)
    put(fed, TOP, "outdated", 3)
    for _ in range(2):
        fed.world.start(LEAF)
        assert all(spreads(fed, *each) for each in (("overwritten", 2), ("new", 2), ("outdated", 3)))
        fed.world.run(1)
        fed.world.crash(LEAF)
        assert all(msgpack.decode(each)[1] >> 16 <= fed.world.wall_ms for each in disk.journals[STATE_JOURNAL])


@pytest.mark.slow
def test_if_all_clocks_step_all_follow_and_no_key_ends_by_that(fed):
    put(fed, LEAF, "minute", 1, ttl=60)
    fed.world.run(2)
    for node in fed.ids:
        fed.world.jump(node, 3600)
        fed.world.run(0.5)
    fed.world.run(25)
    assert [sim.id for sim in fed.world.nodes.values() if sim.core.clock.error_ms] == []
    assert fed.values("minute") == {1}
    fed.world.run(30 + GRACE_MS / 1000)
    assert fed.values("minute") == {None}


@pytest.mark.slow
def test_a_founder_with_a_wrong_clock_is_outvoted(fleet):
    fed = fleet(1)
    fed.add(TOP, "global", "us", None)
    fed.world.crash(TOP)
    fed.world.jump(TOP, 2 * DAY_S)
    fed.world.start(TOP)
    for node, tier, parent in (("r-us", "regional", TOP), (HUB, "local", "r-us"), ("l-us-2", "local", "r-us")):
        fed.world.run(3)
        fed.add(node, tier, "us", parent)
    fed.world.run(15)
    assert wrong_clocks(fed) == {TOP: 2 * DAY_S}


@pytest.mark.slow
def test_of_two_nodes_the_one_that_restarts_does_not_impose_its_clock(fleet):
    fed = fleet(1)
    fed.add(TOP, "global", "us", None)
    fed.add("r-us", "regional", "us", TOP)
    fed.world.run(3)
    put(fed, "r-us", "hour", 1, ttl=3600)
    fed.world.crash(TOP)
    fed.world.jump(TOP, 2 * 3600)
    fed.world.replace(TOP)
    assert spreads(fed, "hour", 1)
    fed.world.run(10)
    assert (wrong_clocks(fed), fed.values("hour")) == ({TOP: 2 * 3600}, {1})


def test_a_node_without_peers_follows_a_step_that_lasts(fleet):
    fed = fleet(1)
    core = fed.add(TOP, "global", "us", None).core
    fed.world.run(60)
    fed.world.jump(TOP, 3600)
    fed.world.run(clock.HOLD_ALONE_NS / 1e9 - 1)
    assert wrong_clocks(fed) == {TOP: 3600}
    fed.world.run(2)
    assert core.clock.error_ms == 0


@pytest.mark.slow
def test_a_clock_that_drifts_away_is_found(fed):
    fed.world.drift(LEAF, 0.02)
    fed.world.run(1.1 * clock.POLL_NS / 1e9 + 15)
    assert wrong_clocks(fed).keys() == {LEAF}


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["default", "raft"])
def test_indexes_grow_whatever_the_clock_of_a_voter_does(fleet, engine):
    fed = fleet(1, engine)
    fed.grow(regions=("us", "eu"), hubs=0)
    fed.world.run(15)
    indexes = []
    for step_s, restarts in ((2 * DAY_S, False), (0, True), (-4 * DAY_S, False), (0, True), (2 * DAY_S, True)):
        fed.world.jump(TOP, step_s)
        if restarts:
            fed.world.crash(TOP)
            fed.world.start(TOP)
            fed.world.run(10)
        indexes += [fed.propose(node, "k", 1, "federation").entry.index for node in (TOP, "r-us")]
    assert indexes == sorted(set(indexes))
    assert indexes[-1] < fed.world.wall_ms + 1_000
