"""A store goes back to a copy, and forgets what is older than that."""

import pytest

from mpreg_core.errors import ConflictError, InvalidInputError, ProtocolError
from mpreg_node.crdt.copies import Copies
from mpreg_node.crdt.keys import full_key
from mpreg_node.crdt.registers import Decision
from mpreg_node.crdt.restore import PRESENT, RESTORED
from mpreg_node.crdt.store import StateStore
from mpreg_node.crdt.version import decode

WALL_MS = 1_800_000_000_000


def full(key, scope="federation", domain=""):
    return full_key(scope, domain, key)


@pytest.fixture
def store():
    return StateStore("n", 1, {})


def put(store, key, value, **more):
    store.put(full(key, **more), value, wall_ms=WALL_MS)


def restore(store, copy, pool="global"):
    copies = Copies(store)
    epoch = copies.begin(pool, WALL_MS)
    missed = [part for part in copy if copies.put_back(pool, epoch, part, WALL_MS)[1]]
    copies.end(pool, epoch, {}, WALL_MS)
    assert [copies.put_back(pool, epoch, part, WALL_MS)[1] for part in missed] == [0] * len(missed)


def content(store):
    entries = [store.entry(key) for key in store.held_keys()]
    return {entry.key: entry.value for entry in entries if entry is not None and entry.key != RESTORED}


def test_a_copy_has_the_keys_of_one_pool_that_are_not_removed(store):
    put(store, "a", 1)
    put(store, "b", 1, scope="region", domain="eu")
    put(store, "c", 1, scope="pool", domain="global")
    put(store, "gone", 1)
    store.delete(full("gone"), wall_ms=WALL_MS)
    found = {
        pool: [path for part in Copies(store).parts(pool) for _, path, _ in part] for pool in ("global", "regional:eu")
    }
    assert found == {"global": ["/a", "global/c"], "regional:eu": ["eu/b"]}


def test_a_copy_is_of_one_moment(store):
    put(store, "a", 1)
    copy = Copies(store).parts("global")
    put(store, "a", 2)
    put(store, "b", 2)
    restore(store, list(copy))
    assert content(store) == {"a": 1}


def test_what_is_newer_than_the_copy_is_gone_whatever_its_policy(store):
    put(store, "written", "old")
    put(store, "removed", "old")
    put(store, "becomes decided", "old")
    store.decide(full("decided"), Decision(5, "p", b'"old"'), wall_ms=WALL_MS)
    copy = list(Copies(store).parts("global"))
    put(store, "written", "new")
    store.delete(full("removed"), wall_ms=WALL_MS)
    put(store, "added", "new")
    for key in ("decided", "becomes decided", "decided later"):
        store.decide(full(key), Decision(WALL_MS + 9, "q", b'"new"'), wall_ms=WALL_MS)
    restore(store, copy)
    assert content(store) == dict.fromkeys(("written", "removed", "becomes decided", "decided"), "old")
    assert {change.full.key for change in store.dropped} == {"added", "becomes decided", "decided later"}


def test_a_restore_is_confirmed_beside_a_recreated_key_but_not_beside_a_later_restore(store):
    store.put(full("count"), 1, policy="counter", wall_ms=WALL_MS)
    copies, other = Copies(store), StateStore("m", 1, {})
    (part,), epoch = copies.parts("global"), copies.begin("global", WALL_MS)
    copies.put_back("global", epoch, part, WALL_MS)
    store.delete(full("count"), wall_ms=WALL_MS + 1)
    assert decode(store.payload(full("count"))).epoch > epoch
    copies.end("global", epoch, {}, WALL_MS + 1)
    copies.put_back("global", epoch, [], WALL_MS + 1)

    Copies(other).put_back("global", Copies(other).begin("global", WALL_MS + 2), part, WALL_MS + 2)
    store.merge(full("count"), other.payload(full("count")), wall_ms=WALL_MS + 2)
    with pytest.raises(ConflictError, match="in part"):
        copies.put_back("global", epoch, [], WALL_MS + 2)


def test_two_restores_in_one_millisecond_have_different_epochs(store):
    assert Copies(store).begin("global", WALL_MS) < Copies(store).begin("global", WALL_MS)


def test_a_restore_is_newer_than_all_that_was_decided_before(store):
    copies = Copies(store)
    put(store, "written", 1)
    assert copies.newest_ms("global") == 0
    store.decide(full("decided"), Decision(WALL_MS - 9, "p", b'"old"'), wall_ms=WALL_MS)
    assert copies.newest_ms("global") == WALL_MS - 9
    copy = list(copies.parts("global"))
    store.decide(full("decided"), Decision(WALL_MS - 5, "q", b'"new"'), wall_ms=WALL_MS)
    restore(store, copy)
    assert copies.newest_ms("global") == WALL_MS
    store.decide(full("decided"), Decision(WALL_MS + 9, "r", b'"later"'), store.epoch(full("decided")), wall_ms=WALL_MS)
    assert copies.newest_ms("global") == WALL_MS + 9


