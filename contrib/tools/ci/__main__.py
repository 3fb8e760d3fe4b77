"""The command line of `.ci/run`."""

import argparse
import fcntl
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path, PurePosixPath

from ci import history, report
from ci.checks import DURATIONS, Check, FileError, Suite, by_stage, load, write_durations
from ci.execution import WORK, Job, Result, execute, job_of, noting_interrupts
from ci.failures import Failures
from ci.plan import PARTS, Plan, of_checks, of_commit, parts_of_all, whole_files
from ci.relevance import related

ROOT = Path(__file__).resolve().parents[3]


class UsageError(Exception):
    """The command line cannot be carried out. The text says what to do."""


def parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog=".ci/run",
        description="Runs the checks that always run, those of the change, and a slice of the rest.",
        allow_abbrev=False,
    )
    parser.add_argument(
        "names",
        nargs="*",
        metavar="NAME",
        help=f"run only some of the parts {', '.join(PARTS)}; or only these stages, test files and folders",
    )
    parser.add_argument(
        "--base", metavar="COMMIT", help=f"where the change begins; default: {history.COMMITS} commits ago"
    )
    parser.add_argument("--minutes", type=float, metavar="N", help="the budget; default: that of .ci/stages.toml")
    parser.add_argument("--plan", action="store_true", help="list the checks, and run none")
    parser.add_argument("--all", action="store_true", help="run everything")
    parser.add_argument(
        "--part", type=int, metavar="K", help="with --all: run only this part, which fits into the budget"
    )
    parser.add_argument("--parts", action="store_true", help="with --all: print the number of parts")
    parser.add_argument(
        "--failed",
        action="store_true",
        help="run only what has failed and not passed since, and what the last run did not finish",
    )
    parser.add_argument(
        "--record",
        action="store_true",
        help="write the durations to .ci/durations.json: of the NAMEs, of --all, or else of what has none",
    )
    return parser


def check_options(options: argparse.Namespace) -> None:
    """Refuse an option that the others would make meaningless."""
    given = {name for name, value in vars(options).items() if value is not None and value is not False and value != []}
    if options.failed:
        mode, allowed = "--failed", {"failed"}
    elif options.record:
        mode, allowed = "--record", {"record", "plan", "all" if options.all else "names"}
    elif options.all:
        mode, allowed = "--all", {"all", "minutes", *(["parts"] if options.parts else ["part", "plan"])}
    elif set(options.names) - set(PARTS):
        mode, allowed = "a stage or a test file", {"names", "plan"}
    else:
        mode, allowed = "the run of a commit", {"names", "plan", "base", "minutes"}
    for name in sorted(given - allowed):
        remedy = "add --all" if name in ("part", "parts") and given <= {name, "plan", "minutes"} else "leave one out"
        raise UsageError(f"{'NAME' if name == 'names' else f'--{name}'} does not go with {mode}; {remedy}")
    if options.minutes is not None and not options.minutes > 0:
        raise UsageError(f"--minutes: expected a number above 0, got {options.minutes:g}")


def named(suite: Suite, names: Sequence[str]) -> list[Check]:
    """The checks of some stages, test files and folders."""

    def is_named(check: Check, name: str) -> bool:
        return name == check.stage.name or (bool(check.file) and PurePosixPath(check.file).is_relative_to(name))

    checks = [suite.install, *suite.checks]
    for name in names:
        if not any(is_named(check, name) for check in checks):
            stages = ", ".join(stage.name for stage in by_stage(checks))
            raise UsageError(
                f"expected only parts ({', '.join(PARTS)}), or only stages ({stages}) "
                f"and paths of tests from the root of the clone; got {name!r}"
            )
    return [check for check in checks if any(is_named(check, name) for name in names)]


