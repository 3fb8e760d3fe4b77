"""Runs a stage, and finds out what of it failed."""

import json
import os
import shutil
import signal
import subprocess
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Literal, TypedDict

from ci.checks import Check, Stage, expected_s, shard_durations

WORK = ".tox/ci"

HUNG_FACTOR, HUNG_EXTRA_S = 3, 900
"""A stage is ended after this many times its expected duration, and so much longer. Then the next one can report."""

STOP_S = 10
"""The time from SIGINT to SIGKILL."""

POLL_S = 0.1
"""The time in which an interrupt is noticed."""

Verdict = Literal["passed", "skipped", "FAILED", "TIMED OUT", "INTERRUPTED", "NOT RUN"]


class Case(TypedDict):
    """A test case, as `tests/support/selection.py` reports it."""

    id: str
    position: int
    is_grouped: bool
    seconds: float
    outcome: str
    has_failed_teardown: bool


@dataclass(frozen=True)
class Job:
    """A stage with what runs of it: the selection of `tests/support/selection.py`, and some tox environments or all.

    Without a program that the stage needs, the job is skipped if `may_skip`, and else it fails.
    """

    stage: Stage
    expected_s: float
    selection: dict[str, dict[str, Any]] = field(default_factory=dict)
    environments: Sequence[str] = ()
    may_skip: bool = False


@dataclass(frozen=True)
class Result:
    """How a job ended. `is_complete` is true if `cases` has each selected case. `missing` has absent programs."""

    job: Job
    verdict: Verdict
    seconds: float = 0
    cases: Sequence[Case] = ()
    is_complete: bool = False
    failed_environments: Sequence[str] = ()
    missing: Sequence[str] = ()

    @property
    def is_good(self) -> bool:
        return self.verdict in ("passed", "skipped")

    @property
    def lacks_cases(self) -> bool:
        """True if the job has tests, and not each of them has reported."""
        return bool(self.job.stage.files or self.cases) and not self.is_complete

    def ids(self, outcome: str) -> list[str]:
        return sorted(case["id"] for case in self.cases if case["outcome"] == outcome)

    def repetition(self) -> Job:
        """The job that runs only what failed. If that is not known, it is the same job.

        pytest reports the failed teardown of a shared fixture with the last case, which may not be its cause.
        """
        if self.verdict != "FAILED" or any(case["has_failed_teardown"] for case in self.cases):
            return self.job
        selection: dict[str, dict[str, Any]] = {}
        for case in self.ids("failed") if self.is_complete else ():
            selection.setdefault(case.partition("::")[0], {"cases": []})["cases"].append(case)
        return replace(self.job, selection=selection or self.job.selection, environments=self.failed_environments)

    def by_file(self) -> dict[str, list[Case]]:
        """The cases of each selected file, in the file's order."""
        files = defaultdict(list)
        for case in sorted(self.cases, key=lambda case: case["position"]):
            files[case["id"].partition("::")[0]].append(case)
        return {file: files[file] for file in self.job.selection}

    def durations(self) -> dict[str, list[float]]:
        """The records of a job that ran whole files. A file that failed or was skipped has not shown its duration."""
        if not self.job.stage.files:
            return {"": [round(self.seconds)]} if self.verdict == "passed" else {}
        records = {}
        for file, cases in self.by_file().items():
            outcomes = {case["outcome"] for case in cases}
            if self.is_complete and "failed" not in outcomes and outcomes != {"skipped"}:
                is_grouped = any(case["is_grouped"] for case in cases)
                records[file] = shard_durations([case["seconds"] for case in cases], is_grouped=is_grouped)
        return records


