"""The hub's side of a write's `Window`. `keys/write_order.py` has the writer's side, and the reasons."""

from mpreg_client.wire.services import Window

STAMPS_PER_MS = 1 << 16

LEAD_MS_MAX = 3_600_000
"""A writer's floor that is further ahead of the hub's time came from a wrong clock, and is ignored."""


class LateWriteError(Exception):
    """A write missed its window, and did nothing. `stamp` is what it had to follow. No program sees this."""

    def __init__(self, stamp: int) -> None:
        self.stamp = stamp


def place_in(window: Window | None, newest: int, wall_ms: int) -> int:
    """Return the stamp that a write must follow. Raises `LateWriteError` if the key's `newest` or the time is later."""
    if window is None:
        return 0
    if (reached := max(newest, wall_ms * STAMPS_PER_MS)) >= window.until:
        raise LateWriteError(reached)
    return window.after if window.after <= (wall_ms + LEAD_MS_MAX) * STAMPS_PER_MS else 0
