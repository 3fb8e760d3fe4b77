"""A table reaches its subscribers by deltas, and by a snapshot after whatever they missed."""

import pytest

from mpreg_core.frames.codec import FrameEncoder
from mpreg_core.names import Endpoint
from mpreg_core.units import NS_PER_S
from mpreg_node.features.node_core import NodeCore
from mpreg_node.features.shared import tables
from mpreg_node.features.shared.tables import Page
from mpreg_node.wire.channels import TABLE_CHANNEL


class Core(NodeCore):
    """A node with one more table, which all members get. A row that is `bad` is refused."""

    def __init__(self, settings, parts_of):
        super().__init__(settings, parts_of)
        self.changes = []
        self.table = self.tables.open("test", lambda *_: True, self.check, lambda _, *what: self.changes.append(what))
        self._timers.add([self.table])

    def check(self, key, row):
        if row == b"bad":
            raise ValueError(key)


@pytest.fixture
def fed(federation):
    made = federation(make_core=Core)
    made.add("r", "regional", "us", None)
    for hub in "abc":
        made.add(hub, "local", "us", "r")
    made.world.run_until(made.complete, 10)
    return made


def put(fed, rows, at="a"):
    fed.world.command(at, lambda core: [core.table.put("regional", key, row) for key, row in rows.items()])


def copy(fed, at="b", of="a"):
    core = fed.world.nodes[at].core
    replica = core.table.replicas(core.state.stack_of("regional")).get(of)
    return None if replica is None else replica.rows


def table_bytes(fed, act):
    """What the tables send because of `act`."""
    sent, transmit = [], fed.world._transmit

    def counting(node, action):
        if action.frame[2] == TABLE_CHANNEL:
            sent.append(len(action.frame) * len(action.to))
        transmit(node, action)

    fed.world._transmit = counting
    act()
    fed.world.run(10)
    fed.world._transmit = transmit
    return sum(sent)


@pytest.mark.slow
def test_a_change_costs_the_same_in_a_small_and_a_large_table_and_rest_costs_nothing(fed):
    costs = []
    for size in (10, 5_000):
        put(fed, {f"key-{number}": b"x" for number in range(size)})
        fed.world.run(1)
        costs.append(table_bytes(fed, lambda size=size: put(fed, {"key-0": b"%05d" % size})))
        assert copy(fed)["key-0"] == b"%05d" % size
        assert len(copy(fed)) == size
    assert costs[0] == costs[1] < 3 * 100
    assert table_bytes(fed, lambda: put(fed, {"key-1": b"x", "absent": None})) == 0


@pytest.mark.slow
def test_a_subscriber_hears_what_each_row_was_before(fed):
    for row in (b"1", b"2", None):
        put(fed, {"key": row})
        fed.world.run(0.1)
    assert fed.world.nodes["b"].core.changes == [("a", {"key": row}) for row in (None, b"1", b"2")]
    assert copy(fed) == {}


@pytest.mark.slow
def test_the_last_delta_is_repaired_if_it_was_lost(fed):
    put(fed, {"kept": b"1", "gone": b"1"})
    fed.world.run(0.1)
    fed.world.network.block("a", "b")
    put(fed, {"gone": None, "new": b"1"})
    fed.world.run(0.5)
    fed.world.network.heal()
    assert fed.world.run_until(lambda: copy(fed) == {"kept": b"1", "new": b"1"}, 5) < 2
    assert fed.world.nodes["b"].core.changes[-1] == ("a", {"gone": b"1", "new": None}), "only what differs"


@pytest.mark.slow
def test_a_new_member_gets_a_table_in_pages_while_it_keeps_changing(fed, monkeypatch):
    monkeypatch.setattr(tables, "FRAME_BYTES", 100)
    fed.world.network.faults.delay_s = 0.01
    put(fed, {f"key-{number}": b"old" for number in range(200)})
    fed.add("d", "local", "us", "r")
    for number in range(200):
        put(fed, {f"key-{number}": b"new" if number % 2 else None, f"more-{number}": b""})
        fed.world.run(0.01)
    assert copy(fed, "d"), "it does not wait for a quiet moment"
    fed.world.run(0.1)
    assert copy(fed, "d") == copy(fed, "b")
    assert len(copy(fed, "d")) == 300


@pytest.mark.slow
@pytest.mark.parametrize("restarted", ["a", "b"])
def test_a_copy_is_right_after_a_restart_of_either_side(fed, restarted):
    put(fed, {"key": b"1"})
    fed.world.run(1)
    fed.world.crash(restarted)
    fed.world.run(0.1)
    fed.world.start(restarted)
    fed.world.run(3)
    assert (copy(fed) or {}) == ({"key": b"1"} if restarted == "b" else {})


@pytest.mark.slow
def test_a_false_snapshot_in_the_name_of_the_writer_is_corrected(fed):
    put(fed, {"key": b"1"})
    fed.world.run(1)
    page = Page("test", "regional", fed.world.nodes["a"].core.state.settings.started_ms, {"key": b"0"}, True, True)
    node, frame = fed.world.nodes["b"], FrameEncoder(TABLE_CHANNEL, "a").encode(page)
    fed.world._do(node, node.core.on_frames(fed.world.now_ns, "gossip", Endpoint("c", 1), (frame,)))
    assert copy(fed) == {"key": b"0"}
    assert fed.world.run_until(lambda: copy(fed) == {"key": b"1"}, 5) < 2


@pytest.mark.slow_except_first
@pytest.mark.parametrize("rows", [{"key": b"bad"}, {"key": b"x" * 2_000}])
def test_a_writer_knows_who_refuses_its_table(fed, monkeypatch, rows):
    monkeypatch.setattr(tables, "TABLE_BYTES_MAX", 1_000)
    put(fed, rows)
    fed.world.run(20)
    assert not copy(fed)
    assert fed.world.nodes["a"].core.tables.lagging(10 * NS_PER_S) == ["b", "c", "r"]
    put(fed, {"key": b"good"})
    fed.world.run(5)
    assert copy(fed) == {"key": b"good"}
    assert fed.world.nodes["a"].core.tables.lagging(0) == []
