"""Cache with expiry times, bounded by count and by size."""

from collections import OrderedDict
from collections.abc import Sequence


class BoundedCache[KeyT, T]:
    """Entries that expire. Above `count_max` entries or `bytes_max` bytes, the oldest are evicted.

    Until `incomplete_until_ns`, an entry is missing that was evicted before it expired. `was_too_many` is true if the
    count caused the last such eviction, and false if the size did.
    """

    def __init__(self, count_max: int, bytes_max: int = 0) -> None:
        self._count_max = count_max
        self._bytes_max = bytes_max
        self._things: OrderedDict[KeyT, tuple[int, int, T]] = OrderedDict()  # expiry in ns, size, value
        self._bytes = 0
        self._expired_ns = -1  # the entries of one step need only one look at the oldest
        self.incomplete_until_ns = 0
        self.was_too_many = False

    def __len__(self) -> int:
        return len(self._things)

    def __contains__(self, key: KeyT) -> bool:
        """Return True if a key has an entry, which may have expired."""
        return key in self._things

    def keep(self, now_ns: int, key: KeyT, value: T, until_ns: int, size: int = 0) -> None:
        """Store a value of `size` bytes until `until_ns`."""
        held = self._things.pop(key, None)
        self._bytes += size - (held[1] if held is not None else 0)
        self._things[key] = (until_ns, size, value)
        if now_ns != self._expired_ns or len(self._things) > self._count_max or self._bytes > self._bytes_max:
            self.expire(now_ns)

    def get(self, now_ns: int, key: KeyT) -> T | None:
        """Return the value of a key, or None if it is missing or expired."""
        held = self._things.get(key)
        return held[2] if held is not None and held[0] > now_ns else None

    def discard(self, key: KeyT) -> None:
        """Remove the entry of a key, if it has one."""
        if (held := self._things.pop(key, None)) is not None:
            self._bytes -= held[1]

    def things(self, now_ns: int) -> Sequence[T]:
        """Return the unexpired values, oldest first."""
        return [value for until_ns, _, value in self._things.values() if until_ns > now_ns]

    def expire(self, now_ns: int) -> None:
        """Remove entries from the oldest on, while they are expired or a bound is exceeded."""
        self._expired_ns = now_ns
        while self._things:
            until_ns, size, _ = next(iter(self._things.values()))
            if until_ns > now_ns and len(self._things) <= self._count_max and self._bytes <= self._bytes_max:
                return
            if until_ns > now_ns:
                self.incomplete_until_ns = max(self.incomplete_until_ns, until_ns)
                self.was_too_many = len(self._things) > self._count_max
            self._things.popitem(last=False)
            self._bytes -= size
