"""What `--failed` runs: each failure until it has run again, and what the last run did not finish."""

import json
from collections.abc import Iterable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from ci.checks import Stage
from ci.execution import WORK, Job, Result, read_json

FILE = f"{WORK}/failures.json"


class Failures:
    """The file is written before the first stage and after each one, so it also holds for a run that was killed.

    `gone` has the test files that were to run again, but no longer exist.
    """

    def __init__(self, root: Path, stages: Iterable[Stage]) -> None:
        self._path = root / FILE
        stored, by_name = read_json(self._path), {stage.name: stage for stage in stages}
        failed, unfinished = (
            [Job(**it | {"stage": by_name[it["stage"]]}) for it in stored.get(kind, ()) if it["stage"] in by_name]
            for kind in ("failed", "unfinished")
        )
        self.has_run = bool(stored)
        self.gone = {file for job in (*failed, *unfinished) for file in job.selection if not (root / file).exists()}
        self._failed = [rest for job in failed if (rest := _without(job, self.gone))]
        self._unfinished = [rest for job in unfinished if (rest := _without(job, self.gone))]

    def jobs(self) -> list[Job]:
        return [*self._failed, *(job for job in self._unfinished if job not in self._failed)]

    def begin(self, jobs: Sequence[Job]) -> None:
        self._unfinished = list(jobs)
        self._write()

    def finish(self, result: Result) -> None:
        """Let a result replace the earlier failures that it has run again."""
        self._unfinished.remove(result.job)
        if result.verdict != "skipped":
            self._failed = [rest for job in self._failed if (rest := _not_run(job, result))]
        if not result.is_good:
            self._failed.append(result.repetition())
        self._write()

    def _write(self) -> None:
        kinds = {"failed": self._failed, "unfinished": self._unfinished}
        stored = {kind: [vars(job) | {"stage": job.stage.name} for job in jobs] for kind, jobs in kinds.items()}
        self._path.write_text(json.dumps(stored))


def _without(job: Job, files: set[str]) -> Job | None:
    """The job without some test files. A stage that lists none has other work, so its job stays."""
    selection = {file: wanted for file, wanted in job.selection.items() if file not in files}
    return replace(job, selection=selection) if selection or not job.stage.files else None


def _not_run(earlier: Job, result: Result) -> Job | None:
    """What a result has not run of an earlier job."""
    job, ids = result.job, {case["id"] for case in result.cases}
    skipped = set(result.ids("skipped"))
    if earlier.stage is not job.stage:
        return earlier
    if not job.stage.files:
        return None

    def has_run(wanted: dict[str, Any], selected: dict[str, Any]) -> bool:
        if skipped.intersection(wanted.get("cases", ())):  # as for lack of a program, which shows nothing
            return False
        is_whole_file = "shards" in selected and len(selected["indexes"]) == selected["shards"]
        return is_whole_file or wanted == selected or ("cases" in wanted and ids.issuperset(wanted["cases"]))

    both = earlier.selection.keys() & job.selection.keys()
    return _without(earlier, {file for file in both if has_run(earlier.selection[file], job.selection[file])})
