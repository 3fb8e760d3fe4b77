"""Takes backups on a schedule, and reports them in the health check `backup` and in metrics.

A pool is due an interval after its newest complete file, so a restart neither delays a backup nor adds one. Old files
go only after a new complete one is durable. So no failure, however long, costs a good backup.
"""

import json
import logging
import time
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from urllib.parse import quote

import anyio

from mpreg_core import Backoff, Json, MpregError, PoolId, UnavailableError
from mpreg_core.api.node import Check
from mpreg_node.api.running_node import RunningNode
from mpreg_node.builtin.backup.folder import BackupFolder
from mpreg_node.builtin.backup.options import BackupOptions
from mpreg_node.kernel.context import CounterKey

logger = logging.getLogger("mpreg.backup")

LOOK_S = 1.0
RETRY_S = Backoff(2.0, 300.0)
GRACE_S = 10.0
"""A backup is too old after two intervals and this time."""

FIRST_S = 600.0
"""The longest time that a pool may be without any backup."""


@dataclass(slots=True)
class PoolBackups:
    """The schedule of one pool. `newest_s` is a Unix time, or 0. The other times are monotonic."""

    folder: BackupFolder
    newest_s: float = 0.0
    since_s: float = field(default_factory=time.monotonic)
    retry_at_s: float = 0.0
    delay_s: float = 0.0
    failure: str = ""
    is_unwritable: bool = False

    def is_overdue(self, interval_s: float) -> bool:
        """True if the newest backup is too old, or if the first one is late."""
        age_max_s = 2 * interval_s + GRACE_S
        if self.newest_s:
            return time.time() - self.newest_s > age_max_s
        return self.is_unwritable or time.monotonic() - self.since_s > min(age_max_s, FIRST_S)


class BackupSchedule:
    """The schedule of a node. `copy` yields the lines of a pool's backup."""

    def __init__(
        self, node: RunningNode, copy: Callable[[PoolId], AsyncGenerator[bytes]], start_soon: Callable[..., object]
    ) -> None:
        self._node = node
        self._copy = copy
        self._start_soon = start_soon
        self._pools: dict[PoolId, PoolBackups] = {}
        self._is_running = False

    def start(self) -> None:
        """Start as soon as a directory is configured: now, or at a reload."""
        self._node.after_reload.append(self._start_if_configured)
        self._start_if_configured()

    def _start_if_configured(self) -> None:
        if self._options.directory is not None and not self._is_running:
            self._is_running = True
            self._node.add_check("backup", lambda _: self._check())
            self._node.added_gauges.append(self._gauges)
            self._start_soon(self._run)

    @property
    def _options(self) -> BackupOptions:
        options = self._node.plan.resolved.services["backup"]
        return options if isinstance(options, BackupOptions) else BackupOptions()  # a plugin's service has this name

    async def _run(self) -> None:
        while True:
            self._follow_pools()
            for pool, backups in self._pools.items():
                try:
                    await self._take_if_due(pool, backups)
                except Exception as error:  # no failure of a backup may stop the node
                    self._on_failure(pool, backups, error)
            await anyio.sleep(LOOK_S)

    def _follow_pools(self) -> None:
        """A failover changes the node's pools, and a reload the directory."""
        directory, me, before = self._options.directory, self._node.plan.config.node, self._pools
        self._pools = {}
        if directory is None:
            return
        for pool in self._node.status().pools:
            path, known = Path(directory, me.id, quote(pool.id.replace(":", "-"), safe="")), before.get(pool.id)
            if known is None or known.folder.path != path:
                known = PoolBackups(BackupFolder(path, me.data_dir))
            self._pools[pool.id] = known

    async def _take_if_due(self, pool: PoolId, backups: PoolBackups) -> None:
        if time.monotonic() < backups.retry_at_s:
            return
        folder = backups.folder
        backups.newest_s = await folder.newest_s()
        if time.time() - backups.newest_s >= self._options.interval:
            if not self._node.ready():
                backups.failure = "the node is not ready"
                return
            async with aclosing(self._copy(pool)) as lines:
                header = await anext(lines)
                is_complete = json.loads(header)["complete"]
                await folder.save(header, lines, is_complete=is_complete)
            if not is_complete:
                raise UnavailableError("the pool has no quorum, or a member does not respond")
            backups.newest_s = await folder.newest_s()
            logger.info("backed up %s to %s", pool, folder.path, extra={"event": "BackupTaken"})
            await folder.prune(self._options.keep)
        backups.failure, backups.is_unwritable, backups.delay_s = "", False, 0.0

    def _on_failure(self, pool: PoolId, backups: PoolBackups, error: Exception) -> None:
        why = error.message if isinstance(error, MpregError) else repr(error)
        if isinstance(error, OSError):
            do = "fix that, or change plugins.options.backup.directory"
            why = f"cannot write to {backups.folder.path}: {error.strerror or error}; {do}"
        if why != backups.failure:
            logger.warning("the backup of %s failed: %s", pool, why, extra={"event": "BackupFailed"})
        backups.failure, backups.is_unwritable = why, isinstance(error, OSError)
        backups.delay_s = min(RETRY_S.after(backups.delay_s), self._options.interval)
        backups.retry_at_s = time.monotonic() + backups.delay_s

    def _check(self) -> Check:
        reasons: list[Json] = []
        for pool, backups in self._pools.items():
            taken = f"{datetime.fromtimestamp(backups.newest_s, UTC):%Y-%m-%d %H:%M:%S} UTC"
            if backups.is_overdue(self._options.interval):
                what = f"is too old, from {taken}" if backups.newest_s else "is missing"
                reasons.append(f"the backup of {pool} {what}: {backups.failure or 'the next one has not ended yet'}")
            elif backups.is_unwritable:
                reasons.append(f"the backup of {pool} failed: {backups.failure}")
        return Check("degraded", {"reasons": reasons}) if reasons else Check("healthy", {})

    def _gauges(self) -> dict[CounterKey, float]:
        found: dict[CounterKey, float] = {}
        for pool, backups in self._pools.items():
            found["mpreg_backup_timestamp_seconds", (("pool", pool),)] = backups.newest_s
            found["mpreg_backup_overdue", (("pool", pool),)] = float(backups.is_overdue(self._options.interval))
        return found
