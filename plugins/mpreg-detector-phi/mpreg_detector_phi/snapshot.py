"""The detector's status for operators, traces and checkers."""

from msgspec import Struct


class Counts(Struct):
    """Counters since the start."""

    heartbeats: int = 0
    answers: int = 0
    answers_by_stream: int = 0
    answers_late: int = 0
    doubts: int = 0
    refusals: int = 0
    accusations: int = 0
    strangers: int = 0
    pauses: int = 0


class PhiSnapshot(Struct, frozen=True):
    """Counters and sizes. `phi_max` is the highest phi of a watched member, capped to be finite in JSON."""

    present: int
    watched: int
    suspects: int
    failed: int
    phi_max: float
    quiet: bool
    timers: int
    suspicions: int
    withdrawn: int
    convictions: int
    stale: int
    counts: dict[str, int]
