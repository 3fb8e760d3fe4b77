"""Carries the jobs of a discarded engine over into the pool that this hub has joined instead.

The jobs wait in a journal until that pool has them. Each hub of the discarded pool does this. The pool deduplicates.
"""

from functools import partial

from msgspec import msgpack

from mpreg_client.wire.jobs import JOBS_MAX, CopiedJob
from mpreg_core import NS_PER_S, MpregError, PoolId
from mpreg_core.units import NEVER_NS
from mpreg_node import Timer
from mpreg_node.kernel.feature import Problem
from mpreg_node.kernel.journal import decode_last
from mpreg_node.kernel.state import NodeState
from mpreg_queues.backup import QueueBackup

JOURNAL = "carried_jobs"

RETRY_NS = 2 * NS_PER_S

_carried = msgpack.Decoder(dict[PoolId, list[CopiedJob]])


class CarryOver(Timer):
    """`_jobs` are those that their pool still lacks, oldest first. `_errors` says why the last attempt failed."""

    def __init__(self, state: NodeState, backups: dict[str, QueueBackup]) -> None:
        self._state = state
        self._backups = backups
        self._journal = state.journal(JOURNAL)
        self._jobs: dict[PoolId, list[CopiedJob]] = {}
        self._errors: dict[PoolId, str] = {}
        self._running: dict[PoolId, QueueBackup] = {}

    def start(self) -> None:
        """Resume the work of an earlier process run. Raises `UnreadableRecordError`."""
        self._jobs = decode_last(JOURNAL, self._journal.take(), _carried, "its jobs are then lost") or {}
        self.due_ns = self._state.now_ns if self._jobs else NEVER_NS

    def add(self, pool: PoolId) -> None:
        """Take all unfinished jobs of a pool's broker, which is about to be replaced."""
        if jobs := list(self._backups[pool].held()):
            self._jobs.setdefault(pool, []).extend(jobs)
            self._save()
            self.due_ns = self._state.now_ns

    def _save(self) -> None:
        if self._jobs:
            self._journal.append(msgpack.encode(self._jobs), checkpoint=True)
        else:
            self._journal.end()

    def on_deadline(self) -> None:
        """Enqueue the next jobs of each pool."""
        self.due_ns = self._state.now_ns + RETRY_NS if self._jobs else NEVER_NS
        for pool, jobs in list(self._jobs.items()):
            if (backup := self._backups.get(pool)) is not None and self._running.get(pool) is not backup:
                self._running[pool], part = backup, jobs[:JOBS_MAX]
                backup.restore("", part, partial(self._on_restored, pool, backup, len(part)))

    def _on_restored(self, pool: PoolId, backup: QueueBackup, count: int, outcome: object) -> None:
        if self._running.get(pool) is not backup:  # its broker was replaced meanwhile
            return
        del self._running[pool]
        if isinstance(outcome, MpregError):
            self._errors[pool] = outcome.message
            return
        self._errors.pop(pool, None)
        del self._jobs[pool][:count]
        if not self._jobs[pool]:
            del self._jobs[pool]
            self._save()
        self.due_ns = self._state.now_ns

    def problems(self) -> list[Problem]:
        """Report the jobs that their pool does not take."""
        return [
            Problem("jobs_not_merged", pool, f"{len(self._jobs[pool])} jobs wait at {self._state.id} for {pool}: {why}")
            for pool, why in self._errors.items()
        ]
