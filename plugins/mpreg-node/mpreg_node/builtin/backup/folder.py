"""The scheduled backups of one pool on disk. Their names have their times, so the schedule needs no other state."""

import errno
import json
import os
import shutil
import time
from collections.abc import AsyncIterator
from contextlib import ExitStack, suppress
from datetime import UTC, datetime
from itertools import pairwise
from pathlib import Path
from typing import BinaryIO

import anyio
from anyio.to_thread import run_sync

from mpreg_core.durable_files import OWNER_ONLY, make_folder, replacing

NAME = "%Y%m%dT%H%M%SZ.backup"
INCOMPLETE = "incomplete"
"""The last backup that lacked a quorum or a member. `*.backup` does not match it."""

PART = ".part"
"""One name for all unfinished files, so crashes leave at most one."""

JOURNAL_RESERVE_BYTES = 64 * 1024 * 1024
"""A backup leaves this much free on the journal's file system."""


class BackupFolder:
    """One pool's folder. Its methods do their I/O in threads, and raise `OSError`."""

    def __init__(self, path: Path, data_dir: str | None) -> None:
        self.path = path
        self._data_dir = data_dir

    async def newest_s(self) -> float:
        """The Unix time of the newest complete backup, or 0."""
        return max(await run_sync(self._complete, abandon_on_cancel=True), default=0.0)

    async def save(self, header: bytes, rest: AsyncIterator[bytes], *, is_complete: bool) -> None:
        """Write a backup atomically."""
        name = datetime.now(UTC).strftime(NAME) if is_complete else INCOMPLETE
        await run_sync(make_folder, self.path, 0o700)
        stack, opening = ExitStack(), replacing(self.path / name, OWNER_ONLY, part=self.path / PART)
        try:
            file = await run_sync(lambda: stack.enter_context(opening))
            await run_sync(self._write, file, header)
            async for line in rest:
                await run_sync(self._write, file, line)
            await run_sync(stack.close)
        except BaseException as error:
            with anyio.CancelScope(shield=True), suppress(OSError):
                await run_sync(stack.__exit__, type(error), error, error.__traceback__)
            raise

    async def prune(self, keep: int) -> None:
        """Delete all but the newest complete backups. Files with other names stay."""
        for file in (*await run_sync(self._obsolete, keep), self.path / INCOMPLETE):
            await anyio.Path(file).unlink(missing_ok=True)

    def _obsolete(self, keep: int) -> list[Path]:
        """A pool that has lost its data is founded anew. The last backups before `keep` such foundings stay too."""
        files = [file for _, file in sorted(self._complete().items())]
        origins = list(map(_origin_of, files))
        last = [file for file, (own, later) in zip(files, pairwise(origins), strict=False) if own and own != later]
        return [file for file in files[:-keep] if file not in last[-keep:]]

    def _complete(self) -> dict[float, Path]:
        """The backups by time. One from a clock that was ahead is left out: it would displace all new ones."""
        found = {}
        with suppress(FileNotFoundError):
            for file in self.path.iterdir():
                with suppress(ValueError):
                    found[datetime.strptime(file.name, NAME).replace(tzinfo=UTC).timestamp()] = file
        return {taken_s: file for taken_s, file in found.items() if taken_s <= time.time()}

    def _write(self, file: BinaryIO, line: bytes) -> None:
        is_shared = self._data_dir is not None and os.stat(self._data_dir).st_dev == self.path.stat().st_dev
        if is_shared and shutil.disk_usage(self.path).free < len(line) + JOURNAL_RESERVE_BYTES:
            raise OSError(errno.ENOSPC, f"the journal needs the last {JOURNAL_RESERVE_BYTES >> 20} MiB of this disk")
        file.write(line + b"\n")


def _origin_of(file: Path) -> object:
    """Return the origin of the engine that a backup is from, or None if its header has none."""
    with file.open("rb") as lines, suppress(ValueError, AttributeError):
        return json.loads(lines.readline()).get("origin")
    return None
