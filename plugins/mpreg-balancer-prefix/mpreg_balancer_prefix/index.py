"""Where each prefix probably is: at the candidates that got a request with it. No instance reports its cache."""

from collections import OrderedDict
from dataclasses import dataclass
from typing import NamedTuple

from msgspec import Struct

from mpreg_core import Affinity

COPIES_MAX, COPIES_OF_PREFIX_MAX = 65_536, 64
"""Bounds on the pairs of a prefix and a candidate, in all and for one prefix. The least recently used are forgotten."""

RECENT, COMMON_MIN, FORKS_MIN = 64, 8, 4
"""A prefix is common if so many of the recent requests had it, and it has been continued in several ways.

Only a few can be common at once, so it costs little to have them in all caches.
"""


@dataclass(slots=True, eq=False)
class Cache:
    """The cache of one candidate. `written` is the cost that it has taken in, and is the clock of its entries."""

    candidate_id: str
    written: float = 0.0
    is_lost: bool = False


class Prefix(Struct, gc=False):
    """`copies` has the time at which each cache last used it.

    `uses` has a bit for each of the recent requests up to the number `used`. `forks` counts the requests that were no
    longer than the one before, whose cost is `last_cost`. The turns of one conversation only grow.
    """

    copies: dict[Cache, float]
    used: int
    last_cost: int
    uses: int = 1
    forks: int = 0


class Match(NamedTuple):
    """The `cost` and the hash of the longest prefix in a cache. Its `age` is the cost that has come in since."""

    cost: int
    name: str
    age: float


class Lookup(NamedTuple):
    """The matches of a request by candidate, the cost of its `common` prefix, and its first `unknown` hash."""

    matches: dict[str, Match]
    common: int
    unknown: str


class PrefixIndex:
    """The prefixes of one service by their hashes."""

    def __init__(self) -> None:
        self._prefixes: OrderedDict[str, Prefix] = OrderedDict()
        self._copies = self._requests = 0

    def look_up(self, affinity: Affinity) -> Lookup:
        matches: dict[str, Match] = {}
        common, unknown = 0, ""
        for cost, name in reversed(affinity.prefixes):
            if (prefix := self._prefixes.get(name)) is None:
                unknown = name
                continue
            for cache, used in prefix.copies.items():
                if cache.candidate_id not in matches and not cache.is_lost:
                    matches[cache.candidate_id] = Match(cost, name, cache.written - used)
            if not common and prefix.forks >= FORKS_MIN and self._uses(prefix).bit_count() >= COMMON_MIN:
                common = cost
        return Lookup(matches, common, unknown)

    def add(self, affinity: Affinity, cache: Cache) -> list[str]:
        """Note that a cache gets a request. Return the hashes that are new to it."""
        self._requests += 1
        new = []
        for _, name in affinity.prefixes:
            if (prefix := self._prefixes.get(name)) is None:
                self._prefixes[name] = Prefix({cache: cache.written}, self._requests, affinity.cost)
                new.append(name)
                continue
            self._prefixes.move_to_end(name)
            prefix.uses, prefix.used = self._uses(prefix) | 1, self._requests
            prefix.forks = min(FORKS_MIN, prefix.forks + (affinity.cost <= prefix.last_cost))
            prefix.last_cost = affinity.cost
            if prefix.copies.pop(cache, None) is None:
                new.append(name)
            prefix.copies[cache] = cache.written
            if len(prefix.copies) > COPIES_OF_PREFIX_MAX:
                del prefix.copies[next(iter(prefix.copies))]
                self._copies -= 1
        self._copies += len(new)
        while self._copies > COPIES_MAX:
            self._copies -= len(self._prefixes.popitem(last=False)[1].copies)
        return new

    def remove(self, names: list[str], cache: Cache) -> None:
        """Forget that a cache has some prefixes."""
        for name in names:
            if (prefix := self._prefixes.get(name)) is not None and prefix.copies.pop(cache, None) is not None:
                self._copies -= 1
                if not prefix.copies:
                    del self._prefixes[name]

    def _uses(self, prefix: Prefix) -> int:
        return (prefix.uses << min(RECENT, self._requests - prefix.used)) % (1 << RECENT)
