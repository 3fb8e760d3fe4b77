"""PN-counter, the CRDT of the policy `counter`.

Each process that adds has its own entry, so a counter must compact them. An entry goes through three stages:

1. **Named.** It is open for a period, which its name states. Only its process changes it, and only in that period. A
   process that lives longer opens another entry.
2. **Packed.** A day after the period, a hash replaces the name. That saves most of its size, and loses nothing.
3. **Folded.** `LATE_DAYS` after the period, its sums become part of one total. Replicas then ignore every entry that
   closed so early, so none counts twice. One that no other replica had by then is lost.

No replica judges age by its own clock. The date is that on which the newest `writers_kept()` entries had opened. So one
wrong clock folds nothing, and neither does a replica that returns with an old state.

Data of the formats 1 to 3 has entries without an end of their period. Those entries are packed, but never folded.
"""

import re
from hashlib import blake2b
from itertools import groupby
from typing import Annotated, ClassVar, NamedTuple, Self

from msgspec import Meta, field

from mpreg_core.api.messages import Json
from mpreg_core.api.state import StatePolicy
from mpreg_core.errors import InvalidInputError
from mpreg_core.frames.numbers import Natural
from mpreg_node.crdt.clock import DAY_MS, Actor, stamp_ms
from mpreg_node.crdt.value import State, Write, is_nearly_full, writers_kept

TOTAL_MAX = (1 << 62) - 1
type Total = Annotated[int, Meta(ge=0, le=TOTAL_MAX)]

LATE_DAYS = 30
"""Time after its period for an entry to reach the other replicas. In a nearly full counter, it is one day."""

FIRST_PERIOD_DAYS, PERIOD_DAYS = 2, 30
"""Lengths of the periods of a process. The first one begins with the day of its start."""

NEVER = (1 << 17) - 1
"""The end of a period that has none. Days count from 1970."""

HASH_BITS = 46

_NAME = re.compile(r"~(?P<life>[0-9a-f]{1,12})(\+(?P<start>\d{1,6})\+(?P<days>\d{1,2}))?$")


class Period(NamedTuple):
    """An entry is open from the day `start`, and before the day `end`."""

    start: int
    end: int


