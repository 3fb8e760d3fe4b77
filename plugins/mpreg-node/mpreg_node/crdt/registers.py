"""Single-value registers: last-write-wins (LWW register), first-write-wins, and the result of consensus."""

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
"""Writer id of the tombstone of an expired lease. It sorts below all ids, so a write with the same stamp wins."""


class Register(Struct, frozen=True, order=True, array_like=True, gc=False):
    """A value's text (`GONE` when removed) with the write that put it there.

    Registers are ordered by stamp. The writer's id and the text break ties.
    """

    stamp: Stamp = 0
    node: str = ""
    text: bytes = GONE


class Lease(Struct, frozen=True, array_like=True, gc=False):
    """Ends a value after a TTL, or when its holder's process run leaves a pool, or at the first of both."""

    holder: str
    started_ms: int
    """Identifies the holder's process run, as `Member.started_ms` does."""
    expires_ms: Natural = 0
    """Wall-clock expiry; 0 for never."""
    pool: str = ""
    """The pool that watches the holder. Empty if the value outlives its holder."""
    ttl_ms: Natural = 0
    """The expiry as a duration, 0 for none. Voters measure it on their own clocks."""


class SingleValueRegister(State, frozen=True, array_like=True):
    """Base of the registers that keep one write. Subclasses choose which."""

    register: Register = Register()

    def alive(self) -> bool:
        return self.register.text != GONE

    def stamp(self) -> int:
        return self.register.stamp

    def read(self) -> Json:
        return decode_value(self.register.text)

    def texts(self) -> Iterable[bytes]:
        return (self.register.text,)


class LWWRegister(SingleValueRegister, frozen=True, array_like=True, tag=1):
    """LWW register, `last_write_wins`: the highest stamp wins. A tombstone is a write, so a newer write replaces it.

    `lease` belongs to the winning write.
    """

    policy: ClassVar[StatePolicy] = "last_write_wins"
    lease: Lease | None = None

    def merge(self, other: Self) -> Self:
        return self if self._order() >= other._order() else other

    def _order(self) -> tuple[object, ...]:
        return (self.register, astuple(self.lease) if self.lease is not None else ())

    def lapse(self) -> Self:
        """Return the tombstone of an expired lease. All replicas derive the same, and any later write replaces it."""
        return type(self)(Register(self.register.stamp + 1, LAPSED, GONE))

    def has_lapsed(self) -> bool:
        """Return True if lease expiry removed the value, and not a user."""
        return self.register.node == LAPSED

    def write(self, value: Json, by: Write) -> Self:
        return type(self)(Register(by.stamp, by.node, encode_value(value)))

    def erase(self, by: Write) -> Self:
        return type(self)(Register(by.stamp, by.node, GONE))


class FWWRegister(SingleValueRegister, frozen=True, array_like=True, tag=2):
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
    """`consensus`: the last committed value; the highest index wins. Only a decision writes or removes it.

    `lease` belongs to that decision. `renewed` is the index of the last lease renewal, which users do not see as a
    change.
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
        raise ConflictError("the key is linearizable: leave out the consistency, or use another key")

    def erase(self, by: Write) -> Self:
        raise ConflictError("the key is linearizable: leave out the consistency")

    def alive(self) -> bool:
        return self.text != GONE

    def read(self) -> Json:
        return decode_value(self.text)

    def texts(self) -> Iterable[bytes]:
        return (self.text,)


def holder_of(state: State | None) -> str:
    """Return the node that holds the lease of a decided key, or an empty string."""
    if not isinstance(state, Decision) or state.lease is None or not state.alive():
        return ""
    return state.lease.holder
