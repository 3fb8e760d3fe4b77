"""Compaction of tombstones: the rules that all consensus engines share. `mpreg_core.Horizon` has the contract."""

from collections.abc import Collection
from statistics import median_low

from msgspec import Struct, msgpack

from mpreg_core import STATE_BYTES_MAX, STATE_KEYS_MAX, Horizon, Proposal
from mpreg_core.frames.codec import DECODE_ERRORS

COMPACTION_KEY = "\0compaction"
"""The engine's own key. The value of its last decision begins with the horizon, so the next engine can take it over."""

TOMBSTONES_MIN = 8_192
TOMBSTONES_MAX = 25_000
"""Tombstones that trigger a compaction. With many live keys it costs more, so the threshold rises to the maximum."""

ENGINE_KEYS_MAX = STATE_KEYS_MAX * 5 // 4
ENGINE_BYTES_MAX = 2 * STATE_BYTES_MAX
"""The bounds of an engine are above those of the store, which refuses a write first, and says why."""


class _Value(Struct, array_like=True):
    horizon: Horizon


_values = msgpack.Decoder(_Value)


def encode_horizon(horizon: Horizon) -> bytes:
    """The value of a decision of `COMPACTION_KEY`."""
    return msgpack.encode(_Value(horizon))


def read_horizon(value: bytes) -> Horizon | None:
    """The horizon in the value of a decision of `COMPACTION_KEY`; None if there is none."""
    try:
        return _values.decode(value).horizon
    except DECODE_ERRORS:
        return None


def is_compaction_due(tombstones: int, keys: int) -> bool:
    """True if so many of an engine's keys are removed that it should forget some."""
    return tombstones >= min(max(TOMBSTONES_MIN, keys // 4), TOMBSTONES_MAX)


def begun_at(horizon: Horizon, wall_ms: int) -> Horizon:
    """The horizon of an engine with voters whose memory begins at this time at the earliest.

    Before its bootstrap, the time is 0. The engine then has no origin.
    """
    oldest = max(horizon.oldest, wall_ms)
    return Horizon(oldest, horizon.floor, origin=oldest if wall_ms else horizon.origin)


def next_horizon(horizon: Horizon, tombstones: Collection[int]) -> Horizon:
    """The horizon that covers the older half of the tombstones with these indexes.

    A wrong clock gives some decisions an index far ahead. The median keeps the floor from following them.
    """
    if not tombstones:
        return horizon
    return Horizon(horizon.oldest, max(horizon.floor, median_low(tombstones)) + 1, horizon.origin)


def overtaken_at(proposal: Proposal, newest: int, horizon: Horizon) -> int:
    """The index with which a proposal is rejected; 0 if its condition holds. `newest` is 0 for a key not held."""
    if proposal.after is None:
        return 0
    if newest:
        return newest if proposal.after < newest else 0
    return horizon.floor if horizon.covers(proposal.after) and not proposal.or_absent else 0