def test_a_restored_store_takes_nothing_older_and_goes_on(store):
    other = StateStore("m", 1, {})
    put(other, "only there", 1)
    put(other, "k", "newer")
    put(store, "k", "copied")
    restore(store, list(Copies(store).parts("global")))
    for key, payload in other.frozen():
        assert not store.is_news(key, payload, wall_ms=WALL_MS)
        assert store.merge(key, payload, wall_ms=WALL_MS) is None
    put(store, "k", "after")
    put(store, "new", "after")
    for key, payload in store.frozen():
        other.merge(key, payload, wall_ms=WALL_MS)
    assert content(store) == content(other) == {"k": "after", "new": "after"}


def test_a_false_decision_of_the_far_future_does_not_outlive_a_restore(store):
    store.decide(full("k"), Decision(1, "p", b'"old"'), wall_ms=WALL_MS)
    copy = list(Copies(store).parts("global"))
    store.decide(full("k"), Decision(2 * WALL_MS, "liar", b'"false"'), wall_ms=WALL_MS)
    restore(store, copy)
    assert content(store) == {"k": "old"}


def test_a_key_that_a_restore_has_dropped_is_listed_once_when_it_returns(store):
    def listed():
        return [entry.key for entry in store.entries("a", {"federation": "/a"})]

    put(store, "a", 1)
    assert listed() == ["a"]
    restore(store, [])
    put(store, "a", 2)
    assert listed() == ["a"]


def test_a_restart_remembers_the_restore(store):
    put(store, "k", 1)
    old = store.payload(full("k"))
    restore(store, [])
    again = StateStore("n", 2, {})
    again.restore(store.excerpt(store.held_keys()), wall_ms=WALL_MS)
    again.merge(full("k"), old, wall_ms=WALL_MS)
    assert content(again) == {}


def test_a_restore_leaves_other_pools_alone(store):
    put(store, "a", 1)
    put(store, "b", 1, scope="region", domain="eu")
    restore(store, [])
    assert content(store) == {"b": 1}


@pytest.mark.parametrize("key", PRESENT)
def test_what_says_how_a_pool_is_at_present_is_in_no_copy_and_stays_when_it_is_restored(store, key):
    put(store, "k", 1)
    copy = list(Copies(store).parts("global"))
    before = list(Copies(store).digests("global"))
    store.decide(full(key), Decision(5, "p", b'"old"'), wall_ms=WALL_MS)
    assert list(Copies(store).parts("global")) == copy
    assert list(Copies(store).digests("global")) == before
    with_present_keys = [*copy, [("federation", f"/{key}", store.payload(full(key)))]]
    store.decide(full(key), Decision(6, "p", b'"now"'), wall_ms=WALL_MS)
    restore(store, with_present_keys)
    assert content(store) == {"k": 1, key: "now"}
    store.decide(full(key), Decision(7, "p", b'"later"'), store.epoch(full(key)), wall_ms=WALL_MS)
    assert content(store) == {"k": 1, key: "later"}


@pytest.mark.parametrize(("key", "who"), [(RESTORED, "`mpreg restore`"), *PRESENT.items()])
def test_users_cannot_write_what_the_federation_says_about_a_pool(store, key, who):
    restore(store, [])
    for write in (lambda: put(store, key, 1), lambda: store.delete(full(key), wall_ms=WALL_MS)):
        with pytest.raises(InvalidInputError, match=f"only {who} writes"):
            write()


@pytest.mark.parametrize(
    ("entry", "error"),
    [
        (("federation", "no slash", b""), InvalidInputError),
        (("region", "eu/k", b""), InvalidInputError),
        (("federation", "/k", b"junk"), ProtocolError),
    ],
)
def test_what_is_no_key_of_the_pool_is_refused(store, entry, error):
    with pytest.raises(error):
        Copies(store).put_back("global", 1, [entry], WALL_MS)


def test_digests_are_the_same_for_the_same_content_in_any_order():
    stores = [StateStore("n", 1, {}) for _ in range(2)]
    for store, order in zip(stores, ("ab", "ba"), strict=True):
        for key in order:
            store.decide(full(key), Decision(1, "p", b"1"), wall_ms=WALL_MS)
    one, other = (list(Copies(store).digests("global")) for store in stores)
    assert one != other
    assert sorted(one) == sorted(other)
