"""The store: what a caller may rely on, and that replicas agree once they have exchanged what they know."""

import tracemalloc
from collections.abc import Callable
from random import Random

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from replica import Replica, full

from mpreg_core import limits
from mpreg_core.api.messages import Json
from mpreg_core.api.state import PolicyName, Scope
from mpreg_core.errors import (
    CompactedError,
    ConflictError,
    InvalidInputError,
    NotFoundError,
    PayloadTooLargeError,
    ProtocolError,
    UnavailableError,
)
from mpreg_node.crdt import history
from mpreg_node.crdt.clock import COUNTER_BITS, stamp_ms
from mpreg_node.crdt.history import Change
from mpreg_node.crdt.policies import entry_of
from mpreg_node.crdt.registers import LWWRegister, Register
from mpreg_node.crdt.sequences import START
from mpreg_node.crdt.store import ABSENT, TOMBSTONE_MS
from mpreg_node.crdt.version import AHEAD_MS_MAX, DECIDED_AHEAD_MS_MAX, STATES, Version, encode

WALL_MS = 1_790_000_000_000
LIFE = WALL_MS
MERGES = {"larger": max}
SAMPLES: dict[PolicyName, Json] = {
    "custom:larger": 3,
    "sequence": ["a", 1],
    "counter": 1,
    "set": {"add": [1], "remove": [2]},
    "map": {"f": {"g": 1}, "h": None},
}
POLICIES = ["custom:larger" if policy == "custom" else policy for policy in STATES if policy != "consensus"]


@pytest.fixture
def store() -> Replica:
    return Replica("a", LIFE, MERGES)


def put(store: Replica, key: str, value: Json, policy: PolicyName | None = None, after_ms: int = 0) -> str:
    return store.put(key, value, policy=policy, wall_ms=WALL_MS + after_ms).version


def send(source: Replica, sink: Replica, key: str = "k", scope: Scope = "pool", after_ms: int = 0) -> bool:
    return sink.merge(key, source.payload(key, scope), WALL_MS + after_ms, scope)


# reading and writing


def test_what_was_put_is_read_in_its_scope_alone(store: Replica) -> None:
    entry = store.put("k", {"b": [1, None], "a": "x"}, "region", wall_ms=WALL_MS)
    assert entry == store.get("k", "region")
    assert (entry.key, entry.value, entry.policy, entry.scope) == (
        "k",
        {"b": [1, None], "a": "x"},
        "last_write_wins",
        "region",
    )
    assert entry.conflicts == []
    assert entry.revision == store.revision
    with pytest.raises(NotFoundError):
        store.get("k", "pool")


def test_the_version_changes_with_the_value_and_is_the_same_on_every_replica(store: Replica) -> None:
    first = put(store, "k", 1)
    second = put(store, "k", 2)
    assert first != second
    other = Replica("b", LIFE)
    send(store, other)
    assert other.get("k").version == second


def test_keys_are_listed_by_prefix_and_scope_in_order(store: Replica) -> None:
    scopes: list[Scope] = ["federation", "pool"]
    for scope in scopes:
        for key in ("b/2", "b/1", "a", "c"):
            store.put(key, key, scope, wall_ms=WALL_MS)
    store.delete("c", wall_ms=WALL_MS)
    assert [(entry.key, entry.scope) for entry in store.list("b/", ["pool"])] == [("b/1", "pool"), ("b/2", "pool")]
    everything = [(entry.key, entry.scope) for entry in store.list()]
    assert everything == sorted(everything)
    assert ("c", "federation") in everything
    assert ("c", "pool") not in everything


def test_a_page_of_a_long_list_reads_no_other_values(store: Replica, monkeypatch: pytest.MonkeyPatch) -> None:
    """Else whoever may read could keep a node busy."""
    for number in range(100):
        put(store, f"k{number:02}", number)
    read = []
    monkeypatch.setattr(
        "mpreg_node.crdt.store.entry_of", lambda full, *rest: read.append(full.key) or entry_of(full, *rest)
    )
    listed = store.store.entries("k", {"pool": full("").path}, after=("k49", "pool"))
    assert [next(listed).key for _ in range(3)] == read == ["k50", "k51", "k52"]