class PNCounter(State, frozen=True, array_like=True, tag=4):
    """A PN-counter (Shapiro et al. 2011, "Conflict-free Replicated Data Types", specification 7).

    `totals` maps the name of an entry to its sums of increments and decrements, which only grow. `packed` has the
    `_hash` and the sums of other entries, sorted. `folded` is the two sums of all entries that closed up to a day, and
    that day. A removal begins a new epoch, so it also discards concurrent increments.
    """

    policy: ClassVar[StatePolicy] = "counter"
    totals: dict[Actor, tuple[Total, Total]] = field(default_factory=dict)
    packed: tuple[tuple[Natural, Total, Total], ...] = ()
    folded: tuple[Total, Total, Natural] = (0, 0, 0)

    def merge(self, other: Self) -> Self:
        totals = dict(self.totals)
        for name, sums in other.totals.items():
            ours = totals.get(name, sums)
            totals[name] = sums if ours == sums else (max(sums[0], ours[0]), max(sums[1], ours[1]))
        if (self.packed, self.folded) == (other.packed, other.folded):
            merged = type(self)(totals, self.packed, self.folded)
        else:
            folded = max(self.folded, other.folded, key=lambda it: (it[0] + it[1], it[2], it[0]))
            merged = self._distinct(totals, [*self.packed, *other.packed], folded)
        return merged._compacted(max(len(self.totals), len(other.totals)))

    def write(self, value: Json, by: Write) -> Self:
        amount = _amount(value)
        name = _name(by.actor, max(stamp_ms(by.stamp) // DAY_MS, self.folded[2]))
        plus, minus = self.totals.get(name, (0, 0))
        packed = self.packed
        if packed and name not in self.totals:  # a counter that is nearly full also packs open entries
            own = _hash(name)
            plus, minus = next((it[1:] for it in packed if it[0] == own), (0, 0))
            packed = tuple(it for it in packed if it[0] != own)
        if not amount and len(packed) < len(self.packed):
            return self
        after = (plus + max(amount, 0), minus + max(-amount, 0))
        if max(after) > TOTAL_MAX:
            raise InvalidInputError(f"expected a counter's sums to stay at or under {TOTAL_MAX}, got {max(after)}")
        return type(self)({**self.totals, name: after}, packed, self.folded)._compacted(len(self.totals))

    def alive(self) -> bool:
        return bool(self.totals or self.packed or self.folded[2])

    def read(self) -> Json:
        named = sum(plus - minus for plus, minus in self.totals.values())
        return named + sum(plus - minus for _, plus, minus in self.packed) + self.folded[0] - self.folded[1]

    def check(self) -> None:
        if self.folded[2] >= NEVER:
            raise ValueError(f"expected a counter to be folded up to a day before {NEVER}, got {self.folded[2]}")

    @classmethod
    def _distinct(
        cls, totals: dict[Actor, tuple[int, int]], packed: list[tuple[int, int, int]], folded: tuple[int, int, int]
    ) -> Self:
        """Return the counter that has each entry once: with its highest sums, and then in its latest stage."""
        by_hash = {it[0]: it for it in sorted(packed) if it[0] >> HASH_BITS > folded[2]}
        named = {}
        for name, sums in totals.items():
            key = _hash(name)
            if key >> HASH_BITS > folded[2] and (key, *sums) > by_hash.get(key, ()):
                named[name] = sums
                by_hash.pop(key, None)
        return cls(named, tuple(by_hash.values()), folded)

    def _compacted(self, named_before: int) -> Self:
        """Move entries to their next stages, if there is a new one or no room."""
        kept, count = writers_kept(), len(self.totals)
        is_full = is_nearly_full(self, count + len(self.packed))
        if not is_full and count <= max(kept, named_before):
            return self
        periods = sorted(((_period(name), name) for name in self.totals), reverse=True)
        if not periods:
            return self
        today = periods[:kept][-1][0].start
        if is_full:
            due = {name for _, name in periods[kept:]}
        elif any(period.end == NEVER and period.start + LATE_DAYS > today for period, _ in periods):
            return self  # a recent entry of the formats 1 to 3: every replica must give it the same bytes
        else:
            due = {name for period, name in periods[kept:] if period.end < today or period.end == NEVER}
        named = {name: sums for name, sums in self.totals.items() if name not in due}
        packed = sorted([*self.packed, *((_hash(name), *self.totals[name]) for name in due)])
        counter = type(self)(named, tuple(packed), self.folded)._folded(today - LATE_DAYS)
        for end, _ in groupby(it[0] >> HASH_BITS for it in counter.packed):
            if not is_full or end >= periods[0][0].start or not is_nearly_full(counter, len(packed) + kept):
                break
            counter = counter._folded(end)
        return counter

    def _folded(self, day: int) -> Self:
        """Fold the entries that closed up to a day, unless their sums would be too large."""
        ends = {name: _period(name).end for name in self.totals}
        due = [(it[0] >> HASH_BITS, *it[1:]) for it in self.packed if it[0] >> HASH_BITS <= day]
        packed = self.packed[len(due) :]
        due += [(end, *self.totals[name]) for name, end in ends.items() if end <= day]
        plus, minus = (self.folded[at] + sum(it[at + 1] for it in due) for at in (0, 1))
        if not due or max(plus, minus) > TOTAL_MAX:
            return self
        named = {name: sums for name, sums in self.totals.items() if ends[name] > day}
        return type(self)(named, packed, (plus, minus, max(due)[0]))


def _name(actor: Actor, today: int) -> str:
    """The name of the entry to which a process adds on a day."""
    start, days = _period(actor).start, FIRST_PERIOD_DAYS
    if not start <= today < start + days:
        start, days = today - (today - start - days) % PERIOD_DAYS, PERIOD_DAYS
    return f"{actor}+{max(start, 0)}+{days}"


def _period(name: str) -> Period:
    found = _NAME.search(name)
    if found is None:
        return Period(0, NEVER)
    if found["start"] is None:
        return Period(int(found["life"], 16) // DAY_MS, NEVER)
    return Period(int(found["start"]), min(int(found["start"]) + int(found["days"]), NEVER))


def _hash(name: str) -> int:
    """The end of an entry's period, followed by a hash of its name."""
    digest = int.from_bytes(blake2b(name.encode(), digest_size=8).digest())
    return _period(name).end << HASH_BITS | digest >> 64 - HASH_BITS


def _amount(value: Json) -> int:
    amount = value["add"] if isinstance(value, dict) and value.keys() == {"add"} else value
    if isinstance(amount, bool) or not isinstance(amount, int):
        raise InvalidInputError(f'expected an integer or {{"add": number}} for a counter, got {value!r:.80}')
    return amount
