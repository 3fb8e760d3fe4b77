"""Causal CRDTs: the multi-value register and the OR-set. A version vector tells a new write from a removed one.

`vector_clock` is a multi-value register. It keeps concurrent values as siblings until a write that saw them replaces
them. It is a dotted version vector set (Preguiça et al. 2012, "Dotted Version Vectors: Efficient Causality Tracking for
Distributed Key-Value Stores") whose actors are nodes, not clients: a write at a node has seen all that the node holds.
So each actor has at most one sibling, and the vector has one entry for each writer of the key. `custom:<name>` also
keeps siblings, and a plugin's function merges them.

`set` is an add-wins observed-remove set (OR-set) without tombstones (Bieniusa et al. 2012, "An Optimized Conflict-free
Replicated Set"). Each element has the dots of its additions, and a removal deletes the dots that it observed.

Both prune their vectors, as Riak does. An actor is *idle* if it has not written for a day, and is not among the newest
`writers_kept()`. Its dot is dropped where a newer one holds the same value. Once it has no dot, its entry stays for
`RETIRING_MS`, so that all replicas learn of that. A replica that is away for longer may bring a removed value back.
No write is ever taken for a removed one.
"""

from collections.abc import Iterable
from typing import ClassVar, Self

from msgspec import field, structs

from mpreg_core.api.messages import Json
from mpreg_core.api.state import StatePolicy
from mpreg_core.errors import InvalidInputError
from mpreg_node.crdt.clock import COUNTER_BITS, DAY_MS, Actor, Stamp, stamp_ms
from mpreg_node.crdt.value import GONE, State, Write, decode_value, encode_value, is_nearly_full, writers_kept

IDLE_MS, RETIRING_MS = DAY_MS, 2 * DAY_MS

type VersionVector = dict[Actor, Stamp]
"""Version vector: actor -> stamp of its last observed write, which covers its earlier ones."""

type Dots = dict[Actor, Stamp]
"""The writes that keep a value present: actor -> stamp."""


class Retiring(State, frozen=True, array_like=True, kw_only=True):
    """`retiring` maps an idle actor without dots to the stamp since which it has none. It is encoded last."""

    retiring: dict[Actor, Stamp] = field(default_factory=dict)


class CausalState[HeldT](Retiring, frozen=True, array_like=True):
    """Causal context `seen` and dot store `held`. Invariant: `seen` covers every dot in `held`."""

    seen: VersionVector = field(default_factory=dict)
    held: dict[str, HeldT] = field(default_factory=dict)

    def erase(self, by: Write) -> Self:
        return structs.replace(self, seen={**self.seen, by.actor: by.stamp}, held={})._pruned(self)

    def _holders(self) -> set[Actor]:
        """The actors that have a dot."""
        raise NotImplementedError

    def _without_copies(self, idle: set[Actor]) -> dict[str, HeldT]:
        """`held` without those dots of idle actors whose value also has a newer dot."""
        raise NotImplementedError

    def _pruned(self, *sources: Self) -> Self:
        """Return this result of a write or a merge of `sources`, with a pruned vector.

        Age is measured against the newest stamp, so that all replicas prune alike.
        """
        kept = writers_kept()
        if len(self.seen) <= kept:
            return structs.replace(self, retiring={}) if self.retiring else self
        stamps = sorted(self.seen.values())
        now, active = stamps[-1], min(stamps[-kept], stamps[-1] - (IDLE_MS << COUNTER_BITS))
        idle = {actor for actor, stamp in self.seen.items() if stamp < active}
        state = structs.replace(self, held=self._without_copies(idle))
        since: dict[Actor, Stamp] = {}
        for source in sources:
            since = join(since, {it: at for it, at in source.retiring.items() if source.seen[it] == self.seen[it]})
        retiring = {actor: since.get(actor, now) for actor in idle - state._holders()}
        state = state._forgetting(retiring, {it for it, at in retiring.items() if stamp_ms(now - at) > RETIRING_MS})
        if state.retiring and is_nearly_full(state, len(state.seen)):
            known = state.retiring.keys() - set[Actor]().union(*(source._holders() for source in sources))
            oldest = sorted(known, key=lambda actor: (retiring[actor], self.seen[actor], actor))
            while oldest and is_nearly_full(state, len(state.seen)):
                state, oldest = state._forgetting(state.retiring, set(oldest[:kept])), oldest[kept:]
        return state

    def _forgetting(self, retiring: dict[Actor, Stamp], gone: set[Actor]) -> Self:
        seen, retiring = ({actor: at for actor, at in it.items() if actor not in gone} for it in (self.seen, retiring))
        return structs.replace(self, seen=seen, retiring=retiring)

    def check(self) -> None:
        super().check()
        if not self.retiring.keys() <= self.seen.keys():
            raise ValueError("expected the vector to have every retiring actor")

    def alive(self) -> bool:
        return bool(self.held)

    def stamp(self) -> int:
        return max(self.seen.values(), default=0)