@pytest.mark.slow
def test_keys_that_come_and_go_between_two_lists_are_in_their_place(
    store: Replica, monkeypatch: pytest.MonkeyPatch
) -> None:
    rng, held = Random(1), set[str]()
    monkeypatch.setattr("mpreg_node.crdt.order.NEW_MAX", 5)
    for round_ in range(60):
        for _ in range(rng.randrange(8)):
            key = f"{rng.randrange(50)}"
            if key in held and rng.random() < 0.5:
                store.delete(key, wall_ms=WALL_MS)
                held.remove(key)
            else:
                store.put(key, round_, wall_ms=WALL_MS)
                held.add(key)
        if rng.random() < 0.3:
            store.store.collect(WALL_MS + 2 * TOMBSTONE_MS)
        assert [entry.key for entry in store.list()] == sorted(held)
        after = f"{rng.randrange(50)}"
        found = store.store.entries("1", {"pool": full("").path}, after=(after, "pool"))
        assert [entry.key for entry in found] == sorted(key for key in held if key.startswith("1") and key > after)


def test_a_compare_and_set_writes_only_on_the_version_it_names(store: Replica) -> None:
    first = put(store, "k", 1)
    second = store.put("k", 2, if_version=first, wall_ms=WALL_MS).version
    for stale in (first, ABSENT, ""):
        with pytest.raises(ConflictError, match=second):
            store.put("k", 3, if_version=stale, wall_ms=WALL_MS)
        with pytest.raises(ConflictError, match=second):
            store.delete("k", if_version=stale, wall_ms=WALL_MS)
    assert store.get("k").value == 2
    store.delete("k", if_version=second, wall_ms=WALL_MS)


def test_a_key_can_be_created_only_if_it_does_not_exist(store: Replica) -> None:
    store.put("k", 1, if_version=ABSENT, wall_ms=WALL_MS)
    with pytest.raises(ConflictError):
        store.put("k", 2, if_version=ABSENT, wall_ms=WALL_MS)
    store.delete("k", wall_ms=WALL_MS)
    with pytest.raises(ConflictError, match="got '0'"):
        store.put("k", 3, if_version="anything", wall_ms=WALL_MS)
    assert store.put("k", 3, if_version=ABSENT, wall_ms=WALL_MS).value == 3


def test_a_local_write_wins_over_a_version_that_is_stamped_in_the_future(store: Replica) -> None:
    ahead = Replica("b", LIFE)
    put(ahead, "k", "future", after_ms=3_600_000)
    assert send(ahead, store)
    assert stamp_ms(store.store.clock.last) <= WALL_MS + 1
    put(store, "k", "now")
    assert store.get("k").value == "now"
    assert send(store, ahead)
    assert ahead.get("k").value == "now"


# removing


def test_a_removed_key_is_not_found_and_comes_back_with_a_newer_write(store: Replica) -> None:
    put(store, "k", 1)
    before = store.revision
    removed = store.delete("k", wall_ms=WALL_MS)
    assert removed is not None
    assert removed.revision == store.revision == before + 1
    for gone in (lambda: store.get("k"), lambda: store.delete("k", wall_ms=WALL_MS)):
        with pytest.raises(NotFoundError, match="'k'"):
            gone()
    put(store, "k", 2)
    assert store.get("k").value == 2


@pytest.mark.parametrize("policy", POLICIES)
def test_a_removal_reaches_others_and_outlives_the_old_version(policy: PolicyName, store: Replica) -> None:
    values: dict[PolicyName, Json] = {
        "sequence": ["a"],
        "counter": 1,
        "custom:larger": 1,
        "set": {"add": [1]},
        "map": {"f": 1},
    }
    value = values.get(policy, "x")
    late, other = Replica("late", LIFE), Replica("b", LIFE, MERGES)
    put(store, "k", value, policy)
    send(store, late)
    send(store, other)
    store.delete("k", wall_ms=WALL_MS + 1)
    assert send(store, other)
    assert not send(late, other)
    assert not send(late, store)
    assert [entry.key for each in (store, other) for entry in each.list()] == []
    put(other, "k", value, policy, after_ms=2)
    assert send(other, store)
    assert store.get("k") == msgspec.structs.replace(other.get("k"), revision=store.revision)


