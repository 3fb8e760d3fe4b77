"""A second restore runs between two steps of the first, and may be interrupted.

A restore that is replaced must not report success.
"""

from collections.abc import Callable, Sequence
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

from swarm.federation import Federation, NodeHost, Violation
from swarm.restore import restore

REPLACED = "a later restore has replaced this one"
REPEAT = "run the same command again"


class Backup(NamedTuple):
    file: Path
    keys: dict[str, Any]


def restore_both(
    federation: Federation,
    backups: Sequence[Backup],
    keys_at: Callable[[NodeHost], dict[str, Any]],
    rng: Random,
    note: Callable[[str], None],
) -> Backup:
    """Restore two backups, in a random order and at random hubs. Return the one that has last reported success."""
    first, second = rng.sample(backups, 2)
    anchor, later = rng.choice(("begin", "end")), rng.randrange(3)  # the number of steps depends on the backup's size
    is_interrupted = rng.random() < 0.4
    steps: list[str] = []
    restored: list[Backup] = []
    faults: list[str] = []  # the first command would catch a violation that the second raises

    def run(backup: Backup, before: Callable[[str], None] = lambda step: None) -> None:
        hub = rng.choice(federation.deciders)
        what = f"the restore of {backup.file.name} at {hub.name}"
        failure = restore(hub, backup.file, before)
        note(f"{what} ends with {failure.strip() or 'success'}")
        if not failure:
            restored.append(backup)
            held = keys_at(hub)
            if wrong := sorted(
                key for key in held.keys() | backup.keys.keys() if held.get(key) != backup.keys.get(key)
            ):
                faults.append(f"{what} reports success, but {wrong[:5]} differ from that backup")
        elif before is not _interrupt and (REPLACED not in failure or REPEAT in failure):
            faults.append(f"{what}, beside another one, ends with {failure}")

    def run_second(step: str) -> None:
        if steps or step == anchor:
            steps.append(step)
            if len(steps) == later + 1:
                note(f"a second restore begins before the last of the steps {steps}")
                run(second, _interrupt if is_interrupted else lambda step: None)

    run(first, run_second)
    if is_interrupted:  # as both commands advise
        run(first)
    if faults or not restored:
        raise Violation("restore", "; ".join(faults) or "neither of two restores has succeeded")
    return restored[-1]


def _interrupt(step: str) -> None:
    if step == "end":
        raise InterruptedError
