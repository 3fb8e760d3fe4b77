"""Replicated keys over a crash: what was said to be written is there again, from the node's own journal."""

from dataclasses import replace

import pytest
from fleets import formed

from mpreg_core.errors import StorageError
from mpreg_node.features.shared import journaled_store as keeping
from mpreg_node.features.shared.journaled_store import CUSTODY_JOURNAL, REGISTRATIONS_JOURNAL, STATE_JOURNAL
from mpreg_node.kernel.actions import WriteRecord

POOL_NODES = ("l-us-1", "c-us-1-1")


@pytest.fixture
def pools(federation):
    return formed(federation, regions=("us",), hubs=1)


def put(pools, node, key, value, scope="pool", policy=None):
    """Write, and give the outcome's token."""

    def act(core, answer):
        core.replication.put(key, value, scope, policy, None)
        core.replication.journaled.when_durable(lambda: answer("written"))

    return pools.world.ask(node, act)


def value(pools, node, key, scope="pool"):
    return pools.world.nodes[node].core.replication.get(key, scope).value


def crash_all_and_start(pools):
    nodes = list(pools.world.nodes)
    for node in nodes:
        pools.world.crash(node)
    for node in nodes:
        pools.world.start(node)


def journal(pools, node):
    return pools.world.nodes[node].disk.journals[STATE_JOURNAL]


@pytest.mark.slow
@pytest.mark.parametrize("scope", ["pool", "region", "federation"])
def test_an_acknowledged_write_outlives_the_crash_of_all_nodes_at_once(pools, scope):
    node = pools.world.nodes["l-us-1"]
    token = put(pools, "l-us-1", "k", {"a": 1}, scope)
    while token not in node.results:
        assert node.disk.journals.get(STATE_JOURNAL) is None
        pools.world.run(0.0001)
    assert node.results[token] == "written"
    crash_all_and_start(pools)
    assert pools.world.run_until(pools.complete, 60) < 60
    pools.world.run(15)
    assert value(pools, "l-us-1", "k", scope) == {"a": 1}
    assert value(pools, "c-us-1-1", "k", scope) == {"a": 1}


@pytest.mark.slow
def test_what_came_from_others_is_kept_too_and_a_removal_stays_one(pools):
    put(pools, "l-us-1", "k", 1)
    put(pools, "l-us-1", "gone", 1)
    pools.world.run(2)
    pools.world.command("l-us-1", lambda core: core.replication.delete("gone", "pool", None))
    pools.world.run(2)
    crash_all_and_start(pools)
    pools.world.nodes["l-us-1"].disk.wipe()
    store = pools.world.nodes["c-us-1-1"].core.replication.store
    assert {full.key: store.entry(full) is not None for full in store.held_keys()} == {
        "k": True,
        "gone": False,
    }


@pytest.mark.slow
def test_an_engines_decisions_are_in_its_own_journal_alone(pools):
    world = pools.world
    world.ask("l-us-1", lambda core, answer: core.decisions.propose(answer, "pool", "d", 1, 5_000_000_000))
    world.run(2)
    assert value(pools, "c-us-1-1", "d") == 1
    assert STATE_JOURNAL not in world.nodes["l-us-1"].disk.journals
    assert STATE_JOURNAL not in world.nodes["c-us-1-1"].disk.journals


@pytest.mark.slow
def test_without_a_place_for_journals_a_write_is_done_at_once_and_nothing_is_held_for_it(pools):
    node = pools.world.nodes["l-us-1"]
    node.core.state.settings = replace(node.core.state.settings, durable=False)
    token = put(pools, "l-us-1", "k", 1)
    assert node.results[token] == "written"
    assert not node.core.replication.store.unsaved
    assert STATE_JOURNAL not in node.disk.journals


@pytest.mark.slow
def test_a_disk_that_fails_acknowledges_when_it_is_mended(pools):
    node = pools.world.nodes["l-us-1"]
    node.disk.faults.full = True
    token = put(pools, "l-us-1", "k", 1)
    pools.world.run(5)
    assert token not in node.results
    node.disk.faults.full = False
    pools.world.run(2)
    assert node.results[token] == "written"