def test_a_removal_is_forgotten_after_its_time_and_no_late_replica_brings_it_back(store: Replica) -> None:
    put(store, "k", 1)
    put(store, "other", 1)
    other = Replica("b", LIFE)
    store.delete("k", wall_ms=WALL_MS)
    send(store, other)
    tombstone = other.payload("k")
    late_ms = TOMBSTONE_MS + 1
    assert store.store.collect(WALL_MS + TOMBSTONE_MS) == []
    assert store.store.collect(WALL_MS + late_ms) == [full("k")]
    assert len(store) == 1
    assert not store.is_news("k", tombstone, wall_ms=WALL_MS + late_ms)
    assert not store.merge("k", tombstone, WALL_MS + late_ms)
    assert store.payload("k") == b""


@pytest.mark.parametrize("policy", POLICIES)
def test_a_removal_is_remembered_for_its_time_whoever_wrote_before(policy: PolicyName, store: Replica) -> None:
    values: dict[PolicyName, Json] = {**SAMPLES, "map": {"f": 1}, "set": {"add": [1]}}
    other = Replica("b", LIFE, MERGES)
    put(other, "k", values.get(policy, 1), policy)
    send(other, store)
    removed_ms = WALL_MS + 3 * TOMBSTONE_MS
    store.delete("k", wall_ms=removed_ms)
    assert store.store.collect(removed_ms + TOMBSTONE_MS) == []
    assert store.store.collect(removed_ms + TOMBSTONE_MS + 1) == [full("k")]


def test_a_removal_whose_time_is_over_counts_as_nothing_even_before_it_is_collected(store: Replica) -> None:
    put(store, "k", 1, "counter")
    store.delete("k", wall_ms=WALL_MS)
    fresh = Replica("b", LIFE)
    put(fresh, "k", 5, "counter", after_ms=TOMBSTONE_MS + 1)
    assert send(fresh, store, after_ms=TOMBSTONE_MS + 1)
    assert store.get("k").value == 5


def test_a_key_that_was_removed_and_written_again_is_not_collected(store: Replica) -> None:
    for n in range(3):
        put(store, "k", n)
        store.delete("k", wall_ms=WALL_MS)
    put(store, "k", "back")
    put(store, "gone", 1)
    store.delete("gone", wall_ms=WALL_MS)
    assert store.store.collect(WALL_MS + 2 * TOMBSTONE_MS) == [full("gone")]
    assert store.get("k").value == "back"


# policies and decisions


def test_a_key_keeps_its_policy_until_it_is_removed(store: Replica) -> None:
    put(store, "k", 1, "counter")
    assert put(store, "k", 2) == store.get("k").version
    assert store.get("k").value == 3
    with pytest.raises(ConflictError, match=r"the key has the policy counter, not map"):
        put(store, "k", {"f": 1}, "map")
    store.delete("k", wall_ms=WALL_MS)
    other = Replica("b", LIFE)
    send(store, other)
    put(store, "k", {"f": 1}, "map")
    assert send(store, other)
    assert other.get("k").value == {"f": 1}
    assert other.get("k").policy == "map"


def test_a_removed_key_forgets_its_policy(store: Replica) -> None:
    put(store, "k", 1, "counter")
    store.delete("k", wall_ms=WALL_MS)
    put(store, "k", "text")
    assert store.get("k").policy == "last_write_wins"


def test_of_two_policies_chosen_concurrently_one_wins_everywhere(store: Replica) -> None:
    other = Replica("b", LIFE)
    put(store, "k", {"f": 1}, "map")
    put(other, "k", 9, after_ms=50)
    send(store, other)
    send(other, store)
    assert store.payload("k") == other.payload("k")
    assert store.get("k").value == {"f": 1}


def test_only_a_decision_changes_a_consensus_key(store: Replica) -> None:
    store.decide("k", "first", index=1, wall_ms=WALL_MS)
    assert store.get("k").policy == "consensus"
    for attempt in (lambda: put(store, "k", 1), lambda: str(store.delete("k", wall_ms=WALL_MS))):
        with pytest.raises(ConflictError, match="the key is linearizable"):
            attempt()
    with pytest.raises(ConflictError, match="the key is linearizable"):
        put(store, "new", 1, "consensus")
    assert store.get("k").value == "first"


