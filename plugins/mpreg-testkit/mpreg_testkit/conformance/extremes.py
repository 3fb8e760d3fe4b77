"""Hostile values: messages at the edges of their types, and how large a machine is."""

import gc
import sys
from collections.abc import Iterator, Sequence
from functools import cache
from random import Random
from types import FunctionType, ModuleType
from typing import Any

import msgspec
from msgspec import Struct, inspect

from mpreg_core import Item, NodeId
from mpreg_node.kernel.item_store import make_stamp

PER_MESSAGE = 600
DEPTH_MAX = 4
MESSAGES = 8
"""So few keys of invented messages that a machine soon remembers all of them."""

_INTS = (0, 1, -1, 2**31, 2**53, 2**63 - 1, -(2**63), 2**64 - 1, 255)
_TEXTS = ("", "n01", "nobody", "x" * 63, "x" * 4096, "\x00", "a/b", "é" * 40)
_BYTES = (b"", b"\x00", b"\xff" * 64, b"{}", b"\x00" * 8192)


def hostile_messages(
    kinds: Sequence[type[Struct]], known: Sequence[NodeId], seed: int
) -> Iterator[tuple[NodeId, Struct]]:
    """Generate decodable messages with extreme values, from members, strangers and the node itself."""
    rng = Random(f"hostile/{seed}")
    for kind in kinds:
        info = inspect.type_info(kind)
        for _ in range(PER_MESSAGE):
            try:
                # decode it as a node does: a machine never gets an invalid message
                sender = rng.choice((*known, f"s{rng.randrange(10**9)}", f"s{rng.randrange(10**9)}"))
                yield sender, msgspec.convert(_value(info, rng, 0), kind, from_attributes=True)
            except msgspec.ValidationError, ValueError, OverflowError:
                continue


def _value(kind: inspect.Type, rng: Random, depth: int) -> Any:
    match kind:
        case inspect.StructType():
            values = [_value(field.type, rng, depth + 1) for field in kind.fields]
            return _made(kind, _news(rng, values) if kind.cls is Item and rng.random() < 0.5 else values)
        case inspect.UnionType():
            return _value(rng.choice(kind.types), rng, depth + 1)
        case inspect.IntType():
            return rng.choice(_ints(kind.ge, kind.gt, kind.le, kind.lt))
        case inspect.FloatType():
            return rng.choice((0.0, -1.0, 1e308, 1e-308, 0.5))
        case inspect.StrType():
            longest = kind.max_length if kind.max_length is not None else 4096
            return rng.choice(_TEXTS)[:longest]
        case inspect.BytesType():
            return rng.choice(_BYTES)
        case inspect.BoolType():
            return rng.random() < 0.5
        case inspect.LiteralType():
            return rng.choice(kind.values)
        case inspect.ListType() | inspect.VarTupleType() | inspect.SetType() | inspect.FrozenSetType():
            count = 0 if depth > DEPTH_MAX else rng.choice((0, 1, 3, 40))
            return [_value(kind.item_type, rng, depth + 1) for _ in range(count)]
        case inspect.TupleType():
            return [_value(item, rng, depth + 1) for item in kind.item_types]
        case inspect.DictType():
            count = 0 if depth > DEPTH_MAX else rng.choice((0, 1, 20))
            return {
                _value(kind.key_type, rng, depth + 1): _value(kind.value_type, rng, depth + 1) for _ in range(count)
            }
        case inspect.Metadata():
            return _value(kind.type, rng, depth)
        case _:
            return None


def _news(rng: Random, values: list[Any]) -> list[Any]:
    """Give an item a valid stamp, so that `Replica.is_news` accepts it. Any sender can compute one."""
    key, payload = f"e/{rng.randrange(MESSAGES)}", rng.choice(_BYTES)
    _, _, _, origin, born_ms, priority, _ = values
    return [key, make_stamp(payload, key), payload, origin, born_ms, priority, False]


def _made(kind: inspect.StructType, values: list[Any]) -> Any:
    """As the wire carries it: an array with its tag, or an object."""
    if kind.array_like:
        return [kind.tag, *values] if kind.tag is not None else values
    named = dict(zip((field.encode_name for field in kind.fields), values, strict=True))
    return {kind.tag_field: kind.tag, **named} if kind.tag_field else named


@cache
def _ints(ge: int | None, gt: int | None, le: int | None, lt: int | None) -> Sequence[int]:
    """Those of the hostile numbers that are within the bounds of a field."""
    low = ge if ge is not None else (gt + 1 if gt is not None else -(2**63))
    high = le if le is not None else (lt - 1 if lt is not None else 2**64 - 1)
    return [value for value in _INTS if low <= value <= high] or [ge or 0]


def held_by(machine: Any, but: Sequence[Any] = ()) -> Iterator[Any]:
    """All that a machine holds, shared things once; classes, modules and functions left out, and what `but` names."""
    seen = {id(one) for one in but}
    waiting = [machine]
    while waiting:
        found = waiting.pop()
        if id(found) in seen or isinstance(found, type | ModuleType | FunctionType):
            continue
        seen.add(id(found))
        yield found
        waiting += gc.get_referents(found)
        if isinstance(found, dict):
            waiting += found  # `gc` leaves out keys that are text


def sizes(machine: Any) -> int:
    """The bytes of all that a machine holds."""
    return sum(sys.getsizeof(found) for found in held_by(machine))