@pytest.mark.slow
def test_the_journal_is_written_anew_when_it_has_grown(pools, monkeypatch):
    monkeypatch.setattr(keeping, "CHECKPOINT_BYTES_MIN", 2_000)
    for number in range(100):
        put(pools, "l-us-1", f"k{number % 3}", number)
    pools.world.run(1)
    assert len(journal(pools, "l-us-1")) < 60
    crash_all_and_start(pools)
    assert [value(pools, "l-us-1", f"k{key}") for key in range(3)] == [99, 97, 98]


@pytest.mark.slow_except_first
@pytest.mark.parametrize("name", [STATE_JOURNAL, REGISTRATIONS_JOURNAL, CUSTODY_JOURNAL])
def test_a_journal_that_refused_a_record_is_written_anew_at_once(pools, name):
    node = pools.world.nodes["l-us-1"]
    for _ in range(2):
        actions = node.core.on_refused(pools.world.now_ns, name)
        written = [action for action in actions if isinstance(action, WriteRecord)]
        assert [(record.journal, record.checkpoint) for record in written] == [(name, True)]
    assert not node.core.on_refused(pools.world.now_ns, "global/consensus")


def test_a_record_that_is_none_refuses_to_start_and_says_what_to_do(pools):
    pools.world.crash("l-us-1")
    pools.world.nodes["l-us-1"].disk.journals[STATE_JOURNAL] = [b"\xc1"]
    with pytest.raises(StorageError, match="restore the journal from a copy, or move") as caught:
        pools.world.start("l-us-1")
    assert caught.value.where == "state, record 0"


@pytest.mark.slow
def test_revisions_go_on_above_those_of_the_life_before(pools):
    put(pools, "l-us-1", "k", 1)
    pools.world.run(1)
    before = pools.world.nodes["l-us-1"].core.replication.store.revision
    crash_all_and_start(pools)
    put(pools, "l-us-1", "k", 2)
    assert pools.world.nodes["l-us-1"].core.replication.store.revision > before
    assert value(pools, "l-us-1", "k") == 2


@pytest.mark.slow
def test_who_asks_later_waits_for_all_that_was_written_before(pools):
    node = pools.world.nodes["l-us-1"]
    node.disk.faults.slow_s = 1.0
    put(pools, "l-us-1", "k", 1)

    def ask(core, answer):
        core.replication.journaled.when_durable(lambda: answer("written"))

    token = pools.world.ask("l-us-1", ask)
    pools.world.run(0.9)
    assert token not in node.results
    pools.world.run(0.2)
    assert node.results[token] == "written"
    token = pools.world.ask("l-us-1", ask)
    assert node.results[token] == "written", "there is nothing to wait for"


@pytest.mark.slow
def test_a_journal_grows_to_twice_its_last_checkpoint_before_it_is_written_anew(pools, monkeypatch):
    """Else a large store would be written again and again."""
    monkeypatch.setattr(keeping, "CHECKPOINT_BYTES_MIN", 1_000)
    core, checkpoints = pools.world.nodes["l-us-1"].core, []
    for number in range(60):
        core.step(pools.world.now_ns)
        core.replication.put(f"k{number}", "x" * 500, "pool", None, None)
        records = [each for each in core.finish() if isinstance(each, WriteRecord) and each.journal == STATE_JOURNAL]
        checkpoints += [number for record in records if record.checkpoint]
    assert checkpoints == [1, 5, 17, 52]


@pytest.mark.slow
def test_a_node_that_restarts_again_and_again_writes_its_journal_anew_too(pools, monkeypatch):
    """What earlier lives wrote counts."""
    monkeypatch.setattr(keeping, "CHECKPOINT_BYTES_MIN", 2_000)
    for life in range(12):
        put(pools, "l-us-1", "k", "x" * 500 + str(life))
        pools.world.run(0.01)
        pools.world.crash("l-us-1")
        pools.world.start("l-us-1")
    assert sum(map(len, journal(pools, "l-us-1"))) < 3_000