def test_decisions_count_in_their_order_and_not_as_they_arrive(store: Replica) -> None:
    other = Replica("b", LIFE)
    decisions = [(1, "one"), (2, "two"), (3, "three")]
    for replica, order in ((store, decisions), (other, decisions[::-1])):
        for index, value in order:
            replica.decide("k", value, index=index, wall_ms=WALL_MS)
    assert store.get("k").value == other.get("k").value == "three"
    assert store.payload("k") == other.payload("k")
    store.decide("k", None, index=4, gone=True, wall_ms=WALL_MS)
    assert store.list() == []
    revision = store.revision
    assert store.decide("k", "late", index=3, wall_ms=WALL_MS) is None
    assert (store.list(), store.revision) == ([], revision)
    put(store, "gone", 1)
    store.delete("gone", wall_ms=WALL_MS)
    assert store.store.collect(WALL_MS + 9 * TOMBSTONE_MS) == [full("gone")]


def test_no_eventual_write_takes_the_place_of_a_decision(store: Replica) -> None:
    """A lock that was given back and taken again: a node that has heard of neither writes the key by itself."""
    other = Replica("b", LIFE)
    put(other, "k", 1, "counter")
    other.delete("k", wall_ms=WALL_MS + 1)
    put(other, "k", "mine", after_ms=2)  # another policy than before: a new epoch
    store.decide("k", None, index=1, gone=True, wall_ms=WALL_MS)
    with pytest.raises(ConflictError, match="the key is linearizable: leave out the consistency"):
        put(store, "k", "eventual")
    with pytest.raises(ConflictError, match="not set; use another key"):
        put(store, "k", {"add": [1]}, "set")
    store.decide("k", "locked", index=2, wall_ms=WALL_MS)
    send(store, other)
    send(other, store)
    assert store.get("k").value == other.get("k").value == "locked"
    assert store.payload("k") == other.payload("k")


def test_a_decision_takes_the_key_from_any_other_policy(store: Replica) -> None:
    put(store, "k", {"add": [1]}, "set")
    assert store.decide("k", "decided", index=7, wall_ms=WALL_MS) is not None
    assert store.get("k").value == "decided"


# merging


def test_a_merge_tells_what_it_did(store: Replica) -> None:
    other = Replica("b", LIFE)
    put(store, "k", 1, "counter")
    put(other, "k", 2, "counter")
    ours, theirs = store.payload("k"), other.payload("k")

    change = store.store.merge(full("k"), theirs, wall_ms=WALL_MS)
    both = store.payload("k")
    assert both not in (ours, theirs)
    assert change == Change(store.revision, full("k"), deleted=False, payload=both)
    assert entry_of(change.full, change.payload, change.revision, store.store.policies) == store.get("k")

    assert store.store.merge(full("k"), theirs, wall_ms=WALL_MS) is None
    assert other.merge("k", both, WALL_MS)
    assert not other.merge("k", ours, WALL_MS)
    assert store.payload("k") == other.payload("k") == both


def test_the_removal_of_an_unknown_key_is_remembered_and_not_seen(store: Replica) -> None:
    other = Replica("b", LIFE)
    put(other, "k", 1)
    old = other.payload("k")
    other.delete("k", wall_ms=WALL_MS)
    revision = store.revision
    assert send(other, store)
    assert store.revision == revision
    assert not store.is_news("k", old, wall_ms=WALL_MS)


Steps = st.lists(
    st.tuples(
        st.integers(0, 2),  # replica
        st.sampled_from(["k", "l"]),
        st.sampled_from(POLICIES),
        st.sampled_from(["write", "delete", "send 0", "send 1", "send 2"]),
        st.integers(0, 2),  # ms that pass
    ),
    max_size=30,
)


@pytest.mark.slow
@settings(deadline=None, max_examples=60)
@given(Steps)
def test_replicas_that_exchanged_everything_agree(steps: list[tuple[int, str, PolicyName, str, int]]) -> None:
    stores = [Replica(f"n{n}", LIFE, MERGES) for n in range(3)]
    now = WALL_MS
    for replica, key, policy, action, passed_ms in steps:
        now += passed_ms
        store = stores[replica]
        try:
            if action == "write":
                store.put(key, SAMPLES.get(policy, now), policy=policy, wall_ms=now)
            elif action == "delete":
                store.delete(key, wall_ms=now)
            elif payload := store.payload(key):
                sink = stores[int(action[-1])]
                news = sink.is_news(key, payload, wall_ms=now)
                assert sink.merge(key, payload, now) == news
        except ConflictError, NotFoundError:
            continue
    for _ in range(2):
        for source in stores:
            for sink in stores:
                for key in ("k", "l"):
                    if source.payload(key):
                        send(source, sink, key, after_ms=now - WALL_MS)
    assert snapshot_entries(stores[0]) == snapshot_entries(stores[1]) == snapshot_entries(stores[2])


