"""What a node tells of its replicated keys: to its pools once, to watchers by name, and to who reads them."""

from collections import Counter

import pytest
from fleets import formed

from mpreg_core import limits
from mpreg_core.contracts.events import StateChanged
from mpreg_core.errors import CompactedError, ConflictError, InvalidInputError, NotFoundError, UnavailableError
from mpreg_node.crdt.keys import full_key
from mpreg_node.crdt.registers import Decision, Lease
from mpreg_node.features.state.replication import item_key


@pytest.fixture
def fed(federation):
    """`g` above region us, with one local hub and its node."""
    made = federation()
    made.grow(regions=("us",), hubs=1)
    assert made.world.run_until(made.complete, 10) < 5
    return made


def replication(fed, node):
    return fed.world.nodes[node].core.replication


def put(fed, node, key, value, scope="federation", policy=None, lease=None):
    fed.world.command(node, lambda core: core.replication.put(key, value, scope, policy, None, lease))


def changes_told(fed, node):
    events = [each.event for each in fed.world.nodes[node].events]
    return [(event.key, event.scope, event.deleted) for event in events if isinstance(event, StateChanged)]


@pytest.mark.slow
def test_each_change_is_told_once_at_each_node_of_its_domain_by_the_name_its_user_gave_it(fed):
    put(fed, "c-us-1-1", "a/b", 1)
    fed.world.run(3)
    put(fed, "g", "a/b", 2)
    fed.world.run(3)
    fed.world.command("l-us-1", lambda core: core.replication.delete("a/b", "federation", None))
    fed.world.run(3)
    told = [("a/b", "federation", False), ("a/b", "federation", False), ("a/b", "federation", True)]
    assert {node: changes_told(fed, node) for node in fed.ids} == dict.fromkeys(fed.ids, told)


@pytest.mark.slow
def test_a_write_that_changes_nothing_is_not_told(fed):
    put(fed, "g", "k", "first", policy="first_write_wins")
    put(fed, "g", "k", "second")
    assert changes_told(fed, "g") == [("k", "federation", False)]


@pytest.mark.slow
def test_the_end_of_a_lease_is_told_as_a_removal(fed):
    lease = Lease("g", 0, expires_ms=fed.world.wall_ms + 1000)
    put(fed, "g", "k", 1, lease=lease)
    fed.world.run(6)
    told = [("k", "federation", False), ("k", "federation", True)]
    assert {node: changes_told(fed, node) for node in fed.ids} == dict.fromkeys(fed.ids, told)


@pytest.mark.slow
def test_a_write_is_published_once_in_each_pool_on_its_way(fed):
    """Else hubs that sit in two pools would send it to and fro."""
    published = Counter()
    for node in fed.world.nodes.values():
        for stack in node.core.state.stacks.values():
            machine = stack.gossip.machine

            def counted(now_ns, item, pool=stack.pool, publish=machine.on_publish):
                published[pool] += item.key == "s/f//k"
                return publish(now_ns, item)

            machine.on_publish = counted
    put(fed, "l-us-1", "k", 1)
    fed.world.run(5)
    assert published == {"local:l-us-1": 1, "regional:us": 1, "global": 1}


@pytest.mark.slow
def test_what_is_wrong_with_a_write_is_told_by_the_name_its_user_gave_it(fed):
    put(fed, "g", "jobs/lock", 1)
    with pytest.raises(ConflictError) as told:
        replication(fed, "g").put("jobs/lock", 2, "pool", None, "old version")
    assert told.value.where == "jobs/lock"


@pytest.mark.parametrize("scope", ["pool", "region", "federation"])
def test_the_longest_key_fits_into_an_item_of_the_longest_domain(federation, scope):
    """Else gossip drops it, and no other node hears of it."""
    fed = federation()
    longest = "x" * 63
    fed.add(longest, "local", longest, None)
    core, key = fed.world.nodes[longest].core, "k" * limits.STATE_KEY_BYTES_MAX
    put(fed, longest, key, 1, scope)
    (full,) = core.replication.store.held_keys()
    assert len(item_key(full)) <= limits.KEY_BYTES_MAX
    for bad in ("", key + "k"):
        for write in (
            lambda bad=bad: core.replication.put(bad, 1, scope, None, None),
            lambda bad=bad: core.decisions.propose(1, scope, bad, 1, 10**9),
        ):
            with pytest.raises(InvalidInputError, match=f"a key of 1 to 400 bytes, got {len(bad)}"):
                write()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("key", "scope", "text"),
    [
        ("ä" * 201, "federation", "a key of 1 to 400 bytes, got 402"),
        ("\udc80", "federation", "surrogates"),
        ("k", "planet", "expected a scope of pool, region, federation, got 'planet'"),
    ],
)
def test_a_bad_key_or_scope_is_refused_and_named(fed, key, scope, text):
    with pytest.raises(InvalidInputError, match=text):
        replication(fed, "g").put(key, 1, scope, None, None)
    assert len(replication(fed, "g").store) == 0


@pytest.mark.slow
def test_a_list_has_the_keys_of_the_nodes_own_domains_by_name(fed):
    for scope in ("region", "pool", "federation"):
        put(fed, "l-us-1", "b", scope, scope)
    put(fed, "l-us-1", "a/1", 1, "region")
    put(fed, "r-us", "b", "above", "pool")
    fed.world.run(3)
    listed = [(entry.key, entry.scope, entry.pool) for entry in replication(fed, "l-us-1").list("", None)]
    assert listed == [
        ("a/1", "region", "regional:us"),
        ("b", "federation", "global"),
        ("b", "pool", "local:l-us-1"),
        ("b", "region", "regional:us"),
    ]
    assert [entry.key for entry in replication(fed, "c-us-1-1").list("a/", None)] == ["a/1"]
    assert [entry.value for entry in replication(fed, "r-us").list("b", "pool")] == ["above"]
    assert [entry.value for entry in replication(fed, "g").list("", None)] == ["federation"]


