"""Policies that keep one value of several: the last written, the first written, the one decided."""

from collections.abc import Iterable
from typing import ClassVar, Self

from msgspec import Struct
from msgspec.structs import astuple

from mpreg_core.api.messages import Json
from mpreg_core.api.state import StatePolicy
from mpreg_core.errors import ConflictError
from mpreg_core.frames.numbers import Natural
from mpreg_node.crdt.clock import Stamp
from mpreg_node.crdt.value import GONE, State, Write, decode_value, encode_value

LAPSED: str = ""
"""Who removes a value whose lease ended. It is below all ids: a write with the same stamp wins."""


class Register(Struct, frozen=True, order=True, array_like=True, gc=False):
    """A value's text (`GONE` when removed) with the write that put it there.

    The order is by time. The writer's id and the text only part what would else be equal.
    """

    stamp: Stamp = 0
    node: str = ""
    text: bytes = GONE


class Lease(Struct, frozen=True, array_like=True, gc=False):
    """What ends a value by itself: a time, or the end of its holder's life as a member of a pool, or either.

    `expires_ms` is wall-clock milliseconds, 0 for never; `pool` is empty when the value outlives its holder.
    `started_ms` names the holder's life, as `Member.started_ms` does. `ttl_ms` is the same time as a duration, 0 for
    none: whoever ends a decided key measures it by a clock of its own.
    """

    holder: str
    started_ms: int
    expires_ms: Natural = 0
    pool: str = ""
    ttl_ms: Natural = 0


class OneWrite(State, frozen=True, array_like=True):
    """One write of all: the policies differ in which one."""

    register: Register = Register()

    def alive(self) -> bool:
        return self.register.text != GONE

    def stamp(self) -> int:
        return self.register.stamp

    def read(self) -> Json:
        return decode_value(self.register.text)

    def texts(self) -> Iterable[bytes]:
        return (self.register.text,)


class Last(OneWrite, frozen=True, array_like=True, tag=1):
    """`last_write_wins`: the write with the highest stamp. A removal is a write like others: a newer write revives.

    A `lease` belongs to the write that brought it.
    """

    policy: ClassVar[StatePolicy] = "last_write_wins"
    lease: Lease | None = None

    def merge(self, other: Self) -> Self:
        return self if self._order() >= other._order() else other

    def _order(self) -> tuple[object, ...]:
        return (self.register, astuple(self.lease) if self.lease is not None else ())

    def lapse(self) -> Self:
        """What is left when the lease ended: the same at every replica, and older than any later write."""
        return type(self)(Register(self.register.stamp + 1, LAPSED, GONE))

    def has_lapsed(self) -> bool:
        """True if a lease's end removed the value, and nobody."""
        return self.register.node == LAPSED

    def write(self, value: Json, by: Write) -> Self:
        return type(self)(Register(by.stamp, by.node, encode_value(value)))

    def erase(self, by: Write) -> Self:
        return type(self)(Register(by.stamp, by.node, GONE))


class First(OneWrite, frozen=True, array_like=True, tag=2):
    """`first_write_wins`: the write with the lowest stamp; later ones change nothing and see the first one's value."""

    policy: ClassVar[StatePolicy] = "first_write_wins"

    def merge(self, other: Self) -> Self:
        if not (self.alive() and other.alive()):
            return self if self.alive() else other
        return self if self.register <= other.register else other

    def write(self, value: Json, by: Write) -> Self:
        return self if self.alive() else type(self)(Register(by.stamp, by.node, encode_value(value)))

    def check(self) -> None:
        super().check()
        if not self.alive() and self != type(self)():
            raise ValueError("expected no stamp or node beside a removed first write")


class Decision(State, frozen=True, array_like=True, tag=7):
    """`consensus`: what the engine decided last, by the index of the decision. Only a decision writes or removes it.

    A `lease` belongs to the decision that brought it. `renewed` is the index of the last decision that only said that
    the holder lives; it changes nothing that users see.
    """

    policy: ClassVar[StatePolicy] = "consensus"
    index: Natural = 0
    proposal: str = ""
    text: bytes = GONE
    lease: Lease | None = None
    renewed: Natural = 0

    def merge(self, other: Self) -> Self:
        return self if self._order() >= other._order() else other

    def _order(self) -> tuple[object, ...]:
        lease = astuple(self.lease) if self.lease is not None else ()
        return (self.newest, self.proposal, self.text, lease, self.index)

    @property
    def newest(self) -> int:
        """The index of the last decision about the key."""
        return self.renewed if self.renewed > self.index else self.index

    def write(self, value: Json, by: Write) -> Self:
        raise ConflictError("only a decision changes the key: write it with consistency=linearizable")

    def erase(self, by: Write) -> Self:
        raise ConflictError("only a decision removes the key: delete it with consistency=linearizable")

    def alive(self) -> bool:
        return self.text != GONE

    def read(self) -> Json:
        return decode_value(self.text)

    def texts(self) -> Iterable[bytes]:
        return (self.text,)


def holder_of(state: State | None) -> str:
    """The node that took a key with a lease, by a decision. Empty if the key has no such lease."""
    if not isinstance(state, Decision) or state.lease is None or not state.alive():
        return ""
    return state.lease.holder