def snapshot_entries(store: Replica) -> list[tuple[str, str, bytes]]:
    _, _, entries, _ = msgspec.msgpack.decode(store.store.excerpt(store.store.held_keys()))
    return sorted(tuple(entry) for entry in entries)


def test_a_node_that_lost_its_memory_loses_no_write_of_either_life(store: Replica) -> None:
    other = Replica("b", LIFE)
    put(store, "hits", 5, "counter")
    put(store, "tags", {"add": ["old"]}, "set")
    for key in ("hits", "tags"):
        send(store, other, key)
    reborn = Replica("a", LIFE + 1, MERGES)
    put(reborn, "hits", 2, "counter", after_ms=1)
    put(reborn, "tags", {"add": ["new"]}, "set", after_ms=1)
    for key in ("hits", "tags"):
        send(reborn, other, key, after_ms=1)
    assert other.get("hits").value == 7
    assert other.get("tags").value == ["new", "old"]


# watching


@pytest.mark.slow
def test_a_watcher_resumes_from_the_revision_it_saw(store: Replica) -> None:
    put(store, "a/1", 1)
    seen = store.revision
    put(store, "a/2", 2)
    put(store, "b", 3)
    store.delete("a/1", wall_ms=WALL_MS)
    changes = store.changes(seen)
    assert [(change.full.key, change.deleted, change.revision - seen) for change in changes] == [
        ("a/2", False, 1),
        ("b", False, 2),
        ("a/1", True, 3),
    ]
    assert store.changes(store.revision) == []


def test_a_change_keeps_the_value_it_had_then(store: Replica) -> None:
    seen = store.revision
    put(store, "k", "then")
    put(store, "k", "now")
    entries = [entry_of(each.full, each.payload, each.revision, store.store.policies) for each in store.changes(seen)]
    assert [entry.value for entry in entries] == ["then", "now"]


def test_a_watcher_that_is_too_late_is_told_so(store: Replica, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "STATE_HISTORY_MAX", 3)
    start = store.revision
    for n in range(5):
        put(store, "k", n)
    with pytest.raises(CompactedError) as told:
        store.changes(start + 1)
    assert (told.value.oldest, told.value.revision, told.value.where) == (start + 2, start + 5, "a")
    assert [change.revision for change in store.changes(start + 2)] == [start + 3, start + 4, start + 5]


def test_a_revision_the_store_never_gave_is_answered_like_a_lost_one(store: Replica) -> None:
    put(store, "k", 1)
    for never in (0, store.revision + 1, -1):
        with pytest.raises(CompactedError):
            store.changes(never)


