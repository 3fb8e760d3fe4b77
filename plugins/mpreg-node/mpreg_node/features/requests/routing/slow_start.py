"""Slow start: an instance that joins a service in use gets a weight that rises linearly, as in Envoy.

Each node that balances a service compares its instances with those of the previous plan. If a member advertises more
instances than before, the added part of its capacity starts slowly. So the directory's rows need no age, and do not
change while a weight rises.
"""

from collections.abc import Mapping
from typing import NamedTuple

from mpreg_core.units import NS_PER_S

SLOW_START_NS, SLOW_START_SHARE = 10 * NS_PER_S, 0.1

TOGETHER_NS = 2 * NS_PER_S
"""Instances that appear within this time of the first one start together, at their full weight."""

type Source = str | tuple[str, str, str]
"""The key of a local instance, or a member with a region and zone behind it."""


class Size(NamedTuple):
    """A number of instances, and their total capacity."""

    instances: int = 0
    capacity: float = 0.0


def ramp(age_ns: int) -> float:
    """Return the fraction of its weight that a backend has at this time after its start."""
    return min(1.0, max(SLOW_START_SHARE, age_ns / SLOW_START_NS))


class SlowStart:
    """The capacity that one service has gained recently. `changed_ns` is the first change since the last `update`."""

    def __init__(self, now_ns: int) -> None:
        self.changed_ns: int | None = now_ns
        self._first_ns = now_ns
        self._sizes: Mapping[Source, Size] = {}
        self._added: dict[Source, list[tuple[int, float]]] = {}  # when, and how much capacity

    def update(self, sizes: Mapping[Source, Size], at_ns: int) -> None:
        """Record the instances that the service has had since `at_ns`."""
        if self._sizes.keys().isdisjoint(sizes):
            self._first_ns = at_ns
        earlier, self._added = self._added, {}
        for source, size in sizes.items():
            before = self._sizes.get(source, Size())
            added = [it for it in earlier.get(source, ()) if at_ns - it[0] < SLOW_START_NS]
            if size.instances > before.instances and at_ns - self._first_ns >= TOGETHER_NS:
                added.append((at_ns, max(0.0, size.capacity - before.capacity)))
            if added:
                self._added[source] = added
        self._sizes, self.changed_ns = sizes, None

    def share(self, source: Source, now_ns: int) -> float:
        """Return the fraction of its weight that a source has now."""
        if source not in self._added:
            return 1.0
        withheld = sum(capacity * (1 - ramp(now_ns - at_ns)) for at_ns, capacity in self._added[source])
        return max(SLOW_START_SHARE, 1 - withheld / self._sizes[source].capacity) if withheld else 1.0