def job_of(stage: Stage, checks: Sequence[Check], *, may_skip: bool) -> Job:
    """The job of some checks of one stage. The longest files come first, so that the workers end together."""
    selection: dict[str, dict[str, Any]] = {}
    for check in sorted(checks, key=lambda check: -check.seconds):
        if check.file:
            wanted = selection.setdefault(check.file, {"shards": check.shards, "indexes": [], "seeds": []})
            if check.seed:
                wanted["seeds"].append(check.seed)
            else:
                wanted["indexes"].append(check.index)
    return Job(stage, expected_s(checks), selection, may_skip=may_skip)


@contextmanager
def noting_interrupts() -> Iterator[Sequence[int]]:
    """Collect the signals that end a run, unless they are ignored, as under `nohup`.

    A stage has a session of its own, so only this process gets them. An exception in their place could come at any
    line, also inside `Popen`, and would leave the stage running and the run without a report.
    """
    interrupts: list[int] = []
    before = {
        number: signal.signal(number, lambda number, _: interrupts.append(number))
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
        if signal.getsignal(number) != signal.SIG_IGN
    }
    try:
        yield interrupts
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


def execute(root: Path, job: Job, interrupts: Sequence[int]) -> Result:
    """Run a job, with its output on ours. The first of the `interrupts` stops it, and the second kills it."""
    if missing := [program for program in job.stage.needs if shutil.which(program) is None]:
        return Result(job, "skipped" if job.may_skip else "FAILED", missing=missing)
    selection, outcomes, of_tox = (f"{WORK}/{job.stage.name}.{kind}.json" for kind in ("selection", "outcomes", "tox"))
    (root / selection).write_text(json.dumps(job.selection))
    for name in (outcomes, of_tox):
        (root / name).unlink(missing_ok=True)
    variables = {
        "CI_SELECTION": f"-p selection --selection={selection} --outcomes={outcomes} --no-loadscope-reorder",
        "TOX_RESULT_JSON": str(root / of_tox),
        "TOXENV": ",".join(job.environments),
        "TOX_SKIP_ENV": "",
        "PYTEST_ADDOPTS": "",
    }
    began = time.monotonic()
    verdict = _call(job.stage.command, root, variables, HUNG_FACTOR * job.expected_s + HUNG_EXTRA_S, interrupts)
    ran = read_json(root / outcomes)
    environments = read_json(root / of_tox).get("testenvs", {})
    failed = [name for name, each in environments.items() if not each.get("result", {}).get("success", True)]
    result = Result(job, verdict, time.monotonic() - began, ran.get("cases", ()), ran.get("is_complete", False), failed)
    return replace(result, verdict="FAILED") if verdict == "passed" and result.lacks_cases else result


def _call(command: str, root: Path, variables: dict[str, str], timeout_s: float, interrupts: Sequence[int]) -> Verdict:
    """Run a shell command in a session of its own, and leave none of its processes behind."""
    env = os.environ | variables
    with subprocess.Popen(
        command, shell=True, cwd=root, env=env, stdin=subprocess.DEVNULL, start_new_session=True
    ) as process:
        try:
            if _has_ended(process, timeout_s, lambda: bool(interrupts)):
                return "FAILED" if process.returncode else "passed"
            os.killpg(process.pid, signal.SIGINT)
            verdict: Verdict = "INTERRUPTED" if interrupts else "TIMED OUT"
            _has_ended(process, STOP_S, lambda: len(interrupts) > 1)
            return verdict
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


def _has_ended(process: subprocess.Popen[bytes], timeout_s: float, is_interrupted: Callable[[], bool]) -> bool:
    """Wait for a process. Return False if the timeout or an interrupt comes first."""
    deadline = time.monotonic() + timeout_s
    while process.returncode is None and time.monotonic() < deadline and not is_interrupted():
        with suppress(subprocess.TimeoutExpired):
            process.wait(POLL_S)
    return process.returncode is not None


def read_json(path: Path) -> dict[str, Any]:
    """A JSON file. It is empty if the command ended before it had written the file."""
    try:
        return dict(json.loads(path.read_text()))
    except FileNotFoundError, json.JSONDecodeError:
        return {}
