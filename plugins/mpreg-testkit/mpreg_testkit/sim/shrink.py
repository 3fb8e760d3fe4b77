"""Shrinks a fault schedule that violates an invariant to the faults that are needed for it."""

from collections.abc import Callable, Sequence
from dataclasses import replace

from mpreg_testkit.sim.faults import Fault, Schedule
from mpreg_testkit.sim.scenario import Plan, Run


def fewest[T](parts: Sequence[T], fails: Callable[[list[T]], bool], runs_max: int) -> list[T]:
    """The fewest parts with which a run still fails: halves are left out, then quarters, down to single ones.

    Delta debugging (Zeller 1999), with at most `runs_max` calls of `fails`.
    """
    kept, runs, size = list(parts), 0, max(1, len(parts) // 2)
    while size >= 1:
        start = 0
        while start < len(kept) and runs < runs_max:
            rest = kept[:start] + kept[start + size :]
            runs += 1
            if fails(rest):
                kept = rest
            else:
                start += size
        size //= 2
    return kept


def shrunk(plan: Plan, *, runs_max: int = 40) -> Schedule:
    """Return the fewest faults that still fail, each halved in length if possible, within `runs_max` runs."""
    runs = 0

    def breaks(faults: Sequence[Fault]) -> bool:
        nonlocal runs
        runs += 1
        return bool(faults) and not Run(replace(plan, faults=tuple(faults))).play().held

    kept = fewest(plan.faults, breaks, runs_max)
    for at, fault in enumerate(kept):
        shorter = Fault(fault.kind, fault.at_s, round(fault.for_s / 2, 3), fault.target, fault.amount)
        if runs < runs_max and breaks([*kept[:at], shorter, *kept[at + 1 :]]):
            kept[at] = shorter
    return tuple(kept)
