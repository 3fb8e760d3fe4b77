"""Interface of the state-based CRDTs, and the canonical JSON encoding of the values in them."""

from collections.abc import Iterable
from typing import ClassVar, Self

import msgspec
from msgspec import Struct

from mpreg_client.values.encoding import check_plain, may_hold_nan
from mpreg_core import limits
from mpreg_core.api.messages import Json
from mpreg_core.api.state import StatePolicy
from mpreg_core.errors import InvalidInputError
from mpreg_node.crdt.clock import Actor

NESTING_MAX = 64
"""Greatest nesting depth of lists and objects in a value."""

ENTRY_BYTES_MAX = 1024
"""More than a CRDT keeps about one writer."""

GONE = b""
"""Text of a removed value. No JSON text is empty."""

_canonical = msgspec.json.Encoder(order="deterministic").encode
_FLAT = frozenset((str, int, bool, type(None)))


class Write(Struct, frozen=True, gc=False):
    """One write: its stamp, above all stamps the state holds, and who makes it."""

    stamp: int
    node: str
    actor: Actor


class State(Struct, frozen=True, array_like=True):
    """A state-based CRDT: one key's state under one policy. The default instance is the bottom, with no writes.

    `merge` is commutative, associative and idempotent, so replicas that saw the same writes converge, in any order of
    delivery. Equal states have equal encodings.
    """

    policy: ClassVar[StatePolicy]

    def merge(self, other: Self) -> Self:
        """Return the least upper bound of both states."""
        raise NotImplementedError

    def write(self, value: Json, by: Write) -> Self:
        """Return the state after a local write, perhaps self. Raises `InvalidInputError`."""
        raise NotImplementedError

    def erase(self, by: Write) -> Self:
        """Return the tombstone of this state. A CRDT without one returns the bottom, and the key begins a new epoch."""
        return type(self)()

    def alive(self) -> bool:
        """False when nothing was written, or all of it was removed."""
        raise NotImplementedError

    def stamp(self) -> int:
        """The newest stamp inside; 0 if the policy keeps none."""
        return 0

    def read(self) -> Json:
        """The value, when alive."""
        raise NotImplementedError

    def siblings(self) -> list[Json]:
        """Values that were written concurrently with the one `read` gives."""
        return []

    def texts(self) -> Iterable[bytes]:
        """Every value's text inside, for `check`."""
        return ()

    def check(self) -> None:
        """Raises `ValueError` for a state that no honest node makes. For states that came from outside."""
        for text in self.texts():
            if text != GONE and nesting(decode_value(text), text) > NESTING_MAX:
                raise ValueError(f"expected at most {NESTING_MAX} levels in a value, got more")


def writers_kept() -> int:
    """Return the number of newest writers whose entries a CRDT never compacts: 256."""
    return max(1, limits.ITEM_BYTES_MAX // ENTRY_BYTES_MAX)


def is_nearly_full(state: State, entries: int) -> bool:
    """True if a state with this number of writer entries takes over 7/8 of a version's size limit."""
    return entries > writers_kept() and 8 * len(msgspec.msgpack.encode(state)) > 7 * limits.ITEM_BYTES_MAX


def encode_value(value: Json) -> bytes:
    """The canonical text of a value: equal values, equal bytes. Raises `InvalidInputError`."""
    try:
        text = _canonical(value)
        if type(value) in _FLAT:
            return text
        check_plain(value, b"null" in text and may_hold_nan(value), [])
    except (TypeError, ValueError, OverflowError, RecursionError, msgspec.MsgspecError) as error:
        raise InvalidInputError(f"expected a JSON value, got one that cannot be encoded: {error}") from None
    if nesting(value, text) > NESTING_MAX:
        raise InvalidInputError(f"expected a value of at most {NESTING_MAX} levels, got a deeper one")
    return text


def decode_value(text: bytes) -> Json:
    """The value of a text. Raises `msgspec.DecodeError` or `RecursionError`."""
    value: Json = msgspec.json.decode(text)
    return value


def nesting(value: Json, text: bytes) -> int:
    """Return the nesting depth of a value, or an upper bound that is within `NESTING_MAX`."""
    bound = text.count(b"[") + text.count(b"{")
    if bound <= NESTING_MAX:
        return bound
    levels, row = 0, [value]
    while row := [item for item in row if isinstance(item, dict | list | tuple)]:
        levels += 1
        if levels > NESTING_MAX:
            break
        row = [child for item in row for child in (item.values() if isinstance(item, dict) else item)]
    return levels
