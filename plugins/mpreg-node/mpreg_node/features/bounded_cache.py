"""What a node remembers for a while, in bounded size."""

from collections import OrderedDict
from collections.abc import Sequence
from typing import Generic, TypeVar

KeyT = TypeVar("KeyT")
T = TypeVar("T")


class BoundedCache(Generic[KeyT, T]):
    """If there are more than `count_max` things, or if they take more than `bytes_max`, the oldest ones go first.

    Until `incomplete_until_ns`, something is missing that had to go before its time. `was_too_many` says whether
    their number was the reason, and not their size.
    """

    def __init__(self, count_max: int, bytes_max: int = 0) -> None:
        self._count_max = count_max
        self._bytes_max = bytes_max
        self._things: OrderedDict[KeyT, tuple[int, int, T]] = OrderedDict()  # until when (ns), the size, the thing
        self._bytes = 0
        self.incomplete_until_ns = 0
        self.was_too_many = False

    def __len__(self) -> int:
        return len(self._things)

    def keep(self, now_ns: int, key: KeyT, thing: T, until_ns: int, size: int = 0) -> None:
        """Remember a thing of so many bytes until then."""
        held = self._things.pop(key, None)
        self._bytes += size - (held[1] if held is not None else 0)
        self._things[key] = (until_ns, size, thing)
        self.expire(now_ns)

    def get(self, now_ns: int, key: KeyT) -> T | None:
        """What is remembered under a key."""
        held = self._things.get(key)
        return held[2] if held is not None and held[0] > now_ns else None

    def things(self, now_ns: int) -> Sequence[T]:
        """All whose time is not up, the oldest first."""
        return [thing for until_ns, _, thing in self._things.values() if until_ns > now_ns]

    def expire(self, now_ns: int) -> None:
        """Forget the oldest things as far as their time is up, or as there are too many."""
        while self._things:
            until_ns, size, _ = next(iter(self._things.values()))
            if until_ns > now_ns and len(self._things) <= self._count_max and self._bytes <= self._bytes_max:
                return
            if until_ns > now_ns:
                self.incomplete_until_ns = max(self.incomplete_until_ns, until_ns)
                self.was_too_many = len(self._things) > self._count_max
            self._things.popitem(last=False)
            self._bytes -= size
