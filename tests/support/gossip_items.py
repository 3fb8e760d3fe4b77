"""Items, members and replicas for tests of gossip strategies."""

from collections.abc import Mapping, Sequence
from functools import reduce
from hashlib import blake2b
from operator import xor
from typing import Any

from msgspec import structs

from mpreg_core import BULK, DIGEST_FANOUT, NORMAL, NS_PER_MS, URGENT, Address, Coordinates, Effect, Item, Member, ns
from mpreg_core.contracts.members import Speaks
from mpreg_core.limits import ITEM_BYTES_MAX, KEY_BYTES_MAX

BORN_MS = 1_700_000_000_000


def hash63(*parts: bytes) -> int:
    return int.from_bytes(blake2b(b"\0".join(parts), digest_size=8).digest()) >> 1


def make_item(
    key: str,
    version: int = 1,
    size: int = 0,
    origin: str = "n0",
    kept: bool = True,
    priority: int = NORMAL,
    at_ns: int = 0,
) -> Item:
    """An item whose payload begins with its version; the stamp is a hash and says nothing of the order."""
    payload = (b"%d:" % version).ljust(size, b"x")
    born_ms = BORN_MS + at_ns // NS_PER_MS
    return Item(key, hash63(key.encode(), payload), payload, origin, born_ms, priority, kept)


class MemoryReplica:
    """Kept items by key, the higher version wins; a leaf's digest is computed anew when it changes."""

    def __init__(self) -> None:
        self.items: dict[str, Item] = {}
        self.heard: set[tuple[str, int]] = set()
        self.by_leaf: dict[int, dict[str, int]] = {}
        self.leaf_digests = [0] * DIGEST_FANOUT**2
        self.branch_digests = [0] * DIGEST_FANOUT
        self.root_digest = 0

    def put(self, item: Item) -> None:
        if not item.kept:
            self.heard.add((item.key, item.stamp))
            return
        self.items[item.key] = item
        place = hash63(item.key.encode()) % DIGEST_FANOUT**2
        leaf = self.by_leaf.setdefault(place, {})
        leaf[item.key] = item.stamp
        digest = reduce(xor, (hash63(key.encode(), b"%d" % stamp) for key, stamp in leaf.items()), 0)
        change = digest ^ self.leaf_digests[place]
        self.leaf_digests[place] ^= change
        self.branch_digests[place // DIGEST_FANOUT] ^= change
        self.root_digest ^= change

    def is_news(self, item: Item) -> bool:
        if not item.kept:
            return (item.key, item.stamp) not in self.heard
        held = self.items.get(item.key)
        return held is None or version_of(item) > version_of(held)

    def root(self) -> int:
        return self.root_digest

    def branches(self) -> Sequence[int]:
        return self.branch_digests

    def leaves(self, branch: int) -> Sequence[int]:
        return self.leaf_digests[branch * DIGEST_FANOUT : (branch + 1) * DIGEST_FANOUT]

    def stamps(self, branch: int, leaf: int) -> Mapping[str, int]:
        return self.by_leaf.get(branch * DIGEST_FANOUT + leaf, {})

    def get(self, key: str) -> Item | None:
        return self.items.get(key)


def version_of(item: Item) -> int:
    return int(item.payload.partition(b":")[0] or b"0")


def make_member(
    name: str, region: str = "eu", status: str = "alive", place: tuple[float, float] | None = None
) -> Member:
    return Member(
        id=name,
        incarnation=1,
        status=status,  # type: ignore[arg-type]
        tier="cluster",
        region=region,
        address=Address("127.0.0.1", gossip=1),
        started_ms=1,
        speaks=(Speaks("gossip", "epidemic", 2, 2), Speaks("gossip", "plumtree", 2, 2)),
        coordinates=None if place is None else Coordinates(*place),
    )


def items_at_the_bounds() -> tuple[list[Item], list[Item]]:
    """Items that are just sound, and items that are just not."""
    good, change = make_item("k"), structs.replace
    sound = [
        change(good, payload=bytes(ITEM_BYTES_MAX)),
        change(good, key="é" * (KEY_BYTES_MAX // 2)),
        change(good, key="o", origin="o" * KEY_BYTES_MAX),
        change(good, key="first", stamp=0),
        change(good, key="last", stamp=2**63 - 1),
        change(good, key="bulk", priority=BULK),
        change(good, key="urgent", priority=URGENT),
    ]
    unsound = [
        change(good, payload=bytes(ITEM_BYTES_MAX + 1)),
        change(good, key="é" * (KEY_BYTES_MAX // 2) + "e"),
        change(good, key=""),
        change(good, origin="o" * (KEY_BYTES_MAX + 1)),
        change(good, stamp=-1),
        change(good, stamp=2**63),
        change(good, priority=BULK + 1),
        change(good, priority=URGENT - 1),
    ]
    return sound, unsound


def run_alone(machine: Any, from_s: float, to_s: float) -> list[tuple[float, Effect]]:
    """What a machine does by itself, with the seconds at which it does it."""
    done: list[tuple[float, Effect]] = []
    now_ns = ns(from_s)
    while (due_ns := machine.next_deadline()) is not None and due_ns <= ns(to_s):
        now_ns = max(now_ns, due_ns)
        done += [(now_ns / ns(1), effect) for effect in machine.on_deadline(now_ns)]
        assert machine.next_deadline() is None or machine.next_deadline() > now_ns, "a deadline that is never met"
    return done
