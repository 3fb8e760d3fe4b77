"""Fits checks into the budget. A plan depends only on the files, the history and the recorded durations."""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Literal, get_args

from ci.checks import Check, Suite, by_stage, expected_s
from ci.relevance import Related

Part = Literal["always", "change", "rotation"]
PARTS: tuple[Part, ...] = get_args(Part)


@dataclass(frozen=True)
class Plan:
    """The checks of a run, each with the reason for it. `over_budget` has those of the change that did not fit."""

    title: str
    reasons: dict[Check, str]
    over_budget: Sequence[Check] = ()


def cut(checks: Iterable[Check], limit_s: float) -> list[list[Check]]:
    """Cut checks into pieces of at most `limit_s`, in their order. A piece is longer only if its first check is."""
    pieces: list[list[Check]] = []
    for check in checks:
        if pieces and expected_s([*pieces[-1], check]) <= max(limit_s, expected_s(pieces[-1])):
            pieces[-1].append(check)
        else:
            pieces.append([check])
    return pieces


def slices(suite: Suite) -> list[list[Check]]:
    """The rotation. Each check that does not always run is in one slice.

    A stage's checks are sorted by their length, so that no worker idles beside a long one.
    """
    stages = by_stage(check for check in suite.checks if not check.stage.always).values()
    return cut((check for own in stages for check in sorted(own, key=lambda check: -check.seconds)), suite.slice_s)


def of_commit(suite: Suite, number: int, related: Related, parts: Collection[Part] = PARTS) -> Plan:
    """The run of a commit.

    The change gets the time that the other two parts leave, also if only some of the parts are to run. Its stages
    get the first half of that time, its tests the rest, and its stages again what the tests leave.
    """
    rotation = slices(suite)
    turn = number % len(rotation)
    always = [check for check in suite.checks if check.stage.always]
    taken = dict.fromkeys([suite.install, *always, *rotation[turn]])

    def take(checks: Iterable[Check], limit_s: float) -> None:
        for check in checks:
            if check not in taken and expected_s([*taken, check]) <= limit_s:
                taken[check] = None

    take(related.stages, (expected_s(taken) + suite.run_s) / 2)
    take(related.tests, suite.run_s)
    take(related.stages, suite.run_s)
    of_change = dict.fromkeys([*related.stages, *related.tests])
    chosen = {"always": always, "change": [it for it in of_change if it in taken], "rotation": rotation[turn]}
    reasons: dict[Check, str] = {suite.install: "always"}
    for part in PARTS:
        for check in chosen[part] if part in parts else ():
            reasons.setdefault(check, part)
    over_budget = [check for check in of_change if check not in taken and "change" in parts]
    return Plan(f"Commit number {number} has slice {turn + 1} of {len(rotation)}.", reasons, over_budget)


def parts_of_all(suite: Suite) -> list[list[Check]]:
    """All checks, in parts that each fit into the budget of a run."""
    return cut(suite.checks, suite.run_s - expected_s([suite.install]))


def of_checks(suite: Suite, title: str, checks: Iterable[Check]) -> Plan:
    return Plan(title, {suite.install: "always"} | dict.fromkeys(checks, "named"))


def whole_files(checks: Iterable[Check]) -> list[Check]:
    """One check for all shards of a file."""
    files: dict[tuple[str, str], Check] = {}
    for check in checks:
        key = check.stage.name, check.file
        before_s = files[key].seconds if key in files else 0
        files[key] = replace(check, index=0, shards=1, seconds=before_s + check.seconds)
    return list(files.values())
