"""Keys that end by themselves, as the store holds them: what readers and watchers see, and what replicas make of it."""

import pytest
from replica import Replica, full

from mpreg_core.api.messages import Json
from mpreg_core.errors import NotFoundError
from mpreg_node.crdt.registers import Lease

WALL_MS = 1_790_000_000_000
TIMED = Lease("a", 1, expires_ms=WALL_MS + 5_000, ttl_ms=5_000)
HELD = Lease("a", 1, pool="global")


@pytest.fixture
def stores() -> tuple[Replica, Replica]:
    return Replica("a", 1), Replica("b", 1)


def put(store: Replica, value: Json, lease: Lease | None = None, after_ms: int = 0) -> None:
    store.put("k", value, lease=lease, wall_ms=WALL_MS + after_ms)


def send(source: Replica, sink: Replica) -> None:
    sink.merge("k", source.payload("k"), WALL_MS)


@pytest.mark.parametrize(("lease", "expires", "holder"), [(TIMED, WALL_MS / 1000 + 5, ""), (HELD, None, "a")])
def test_a_reader_sees_when_a_key_ends_or_with_whom(
    lease: Lease, expires: float | None, holder: str, stores: tuple[Replica, Replica]
) -> None:
    put(stores[0], 1, lease)
    send(*stores)
    for store in stores:
        assert (store.get("k").expires, store.get("k").holder) == (expires, holder)
        assert list(store.store.leased) == [full("k")]
    put(stores[0], 2)
    send(*stores)
    for store in stores:
        assert (store.get("k").expires, store.get("k").holder) == (None, "")
        assert not store.store.leased


def test_replicas_that_end_a_lease_each_by_itself_hold_the_same(stores: tuple[Replica, Replica]) -> None:
    put(stores[0], 1, TIMED)
    send(*stores)
    for store in stores:
        before = store.revision
        change = store.store.lapse(full("k"))
        assert change is not None
        assert (change.full, change.deleted, change.revision) == (full("k"), True, before + 1)
        assert store.changes(before) == [change]
        assert not store.store.leased
        with pytest.raises(NotFoundError):
            store.get("k")
    assert stores[0].payload("k") == stores[1].payload("k")


def test_a_replica_that_did_not_see_a_lease_end_hears_of_it(stores: tuple[Replica, Replica]) -> None:
    put(stores[0], 1, TIMED)
    send(*stores)
    stores[0].store.lapse(full("k"))
    send(*stores)
    assert stores[1].list() == []


def test_a_later_write_wins_over_the_end_of_the_lease_before(stores: tuple[Replica, Replica]) -> None:
    put(stores[0], 1, TIMED)
    send(*stores)
    stores[1].store.lapse(full("k"))
    put(stores[0], 2, TIMED, after_ms=1)
    send(stores[1], stores[0])
    send(*stores)
    assert [store.get("k").value for store in stores] == [2, 2]


def test_that_a_holder_lives_is_no_change_for_readers_and_watchers() -> None:
    store = Replica("a", 1)

    def decide(index: int, renewed: int = 0) -> bool:
        lease = Lease("a", 1, pool="global")
        change = store.decide("k", 1, index=index, proposal="p", wall_ms=WALL_MS, lease=lease, renewed=renewed)
        return change is not None

    assert decide(3)
    first, revision = store.get("k"), store.revision
    assert not decide(3, renewed=5)
    assert not decide(3, renewed=7)
    assert (store.get("k"), store.revision) == (first, revision)
    assert not decide(3, renewed=6)
    assert decide(8)
    assert store.get("k").index == 8


def test_what_is_not_saved_yet_is_what_this_node_did_not_decide() -> None:
    """An engine has its decisions in a journal of its own."""
    store = Replica("a", 1)
    put(store, 1)
    store.decide("d", 1, index=1, proposal="p", wall_ms=WALL_MS)
    store.put("other", 1, wall_ms=WALL_MS)
    assert list(store.store.unsaved) == [full("k"), full("other")]
    record = store.store.excerpt([*store.store.unsaved, full("forgotten")])
    again = Replica("a", 2)
    again.store.restore(record, wall_ms=WALL_MS)
    assert [entry.key for entry in again.list()] == ["k", "other"]
    assert again.changes(again.revision) == []