def test_the_history_holds_on_to_bounded_bytes(store: Replica, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(history, "HISTORY_BYTES_MAX", 1_000)
    start = store.revision
    for _ in range(5):
        put(store, "k", "x" * 300)
    with pytest.raises(CompactedError) as told:
        store.changes(start)
    assert told.value.oldest == start + 2


def test_revisions_are_not_given_out_again_in_a_later_life(store: Replica) -> None:
    for n in range(100):
        put(store, "k", n)
    reborn = Replica("a", LIFE + 1, MERGES)
    assert reborn.revision > store.revision
    with pytest.raises(CompactedError):
        reborn.changes(store.revision)


def test_a_write_that_changes_nothing_takes_no_revision(store: Replica) -> None:
    put(store, "k", "first", "first_write_wins")
    before = store.revision
    assert store.put("k", "second", wall_ms=WALL_MS).revision == before == store.revision


# snapshots


def test_a_snapshot_brings_everything_back(store: Replica) -> None:
    for n, policy in enumerate(POLICIES):
        put(store, f"k{n}", SAMPLES.get(policy, n), policy)
    store.decide("d", 1, index=1, wall_ms=WALL_MS)
    store.delete("k0", wall_ms=WALL_MS)
    reborn = Replica("a", LIFE + 1, MERGES)
    reborn.store.restore(store.store.excerpt(store.store.held_keys()), wall_ms=WALL_MS)
    assert snapshot_entries(reborn) == snapshot_entries(store)
    assert [entry.value for entry in reborn.list()] == [entry.value for entry in store.list()]
    assert reborn.revision > store.revision
    assert reborn.store.clock.last >= store.store.clock.last


def test_a_snapshot_takes_nothing_newer_away(store: Replica) -> None:
    put(store, "k", "old")
    data = store.store.excerpt(store.store.held_keys())
    put(store, "k", "new")
    store.store.restore(data, wall_ms=WALL_MS)
    assert store.get("k").value == "new"


def test_a_store_may_restore_its_later_self_without_going_back(store: Replica) -> None:
    for n in range(5):
        put(store, "k", n)
    early = Replica("a", LIFE)
    early.store.restore(store.store.excerpt(store.store.held_keys()), wall_ms=WALL_MS)
    assert early.revision > store.revision


@pytest.mark.parametrize("data", [b"", b"\x93\x01\x02", b"junk", b"\x93\x01\x02\x91\x93\xa4pool\xa1k\xc4\x01x"])
def test_a_damaged_snapshot_changes_nothing(data: bytes, store: Replica) -> None:
    put(store, "k", 1)
    before = store.store.excerpt(store.store.held_keys())
    with pytest.raises(ProtocolError):
        store.store.restore(data, wall_ms=WALL_MS)
    assert store.store.excerpt(store.store.held_keys()) == before


# limits and bad input


def test_an_unknown_policy_is_named_with_those_there_are(store: Replica) -> None:
    with pytest.raises(InvalidInputError, match="did you mean 'last_write_wins'"):
        put(store, "k", 1, "last_write_win")
    assert len(store) == 0


def test_a_value_over_the_limit_is_refused_and_the_old_one_stays(store: Replica) -> None:
    put(store, "k", "small")
    for key in ("k", "new"):
        with pytest.raises(PayloadTooLargeError, match=str(limits.ITEM_BYTES_MAX)):
            put(store, key, "x" * limits.ITEM_BYTES_MAX)
    assert store.get("k").value == "small"
    assert len(store) == 1


def test_a_merge_over_the_limit_is_refused_and_is_no_news(store: Replica, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "ITEM_BYTES_MAX", 300)
    other = Replica("b", LIFE)
    put(store, "k", {"add": ["x" * 150]}, "set")
    put(other, "k", {"add": ["y" * 150]}, "set")
    held = store.payload("k")
    assert not store.is_news("k", other.payload("k"), wall_ms=WALL_MS)
    with pytest.raises(PayloadTooLargeError, match="including the key's metadata"):
        send(other, store)
    assert store.payload("k") == held


def test_a_full_store_takes_no_new_key_but_writes_the_ones_it_has(
    store: Replica, monkeypatch: pytest.MonkeyPatch
) -> None:
    put(store, "a", 1)
    put(store, "b", 1)
    other = Replica("b", LIFE)
    put(other, "c", 1)
    monkeypatch.setattr(limits, "STATE_KEYS_MAX", 2)
    with pytest.raises(UnavailableError, match="at most 2 keys"):
        put(store, "c", 1)
    with pytest.raises(UnavailableError):
        send(other, store, "c")
    assert not store.is_news("c", other.payload("c"), wall_ms=WALL_MS)
    put(store, "a", 2)
    assert [entry.value for entry in store.list()] == [2, 1]


def test_a_full_store_allows_removals_and_each_makes_room(store: Replica, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "STATE_KEYS_MAX", 20)
    for number in range(20):
        put(store, f"k{number}", 1)
    with pytest.raises(UnavailableError, match="the store is full: expected at most 20 keys; remove some"):
        put(store, "c", 1)
    store.delete("k0", wall_ms=WALL_MS)
    put(store, "c", 1)
    with pytest.raises(UnavailableError, match="the store is full"):
        put(store, "k0", 1)


@pytest.mark.slow
def test_large_values_take_the_memory_that_the_store_counts(store: Replica) -> None:
    tracemalloc.start()
    try:
        for number in range(100):
            put(store, f"k{number}", "v" * 50_000)
        held, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert held < 1.1 * store.store.bytes


def test_a_store_full_of_bytes_refuses_larger_writes_until_something_is_removed(
    store: Replica, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "STATE_BYTES_MAX", 8_000)
    for key in "abc":
        put(store, key, "x" * 2_500)
    with pytest.raises(UnavailableError, match="of 8000 bytes; remove some"):
        put(store, "d", "x" * 2_500)
    with pytest.raises(UnavailableError):
        put(store, "a", "x" * 3_500)
    put(store, "a", "y" * 2_500)
    monkeypatch.setattr(limits, "STATE_BYTES_MAX", 7_000)
    put(store, "a", "y" * 2_400)  # it is still too full, and less so
    monkeypatch.setattr(limits, "STATE_BYTES_MAX", 8_000)
    store.delete("b", wall_ms=WALL_MS)
    put(store, "d", "x" * 2_500)
    assert [entry.key for entry in store.list()] == ["a", "c", "d"]


def test_what_other_replicas_send_fills_no_store_without_end(store: Replica, monkeypatch: pytest.MonkeyPatch) -> None:
    other = Replica("b", LIFE)
    for number in range(20):
        put(other, f"k{number}", "x" * 1_000)
    monkeypatch.setattr(limits, "STATE_BYTES_MAX", 8_000)
    for number in range(20):
        if store.is_news(f"k{number}", other.payload(f"k{number}"), WALL_MS):
            send(other, store, f"k{number}")
        else:
            with pytest.raises(UnavailableError):
                send(other, store, f"k{number}")
    assert 8_000 < store.store.bytes <= 9_000


def test_a_store_counts_the_bytes_of_live_keys_and_takes_all_of_its_own_journal(
    store: Replica, monkeypatch: pytest.MonkeyPatch
) -> None:
    for key in ("a", "b"):
        put(store, key, "x" * 1_000)
    put(store, "a", 1)
    store.delete("b", wall_ms=WALL_MS)
    held = store.store.held_keys()
    assert store.store.bytes == len(full("a").path) + len(store.payload("a"))
    monkeypatch.setattr(limits, "STATE_BYTES_MAX", 1)
    later = Replica("a", LIFE + 1)
    later.store.restore(store.store.excerpt(held), wall_ms=WALL_MS)
    assert later.store.bytes == store.store.bytes
    store.store.collect(WALL_MS + 2 * TOMBSTONE_MS)
    assert store.store.bytes == len(full("a").path) + len(store.payload("a"))


def _stamped(stamp: int, text: bytes = b"1") -> bytes:
    return encode(Version(0, LWWRegister(Register(stamp, "x", text))))


def _deep(levels: int) -> bytes:
    return _stamped(1, b"[" * levels + b"]" * levels)


def _sequence(written: int, *elements: tuple[object, object]) -> bytes:
    """Elements by their id and the id that they stand behind."""
    return msgspec.msgpack.encode([0, [8, written, [[place, after, b"1"] for place, after in elements]]])


HOSTILE: list[tuple[str, Callable[[], bytes]]] = [
    ("nothing", lambda: b""),
    ("junk", lambda: b"\xc1\x00"),
    ("unknown policy", lambda: msgspec.msgpack.encode([0, [99, 1]])),
    ("negative stamp", lambda: msgspec.msgpack.encode([0, [1, [-1, "x", b"1"]]])),
    ("stamp over 63 bits", lambda: msgspec.msgpack.encode([0, [1, [1 << 63, "x", b"1"]]])),
    ("value that is no JSON", lambda: _stamped(1, b"{")),
    ("value that is too deep", lambda: _deep(65)),
    ("value deeper than the stack", lambda: _deep(100_000)),
    ("stamp of the far future", lambda: _stamped((WALL_MS + AHEAD_MS_MAX + 1) << COUNTER_BITS)),
    ("decision of the far future", lambda: msgspec.msgpack.encode([0, [7, WALL_MS + DECIDED_AHEAD_MS_MAX + 1]])),
    ("over the limit", lambda: _stamped(1, b'"' + b"x" * limits.ITEM_BYTES_MAX + b'"')),
    ("sibling not in the vector", lambda: msgspec.msgpack.encode([0, [3, {}, {"x": [1, b"1"]}]])),
    ("removed sibling", lambda: msgspec.msgpack.encode([0, [3, {"x": 1}, {"x": [1, b""]}]])),
    ("negative count", lambda: msgspec.msgpack.encode([0, [4, {"x": [-1, 0]}]])),
    ("element without a dot", lambda: msgspec.msgpack.encode([0, [5, {"x": 1}, {"1": {}}]])),
    ("dot not in the vector", lambda: msgspec.msgpack.encode([0, [5, {"x": 1}, {"1": {"x": 2}}]])),
    ("element that is no JSON", lambda: msgspec.msgpack.encode([0, [5, {"x": 1}, {"{": {"x": 1}}]])),
    ("path without a slash", lambda: msgspec.msgpack.encode([0, [6, {"f": [1, "x", b"1"]}]])),
    ("path of 65 names", lambda: msgspec.msgpack.encode([0, [6, {"/f" * 65: [1, "x", b"1"]}]])),
    ("custom sibling not in the vector", lambda: msgspec.msgpack.encode([0, [9, {}, {"x": [1, b"1"]}, "larger"]])),
    ("custom siblings without a function", lambda: msgspec.msgpack.encode([0, [9, {"x": 1}, {"x": [1, b"1"]}, ""]])),
    ("element before its write", lambda: _sequence(1, ([2, 1, "x"], START))),
    ("element behind nothing", lambda: _sequence(2, ([1, 1, "x"], [1, 9, "x"]))),
    ("element twice", lambda: _sequence(2, ([1, 1, "x"], START), ([1, 1, "x"], START))),
    ("elements out of order", lambda: _sequence(2, ([1, 2, "x"], START), ([1, 1, "x"], START))),
    ("element behind itself", lambda: _sequence(2, ([1, 1, "x"], [1, 1, "x"]))),
    ("first write that is gone but stamped", lambda: msgspec.msgpack.encode([0, [2, [5, "x", b""]]])),
]


@pytest.mark.parametrize("make", [make for _, make in HOSTILE], ids=[name for name, _ in HOSTILE])
def test_bytes_that_no_honest_node_sends_are_refused(make: Callable[[], bytes], store: Replica) -> None:
    put(store, "k", 1)
    before = store.store.excerpt(store.store.held_keys())
    for key in ("k", "new"):
        assert not store.is_news(key, make(), wall_ms=WALL_MS)
        with pytest.raises(ProtocolError):
            store.merge(key, make(), WALL_MS)
    assert store.store.excerpt(store.store.held_keys()) == before


@pytest.mark.slow
@settings(deadline=None)
@given(st.binary(max_size=60) | st.binary(max_size=40).map(lambda rest: b"\x92\x00" + rest))
def test_no_bytes_at_all_make_the_store_raise_anything_else(data: bytes) -> None:
    store = Replica("a", LIFE)
    try:
        store.merge("k", data, WALL_MS)
    except ProtocolError:
        return
    store.list()
    store.store.excerpt(store.store.held_keys())


def test_a_field_a_later_release_appends_is_passed_over_and_passed_on(store: Replica) -> None:
    for after_ms in (0, 1):
        stamp = (WALL_MS + after_ms) << COUNTER_BITS
        payload = msgspec.msgpack.encode([0, [1, [stamp, "x", b"%d" % after_ms, "later"], None, "later"], "later"])
        assert store.merge("k", payload, WALL_MS)
        assert store.get("k").value == after_ms
        assert store.payload("k") == payload


def test_a_change_holds_no_more_than_bytes(store: Replica) -> None:
    put(store, "k", 1)
    (change,) = store.changes(store.revision - 1)
    assert type(change) is Change
    assert change.payload is store.payload("k")


def test_after_a_restart_with_a_clock_that_went_back_a_watcher_is_told_that_changes_are_missing() -> None:
    old, records = Replica("a", WALL_MS), []
    for key in "kl":
        old.put("between", key, wall_ms=WALL_MS)
        old.put(key, 1, wall_ms=WALL_MS)
        records.append(old.store.excerpt([full(key)]))
    reborn = Replica("a", WALL_MS - 60_000)
    for record in records:
        reborn.store.restore(record, wall_ms=WALL_MS)
    assert [change.full.key for change in reborn.changes(reborn.revision - 1)] == ["l"]
    with pytest.raises(CompactedError):
        reborn.changes(reborn.revision - 2)
