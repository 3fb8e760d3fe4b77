"""The numbering of an engine's records across restarts (`ConsensusEngine`, `on_loss`)."""

_RECORDS_PER_MS = 1_000


def first_position(wall_ms: int) -> int:
    """Return the starting position of a journal that is created at this time.

    It follows the clock, so it is above all positions of a journal that this node may have lost.
    """
    return wall_ms * _RECORDS_PER_MS