def plan_of(root: Path, suite: Suite, options: argparse.Namespace) -> Plan:
    if options.record:
        unrecorded = [check for check in suite.checks if options.all or not check.is_recorded]
        checks = named(suite, options.names) if options.names else unrecorded
        return of_checks(suite, "These are the checks to record.", whole_files(checks))
    if options.part is not None:
        parts = parts_of_all(suite)
        if not 1 <= options.part <= len(parts):
            raise UsageError(f"--part: expected 1 to {len(parts)}, got {options.part}")
        return of_checks(suite, f"This is part {options.part} of {len(parts)}.", parts[options.part - 1])
    if options.all:
        return of_checks(suite, "These are all checks.", suite.checks)
    if set(options.names) - set(PARTS):
        return of_checks(suite, "These are the named checks.", named(suite, options.names))
    try:
        change = history.change_since(root, options.base)
    except history.GitError as error:
        raise UsageError(f"--base: expected a commit of this clone, got {options.base!r}: {error}") from None
    plan = of_commit(suite, history.number(root), related(root, suite, change), options.names or PARTS)
    title = f"The change has {change.commits} commits and {change.uncommitted} uncommitted files. {plan.title}"
    if history.is_shallow(root):
        title += (
            "\nThis clone is shallow, so it lacks the releases, and its rotation stands still: git fetch --unshallow"
        )
    return replace(plan, title=title)


def run(root: Path, jobs: Sequence[Job], failures: Failures) -> list[Result]:
    """Run each job, also after a failure. Only an interrupt ends the run."""
    results: list[Result] = []
    with noting_interrupts() as interrupts:
        failures.begin(jobs)
        for job in jobs:
            if interrupts:
                results.append(Result(job, "NOT RUN"))
                continue
            title = f"{job.stage.name}, about {report.minutes(job.expected_s)}: {job.stage.command}"
            print(f"\n=== ci: {title}", flush=True)
            results.append(result := execute(root, job, interrupts))
            if result.verdict != "INTERRUPTED":
                failures.finish(result)
    return results


@contextmanager
def exclusive(root: Path) -> Iterator[None]:
    """Refuse a second run in a clone. It would replace the selections and the environments of the first."""
    (root / WORK).mkdir(parents=True, exist_ok=True)
    with (root / WORK / "lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise UsageError("expected no other run in this clone, found one; wait, or use another clone") from None
        yield


def run_and_report(root: Path, suite: Suite, plan: Plan | None, options: argparse.Namespace) -> int:
    """Run a plan, or without one what has failed. Return the exit status."""
    stages = list(by_stage([suite.install, *suite.checks]))
    failures = Failures(root, stages)
    if plan:
        planned, may_skip = by_stage(plan.reasons), "named" not in plan.reasons.values()
        jobs = [job_of(stage, planned[stage], may_skip=may_skip) for stage in stages if stage in planned]
    elif failures.has_run:
        jobs = sorted(failures.jobs(), key=lambda job: stages.index(job.stage))
    else:
        raise UsageError("--failed: expected an earlier run in this clone, found none; run .ci/run first")
    results = run(root, jobs, failures)
    print("\n=== ci: results\n", *report.of_stages(plan, results), sep="\n")
    if options.record:
        is_install_named = options.all or suite.install.stage.name in options.names  # else it mostly had nothing to do
        measured = {it.job.stage.name: it.durations() for it in (results if is_install_named else results[1:])}
        write_durations(root, suite, measured)
        notes = [f"{DURATIONS} has the durations of what passed."]
    else:
        notes = [*report.of_selection(suite, plan), *report.of_delays(plan, results)] if plan else []
    for line in (*notes, *report.of_failures(results, failures)):
        print(line)
    return 0 if all(result.is_good for result in results) else 1


def main(root: Path, options: argparse.Namespace) -> int:
    check_options(options)
    suite = load(root, history.files(root))
    if options.minutes is not None:
        suite = replace(suite, run_s=60 * options.minutes)
    if options.parts:
        print(len(parts_of_all(suite)))
        return 0
    plan = None if options.failed else plan_of(root, suite, options)
    if plan and options.plan:
        print(*report.of_plan(plan), *report.of_selection(suite, plan), sep="\n")
        return 0
    with exclusive(root):
        return run_and_report(root, suite, plan, options)


if __name__ == "__main__":
    try:
        sys.exit(main(ROOT, parser().parse_intermixed_args()))
    except UsageError as error:
        parser().error(str(error))
    except FileError as error:
        sys.exit(f".ci/run: {error}")
    except history.GitError as error:
        sys.exit(f".ci/run: expected a git clone with a commit; git says: {error}")
