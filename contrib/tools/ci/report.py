"""The tables of a plan and of a run."""

import shlex
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence

from ci.checks import Check, Stage, Suite, by_stage, expected_s
from ci.execution import Result
from ci.failures import Failures
from ci.plan import Plan, whole_files

STALE_FACTOR, STALE_EXTRA_S = 1.5, 30
"""A test file or stage that takes this many times its expected duration, and so much longer, is named in the report."""


def minutes(seconds: float) -> str:
    return "{}:{:02}".format(*divmod(round(seconds), 60))


def _table(rows: Sequence[Sequence[str]]) -> Iterator[str]:
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    for row in rows:
        yield "  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip()


def _reasons(plan: Plan, stage: Stage) -> str:
    counts = Counter(reason for check, reason in plan.reasons.items() if check.stage is stage)
    return ", ".join(f"{reason} ({count})" if stage.files else reason for reason, count in counts.items())


def of_plan(plan: Plan) -> Iterator[str]:
    """Each check of a plan, and those of the change that did not fit."""
    rows = [(reason, minutes(check.seconds), str(check)) for check, reason in plan.reasons.items()]
    rows += [("over budget", minutes(check.seconds), str(check)) for check in plan.over_budget]
    yield from _table([("selected by", "takes", "check"), *rows])
    yield f"\nThe run should take {minutes(expected_s(plan.reasons))}. A stage's workers share its files."


def _cases(result: Result) -> str:
    if result.missing:
        return f"needs {' and '.join(result.missing)}"
    outcomes = Counter(case["outcome"] for case in result.cases)
    counts = [f"{count} {outcome}" for outcome, count in outcomes.most_common()]
    if result.lacks_cases:
        counts.append("others did not run" if counts else "none reported")
    return ", ".join(counts)


def of_stages(plan: Plan | None, results: Sequence[Result]) -> Iterator[str]:
    """The stages of a run. A repetition of failures has no plan."""
    rows = [("stage", "result", "time", "expected", "selected by", "cases")]
    for result in results:
        stage = result.job.stage
        rows.append(
            (
                stage.name,
                result.verdict,
                minutes(result.seconds),
                minutes(result.job.expected_s) if plan else "",
                _reasons(plan, stage) if plan else "failure",
                _cases(result),
            )
        )
    verdict = "passed" if all(result.is_good for result in results) else "FAILED"
    taken_s, planned_s = sum(it.seconds for it in results), sum(it.job.expected_s for it in results)
    yield from _table([*rows, ("total", verdict, minutes(taken_s), minutes(planned_s) if plan else "", "", "")])
    yield ""


def of_selection(suite: Suite, plan: Plan) -> Iterator[str]:
    """How a plan came about, and what it leaves out."""
    yield plan.title
    if left := [check for check in suite.checks if check not in plan.reasons]:
        yield f"Left out, for {minutes(expected_s(left))} in all: {_summary(left)}. --all runs everything."
    if plan.over_budget:
        yield (
            f"Of these, the following belong to the change, but did not fit into the budget: "
            f"{_summary(plan.over_budget)}. --plan lists them, and --minutes raises the budget."
        )
    if unrecorded := [check for check in suite.checks if not check.is_recorded]:
        yield f"No duration is recorded for {_summary(unrecorded)}. To record them: .ci/run --record"


def of_delays(plan: Plan, results: Sequence[Result]) -> Iterator[str]:
    """The test files and stages that have outgrown their records."""
    taken_s: dict[str, float] = {}
    for result in (it for it in results if it.verdict == "passed"):
        files = {file: sum(case["seconds"] for case in cases) for file, cases in result.by_file().items()}
        taken_s |= files or {result.job.stage.name: result.seconds}
    recorded_s = {check.file or check.stage.name: check.seconds for check in whole_files(plan.reasons)}
    if late := [name for name in taken_s if taken_s[name] > STALE_FACTOR * recorded_s[name] + STALE_EXTRA_S]:
        yield f"Some checks took much longer than recorded. If they have grown: .ci/run --record {shlex.join(late)}"


def of_failures(results: Sequence[Result], failures: Failures) -> Iterator[str]:
    for result in results:
        yield from (f"FLAKY {case}" for case in result.ids("flaky"))
        yield from (f"FAILED {case}" for case in result.ids("failed"))
        if result.failed_environments:
            yield f"FAILED tox -e {','.join(result.failed_environments)}, in the stage {result.job.stage.name}"
    for file in sorted(failures.gone):
        yield f"{file} was to run again, but no longer exists. If it was moved: .ci/run NEW_PATH"
    if stages := ", ".join(dict.fromkeys(job.stage.name for job in failures.jobs())):
        yield f"Not passed, in this run or an earlier one: {stages}. To run only those checks: .ci/run --failed"
    elif not results:
        yield "There is nothing to run again."


def _summary(checks: Iterable[Check]) -> str:
    """The stages, each with the number of its test files and shards."""
    stages = by_stage(checks).items()
    return ", ".join(f"{stage.name} ({len(own)})" if stage.files else stage.name for stage, own in stages)
