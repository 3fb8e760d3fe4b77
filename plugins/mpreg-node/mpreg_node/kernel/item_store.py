"""A pool's gossip replica: the kept items in a digest (Merkle) tree, and the stamps of messages already seen."""

from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache
from hashlib import blake2b

from mpreg_core import limits
from mpreg_core.contracts.gossip import DIGEST_FANOUT, Item
from mpreg_core.errors import InvalidInputError, UnavailableError
from mpreg_core.ids import NodeId
from mpreg_core.limits import SEEN_ITEMS_MAX

ITEMS_PER_KEY = 3
STAMP_MASK = (1 << 63) - 1


def make_stamp(payload: bytes, key: str) -> int:
    """Return the stamp of an item version, a 63-bit hash. Messages that may repeat must differ in their payload."""
    return _hash63(key.encode(), payload)


def _hash63(key: bytes, rest: bytes) -> int:
    # The key's length in front: no two pairs of key and rest give the same bytes.
    return int.from_bytes(blake2b(b"%d:%b%b" % (len(key), key, rest), digest_size=8).digest()) & STAMP_MASK


def topic_of(key: str) -> str:
    """The prefix of a key, up to the first `/`."""
    return key.partition("/")[0]


def make_item(key: str, payload: bytes, origin: NodeId, born_ms: int, priority: int, kept: bool = True) -> Item:
    """An item of this node, or one that it passes on."""
    return Item(key, make_stamp(payload, key), payload, origin, born_ms, priority, kept)


class ItemStore:
    """The `Replica` of one pool.

    The hash of a key gives its leaf, so all replicas have it in the same leaf. A digest is the XOR of the stamps below
    it, which are hashes already. An update changes three digests. `judge` returns whether an unknown item would change
    anything here. Items are kept until the store `is_full`. The stamps of transient items are remembered in two
    generations: between half of `SEEN_ITEMS_MAX` and all of it.
    """

    def __init__(self, judge: Callable[[Item], bool]) -> None:
        self._judge = judge
        self._items: dict[str, Item] = {}
        self._root = 0
        self._branches = [0] * DIGEST_FANOUT
        # By place, only where something is: most replicas are small, and one process may hold a thousand of them.
        self._leaves: dict[int, int] = {}
        self._keys: dict[int, tuple[str, ...]] = {}
        self._seen: set[int] = set()
        self._seen_before: set[int] = set()

    def __len__(self) -> int:
        return len(self._items)

    @property
    def is_full(self) -> bool:
        """True if no new key fits. The bound is above that of the key store with its tombstones and spare room."""
        return len(self._items) >= ITEMS_PER_KEY * limits.STATE_KEYS_MAX

    def is_news(self, item: Item) -> bool:
        """See `Replica`. An item with a wrong stamp is a forgery: it would hide the true one."""
        if not item.kept:
            is_new = item.stamp not in self._seen and item.stamp not in self._seen_before
        elif (held := self._items.get(item.key)) is not None:
            is_new = held.stamp != item.stamp
        else:
            is_new = not self.is_full
        return is_new and item.stamp == make_stamp(item.payload, item.key) and self._judge(item)

    def put(self, item: Item) -> None:
        """Store a kept item, replacing the version of its key. Raises `UnavailableError` if a new key does not fit."""
        assert item.kept, f"{item.key} is a message: mark it seen"
        held = self._items.get(item.key)
        if held is None and self.is_full:
            raise UnavailableError(f"expected at most {len(self._items)} items, the replica is full")
        place = _place(item.key)
        self._items[item.key] = item
        if held is None:
            self._keys[place] = (*self._keys.get(place, ()), item.key)
        self._update_digests(place, item.stamp if held is None else item.stamp ^ held.stamp)

    def remove(self, key: str) -> None:
        """Remove a key, if it is stored."""
        held = self._items.pop(key, None)
        if held is None:
            return
        place = _place(key)
        keys = tuple(each for each in self._keys.pop(place) if each != key)
        if keys:
            self._keys[place] = keys
        self._update_digests(place, held.stamp)

    def mark_seen(self, stamp: int) -> bool:
        """Remember the stamp of a transient item. Return True the first time."""
        if stamp in self._seen or stamp in self._seen_before:
            return False
        self._seen.add(stamp)
        if len(self._seen) >= SEEN_ITEMS_MAX // 2:
            self._seen_before, self._seen = self._seen, set()
        return True

    def root(self) -> int:
        return self._root

    def branches(self) -> Sequence[int]:
        return tuple(self._branches)

    def leaves(self, branch: int) -> Sequence[int]:
        """See `Replica`. Raises `InvalidInputError` for an index out of range."""
        first = _checked(branch, "branch") * DIGEST_FANOUT
        return tuple(self._leaves.get(first + leaf, 0) for leaf in range(DIGEST_FANOUT))

    def stamps(self, branch: int, leaf: int) -> Mapping[str, int]:
        """See `Replica`. By key. Raises `InvalidInputError` for an index out of range."""
        keys = self._keys.get(_checked(branch, "branch") * DIGEST_FANOUT + _checked(leaf, "leaf"), ())
        return {key: self._items[key].stamp for key in sorted(keys)}

    def get(self, key: str) -> Item | None:
        return self._items.get(key)

    def _update_digests(self, place: int, change: int) -> None:
        leaf = self._leaves.pop(place, 0) ^ change
        if leaf:
            self._leaves[place] = leaf
        self._branches[place // DIGEST_FANOUT] ^= change
        self._root ^= change


@lru_cache(maxsize=4096)
def _place(key: str) -> int:
    return _hash63(key.encode(), b"") % (DIGEST_FANOUT * DIGEST_FANOUT)


def _checked(index: int, name: str) -> int:
    if not 0 <= index < DIGEST_FANOUT:
        raise InvalidInputError(f"expected a {name} of 0 to {DIGEST_FANOUT - 1}, got {index}")
    return index
