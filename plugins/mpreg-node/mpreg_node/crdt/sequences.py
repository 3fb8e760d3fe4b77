"""RGA (replicated growable array), the CRDT of the policy `sequence`.

Roh et al. 2011, "Replicated abstract data types". An element follows the element that it was inserted after. Elements
with the same predecessor are ordered newest first, so concurrent insertions do not interleave. A removed element stays
as a tombstone, because others refer to it. A write gives the whole list, and its diff against the current list is the
edit.
"""

from collections.abc import Iterable
from difflib import SequenceMatcher
from typing import ClassVar, Self

from msgspec import Struct

from mpreg_core.api.messages import Json
from mpreg_core.api.state import StatePolicy
from mpreg_core.errors import InvalidInputError
from mpreg_node.crdt.clock import Actor, Stamp
from mpreg_node.crdt.value import GONE, State, Write, decode_value, encode_value

COMPARED_MAX = 200
"""The changed middle of a list is diffed up to this length. A longer one is replaced as a whole."""

type ElementId = tuple[Stamp, int, Actor]
"""Stamp of the inserting write, sequence number within that write, and actor."""

START: ElementId = (0, 0, "")


class Element(Struct, frozen=True, array_like=True):
    """An element: its id, its predecessor's id, and its JSON text, which is `GONE` in a tombstone."""

    id: ElementId
    after: ElementId
    text: bytes


class RGA(State, frozen=True, array_like=True, tag=8):
    """`elements` are sorted by id and include tombstones. `written` is the last write's stamp, 0 for none."""

    policy: ClassVar[StatePolicy] = "sequence"
    written: Stamp = 0
    elements: tuple[Element, ...] = ()

    def merge(self, other: Self) -> Self:
        elements = {element.id: element for element in self.elements}
        for element in other.elements:
            held = elements.get(element.id)
            if held is None or held.text != GONE:  # removed for one is removed for all
                elements[element.id] = element
        return type(self)(max(self.written, other.written), _sorted(elements))

    def write(self, value: Json, by: Write) -> Self:
        if not isinstance(value, list):
            raise InvalidInputError(f"expected a list for a sequence, got {value!r:.80}")
        wanted = [encode_value(item) for item in value]
        shown = self._shown()
        elements = {element.id: element for element in self.elements}
        number = 0
        for first, last, texts in _edits([element.text for element in shown], wanted):
            for element in shown[first:last]:
                elements[element.id] = Element(element.id, element.after, GONE)
            after = shown[first - 1].id if first else START
            for text in texts:
                number += 1
                after, previous = (by.stamp, number, by.actor), after
                elements[after] = Element(after, previous, text)
        return type(self)(by.stamp, _sorted(elements))

    def alive(self) -> bool:
        return self.written > 0

    def stamp(self) -> int:
        return self.written

    def read(self) -> Json:
        return [decode_value(element.text) for element in self._shown()]

    def texts(self) -> Iterable[bytes]:
        return [element.text for element in self.elements]

    def check(self) -> None:
        super().check()
        known, last = {START}, START
        for element in self.elements:
            if element.id <= last or element.after not in known or element.id[0] > self.written:
                raise ValueError("expected elements in the order of their ids, each behind an older one")
            known.add(element.id)
            last = element.id

    def _shown(self) -> list[Element]:
        """Return the live elements in list order: depth first, newest successor first."""
        successors: dict[ElementId, list[Element]] = {}
        for element in self.elements:  # oldest first, so the newest is on top of the stack
            successors.setdefault(element.after, []).append(element)
        found, waiting = [], successors.get(START, []).copy()
        while waiting:
            element = waiting.pop()
            if element.text != GONE:
                found.append(element)
            waiting += successors.get(element.id, ())
        return found


def _sorted(elements: dict[ElementId, Element]) -> tuple[Element, ...]:
    return tuple(elements[at] for at in sorted(elements))


def _edits(before: list[bytes], after: list[bytes]) -> list[tuple[int, int, list[bytes]]]:
    """Return the diff of two lists as (start, end, replacement), with indexes into `before`."""
    shorter = min(len(before), len(after))
    head = next((at for at in range(shorter) if before[at] != after[at]), shorter)
    left = shorter - head
    tail = next((at for at in range(left) if before[-1 - at] != after[-1 - at]), left)
    old, new = before[head : len(before) - tail], after[head : len(after) - tail]
    if not old and not new:
        return []
    if len(old) > COMPARED_MAX or len(new) > COMPARED_MAX:
        return [(head, head + len(old), new)]
    return [
        (head + first, head + last, new[begin:end])
        for kind, first, last, begin, end in SequenceMatcher(None, old, new, autojunk=False).get_opcodes()
        if kind != "equal"
    ]