@pytest.mark.slow
def test_changes_are_those_after_a_revision_in_the_nodes_own_domains(fed):
    store = replication(fed, "r-us").store
    start = store.revision
    put(fed, "c-us-1-1", "jobs/1", 1, "region")
    fed.world.run(2)
    middle = store.revision
    put(fed, "c-us-1-1", "jobs/2", 2, "federation")
    put(fed, "c-us-1-1", "other", 3, "region")
    fed.world.run(2)
    fed.world.command("r-us", lambda core: core.replication.delete("jobs/1", "region", None))

    def seen(since, scope=None):
        found, reached = replication(fed, "r-us").changes(since, "jobs/", scope)
        assert reached == store.revision
        assert [change.revision for change in found] == sorted(change.revision for change in found)
        assert all(change.entry is None or change.entry.key == change.key for change in found)
        return [(change.key, change.pool, change.entry and change.entry.value) for change in found]

    assert replication(fed, "r-us").changes(middle, "other", None, most=1) == ([], middle + 1)
    first, second = ("jobs/1", "regional:us", 1), ("jobs/2", "global", 2)
    gone = ("jobs/1", "regional:us", None)
    assert seen(start) == [first, second, gone]
    assert seen(middle) == [second, gone]
    assert seen(start, "region") == [first, gone]
    assert seen(store.revision) == []
    with pytest.raises(CompactedError):
        seen(start - 1)


@pytest.mark.slow
def test_before_it_is_in_a_pool_a_node_lists_what_it_has_of_the_other_scopes(federation):
    fed = federation()
    fed.add("c", "cluster", "us", "nobody")
    put(fed, "c", "k", 1)
    assert [entry.key for entry in replication(fed, "c").list("", None)] == ["k"]
    assert replication(fed, "c").list("", "pool") == []


@pytest.mark.slow
def test_a_removed_key_is_no_hint_where_to_look(fed):
    for scope in ("region", "federation"):
        put(fed, "l-us-1", "k", 1, scope)
    fed.world.command("l-us-1", lambda core: core.replication.delete("k", "region", None))
    with pytest.raises(NotFoundError, match=r"it exists in scope federation \(global\)$"):
        replication(fed, "l-us-1").get("k", "region")


@pytest.mark.slow
def test_a_decided_removal_is_told_on_by_a_hub_that_never_had_the_key(fed):
    """Those below it may have the key from the hub before."""
    put(fed, "c-us-1-1", "k", 1)
    fed.world.run(2)
    core = fed.world.nodes["r-us"].core
    full = full_key("federation", "", "k")
    del core.replication.store._slots[full]
    upper = core.state.stack_of("global")
    fed.world.command("r-us", lambda core: core.replication.decide(upper, full, Decision(5, "p")))
    fed.world.run(2)
    assert [node for node in fed.ids if replication(fed, node).store.entry(full) is not None] == []


def test_a_merge_function_that_raises_is_counted_and_readers_see_the_conflict(federation):
    def merge(one, other):
        return one // other

    fed = formed(federation, regions=("us",), hubs=1, merges={"divide": merge})
    fed.world.network.partition(["c-us-1-1"])
    for node in ("l-us-1", "c-us-1-1"):
        put(fed, node, "k", 0, policy="custom:divide")
    fed.world.network.heal()
    fed.world.run(5)
    entry = replication(fed, "g").get("k", "federation")
    assert [entry.value, *entry.conflicts] == [0, 0]
    counters = fed.world.nodes["g"].core.state.counters
    assert counters["mpreg_plugin_errors_total", (("plugin", "custom:divide"), ("pool", ""))] >= 1


def test_a_version_that_does_not_fit_into_the_store_is_counted_and_not_taken(fed, monkeypatch):
    put(fed, "g", "k", 1)
    fed.world.run(2)
    fed.world.network.partition(["g"])
    put(fed, "g", "new", 2)
    monkeypatch.setattr(limits, "STATE_KEYS_MAX", 1)
    (item,) = [topic for topic in [fed.world.nodes["g"].core.state.own_pool().items.get("s/f//new")] if topic]
    hub = fed.world.nodes["r-us"].core
    fed.world.command("r-us", lambda core: core.replication.on_remote(core.state.stacks["global"], item))
    assert hub.state.counters["mpreg_state_refused_total", (("code", "unavailable"),)] == 1
    assert [entry.key for entry in hub.replication.list("", None)] == ["k"]


@pytest.mark.slow
def test_one_writer_fills_no_node_and_a_removal_gives_room_back_everywhere(fed, monkeypatch):
    monkeypatch.setattr(limits, "STATE_BYTES_MAX", 10_000)
    for number in range(9):
        put(fed, "g", f"k{number}", "x" * 1_000)
    with pytest.raises(UnavailableError, match="of 10000 bytes"):
        put(fed, "g", "k9", "x" * 1_000)
    fed.world.run(5)
    with pytest.raises(UnavailableError):
        put(fed, "r-us", "mine", "x" * 1_000)
    fed.world.command("g", lambda core: core.replication.delete("k1", "federation", None))
    fed.world.run(5)
    put(fed, "r-us", "mine", "x" * 1_000)
    fed.world.run(5)
    assert replication(fed, "g").get("mine", "federation").value == "x" * 1_000
