"""What the store and the items cost. Figures are printed (`pytest -s -m bench`); the bounds catch gross regressions."""

import tracemalloc
from collections.abc import Callable, Sequence
from time import process_time

import pytest
from replica import Replica

from mpreg_core.contracts.gossip import Item
from mpreg_node.kernel.item_store import ItemStore, make_stamp

pytestmark = pytest.mark.bench

WALL_MS = 1_790_000_000_000
KEYS = [f"services/eu-central/{n:06d}" for n in range(20_000)]


def us_each(action: Callable[[str], object], keys: Sequence[str] = KEYS) -> float:
    start = process_time()
    for key in keys:
        action(key)
    return (process_time() - start) / len(keys) * 1e6


def filled() -> Replica:
    store = Replica("hub-eu-1", WALL_MS)
    for n, key in enumerate(KEYS):
        store.put(key, n, wall_ms=WALL_MS + n // 100)
    return store


def item(store: Replica, key: str) -> Item:
    payload = store.payload(key)
    return Item(f"state/pool/{key}", make_stamp(payload, key), payload, "hub-eu-1", WALL_MS)


def test_a_hundred_thousand_keys_with_their_items_fit_in_150_mb() -> None:
    tracemalloc.start()
    try:
        before, _ = tracemalloc.get_traced_memory()
        store, items = filled(), ItemStore(lambda new: True)
        for key in KEYS:
            items.put(item(store, key))
        after, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    each = (after - before) / len(KEYS)
    print(f"\nmemory of a small key: {each:.0f} bytes, 100,000 of them: {each / 10:.0f} MB")
    assert each < 1_500


def test_writes_merges_and_items_take_under_100_us() -> None:
    source, sink, items = filled(), Replica("hub-eu-2", WALL_MS), ItemStore(lambda new: True)
    held = {key: item(source, key) for key in KEYS}
    figures = {
        "put": us_each(lambda key: source.put(key, "changed", wall_ms=WALL_MS + 9_000)),
        "merge, new": us_each(lambda key: sink.merge(key, source.payload(key), WALL_MS + 9_000)),
        "merge, known": us_each(lambda key: sink.merge(key, source.payload(key), WALL_MS + 9_000)),
        "news or not": us_each(lambda key: sink.is_news(key, held[key].payload, wall_ms=WALL_MS + 9_000)),
        "item put": us_each(lambda key: items.put(held[key])),
        "item replaced": us_each(lambda key: items.put(held[key])),
    }
    print("\nµs each: " + ", ".join(f"{name} {us:.1f}" for name, us in figures.items()))
    assert max(figures.values()) < 100


def test_a_snapshot_of_a_hundred_thousand_keys_is_made_and_restored_within_5_s() -> None:
    store = filled()
    start = process_time()
    data = store.store.excerpt(store.store.held_keys())
    made = process_time()
    Replica("hub-eu-2", WALL_MS).store.restore(data, wall_ms=WALL_MS)
    done = process_time()
    scale = 100_000 / len(KEYS)
    print(f"\n100,000 keys: snapshot {(made - start) * scale:.2f} s, restore {(done - made) * scale:.2f} s")
    assert (done - start) * scale < 5
