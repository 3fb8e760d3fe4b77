"""Changes to an input that keep its form: values inside a message of msgpack, or inside JSON.

A fuzzer that only changes bytes seldom gets past the decoder of a message.
"""

import json
from contextlib import suppress
from random import Random
from typing import Any

import msgspec

VALUES: tuple[Any, ...] = (
    0, 1, -1, 255, 2**31, 2**53, 2**63 - 1, -(2**63), 2**64 - 1, 0.5, -1.0, 1e308, float("inf"), float("nan"),
    "", "\0", "x" * 63, "x" * 300, "é" * 40, "a/b", "#", "*.#", "us-east-1", "us-east-1-c1", "local:us-east-1",
    b"", b"\0", b"\xff" * 64, b"{}", None, True, False, [], {}, [[]] * 40,
)  # fmt: skip

_ERRORS = (msgspec.MsgspecError, ValueError, TypeError, OverflowError, RecursionError)


def mutated(data: bytes, rng: Random) -> bytes | None:
    """The input with one to three other values; None if it is no message, or would be none."""
    for skipped in (1, 0):
        with suppress(*_ERRORS):
            value = msgspec.msgpack.decode(data[skipped:])
            if isinstance(value, list | dict):
                return data[:skipped] + msgspec.msgpack.encode(_changed(value, rng))
    head, line, text = data.rpartition(b"\n")
    with suppress(*_ERRORS):
        return head + line + json.dumps(_changed(json.loads(text), rng), default=str).encode()
    return None


def _changed(value: Any, rng: Random) -> Any:
    for _ in range(rng.choice((1, 1, 2, 3))):
        value = _other(value, rng)
    return value


def _other(value: Any, rng: Random) -> Any:
    """One value within is another one, is gone, or is there twice."""
    if isinstance(value, bytes) and rng.random() < 0.7:  # it may hold a message itself
        return mutated(value, rng) or rng.choice(VALUES)
    if isinstance(value, dict) and value and rng.random() < 0.9:
        key = rng.choice(list(value))
        return {**value, key: _other(value[key], rng)}
    if isinstance(value, list) and value and rng.random() < 0.95:
        inside = [at for at, each in enumerate(value) if isinstance(each, list | dict)]  # the body, not the envelope
        at = rng.choice(inside) if inside and rng.random() < 0.7 else rng.randrange(len(value))
        chance = rng.random()
        middle = [] if chance < 0.05 else [value[at]] * rng.choice((2, 3, 50)) if chance < 0.1 else None
        return [*value[:at], *([_other(value[at], rng)] if middle is None else middle), *value[at + 1 :]]
    if isinstance(value, int) and rng.random() < 0.4:
        return value + rng.choice((-1, 1, 1_000, -1_000))
    return rng.choice(VALUES)