class MVRegister(CausalState[tuple[Stamp, bytes]], frozen=True, array_like=True, tag=3):
    """Multi-value register. `held` maps an actor to the stamp and JSON text of its sibling."""

    policy: ClassVar[StatePolicy] = "vector_clock"

    def merge(self, other: Self) -> Self:
        kept = surviving(self._dots(), self.seen, other._dots(), other.seen)
        nothing = (0, GONE)
        held = {actor: max(self.held.get(actor, nothing), other.held.get(actor, nothing)) for actor in kept}
        return structs.replace(self, seen=join(self.seen, other.seen), held=held)._pruned(self, other)

    def _holders(self) -> set[Actor]:
        return set(self.held)

    def _without_copies(self, idle: set[Actor]) -> dict[Actor, tuple[Stamp, bytes]]:
        newest = {text: stamp for stamp, text in sorted(self.held.values())}
        return {actor: it for actor, it in self.held.items() if actor not in idle or it[0] == newest[it[1]]}

    def _dots(self) -> Dots:
        return {actor: stamp for actor, (stamp, _) in self.held.items()}

    def write(self, value: Json, by: Write) -> Self:
        held = {by.actor: (by.stamp, encode_value(value))}
        return structs.replace(self, seen={**self.seen, by.actor: by.stamp}, held=held)._pruned(self)

    def read(self) -> Json:
        return decode_value(self._newest_first()[0])

    def siblings(self) -> list[Json]:
        return [decode_value(text) for text in self._newest_first()[1:]]

    def _newest_first(self) -> list[bytes]:
        ranked = sorted(((stamp, actor, text) for actor, (stamp, text) in self.held.items()), reverse=True)
        return [text for _, _, text in ranked]

    def texts(self) -> Iterable[bytes]:
        return [text for _, text in self.held.values()]

    def check(self) -> None:
        super().check()
        if not covers(self.seen, self._dots()):
            raise ValueError("expected the vector to cover every sibling")
        if GONE in self.texts():
            raise ValueError("expected no removed value among the siblings")


class CustomMergeRegister(MVRegister, frozen=True, array_like=True, tag=9):
    """Multi-value register with the name of a merge function. Of two concurrent names, the higher wins entirely."""

    policy: ClassVar[StatePolicy] = "custom"
    name: str = ""

    def merge(self, other: Self) -> Self:
        if self.name != other.name:
            return self if self.name > other.name else other
        return super().merge(other)

    def check(self) -> None:
        super().check()
        if not self.name:
            raise ValueError("expected the name of a merge function beside the siblings")


EXISTS = ""
"""Sentinel element that tells an empty set from a missing one. No JSON text is empty."""

EXPECTED = 'expected {"add": [...], "remove": [...]} or one of the two for a set'


class ORSet(CausalState[Dots], frozen=True, array_like=True, tag=5):
    """Add-wins OR-set. `held` maps an element's JSON text to the dots of its additions, at least one."""

    policy: ClassVar[StatePolicy] = "set"

    def merge(self, other: Self) -> Self:
        held: dict[str, Dots] = {}
        for element in self.held.keys() | other.held.keys():
            dots = surviving(self.held.get(element, {}), self.seen, other.held.get(element, {}), other.seen)
            if dots:
                held[element] = dots
        return type(self)(join(self.seen, other.seen), held)._pruned(self, other)

    def _holders(self) -> set[Actor]:
        return set[Actor]().union(*self.held.values())

    def _without_copies(self, idle: set[Actor]) -> dict[str, Dots]:
        def needed(dots: Dots) -> Dots:
            newest = max(dots.values())
            return {actor: stamp for actor, stamp in dots.items() if actor not in idle or stamp == newest}

        return {element: dots if len(dots) == 1 else needed(dots) for element, dots in self.held.items()}

    def write(self, value: Json, by: Write) -> Self:
        added, removed = _changes(value)
        dot = {by.actor: by.stamp}
        held = {element: dots for element, dots in self.held.items() if element not in removed}
        return type(self)({**self.seen, **dot}, held | dict.fromkeys([EXISTS, *added], dot))._pruned(self)

    def read(self) -> Json:
        return [decode_value(text) for text in sorted(self.texts())]

    def texts(self) -> Iterable[bytes]:
        return [element.encode() for element in self.held if element != EXISTS]

    def check(self) -> None:
        super().check()
        for dots in self.held.values():
            if not dots or not covers(self.seen, dots):
                raise ValueError("expected the vector to cover the dots of every element, and each to have one")


def _changes(value: Json) -> tuple[set[str], set[str]]:
    if isinstance(value, dict) and value and value.keys() <= {"add", "remove"}:
        added, removed = value.get("add", []), value.get("remove", [])
        if isinstance(added, list) and isinstance(removed, list):
            return {encode_value(item).decode() for item in added}, {encode_value(item).decode() for item in removed}
    raise InvalidInputError(f"{EXPECTED}, got {value!r:.80}")


def join(a: VersionVector, b: VersionVector) -> VersionVector:
    """Return the pointwise maximum of two version vectors."""
    return a | {actor: stamp for actor, stamp in b.items() if stamp > a.get(actor, 0)}


def covers(seen: VersionVector, dots: Dots) -> bool:
    """Return True if the version vector includes all the dots."""
    return all(stamp <= seen.get(actor, 0) for actor, stamp in dots.items())


def surviving(a: Dots, seen_by_a: VersionVector, b: Dots, seen_by_b: VersionVector) -> Dots:
    """Return the dots that survive a merge: those both sides have, and those the other side never saw.

    A dot that the other side saw and no longer has was removed there. Almeida, Shoker, Baquero 2018, "Delta State
    Replicated Data Types", section 7 (causal data types).
    """
    kept = {actor: s for actor, s in a.items() if b.get(actor) == s or s > seen_by_b.get(actor, 0)}
    for actor, s in b.items():
        if s > seen_by_a.get(actor, 0):
            kept[actor] = max(s, kept.get(actor, 0))
    return kept
