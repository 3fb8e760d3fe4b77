"""Saves a recording automatically if something goes wrong. A thread writes the file, while the node keeps running.

The program joins that thread at exit, so a node that ends with an exception leaves a recording, too.
"""

import logging
import shutil
import time
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime
from pathlib import Path
from threading import Lock, Thread

from mpreg_core import NodeId
from mpreg_core.durable_files import OWNER_ONLY, make_folder, replacing
from mpreg_recorder.input_log import Segment
from mpreg_recorder.recording import Span, head_of, lines_of
from mpreg_recorder.snapshots import Snapshot

logger = logging.getLogger("mpreg.node")

AGAIN_S = 300.0
"""The shortest time between two recordings for the same reason."""

FILES_MAX = 5
BYTES_MAX = 500_000_000
"""Disk space for the recordings of a node. With less free space than this, none is written."""

POLL_S = 0.02


class Saver:
    """Writes the recordings of one node into a folder, and deletes the oldest ones beyond the limits."""

    def __init__(self, node: NodeId, folder: Path) -> None:
        self._node, self._folder = node, folder
        self._turn = Lock()
        self._saved_s = {_reason(path): path.stat().st_mtime for path in self._files()}

    def is_due(self, reason: str) -> bool:
        """True if there is no recent recording for this reason. `reason` is a short word for the name of the file."""
        return time.time() - self._saved_s.get(reason, 0.0) >= AGAIN_S

    def save(self, reason: str, what: str, snapshot: Snapshot, segments: Iterable[Segment], span: Span) -> None:
        """Start writing in a thread. `what` describes the incident for the log."""
        self._saved_s[reason] = time.time()
        Thread(target=self._save, args=(reason, what, snapshot, segments, span), name="mpreg-recorder").start()

    def _save(self, reason: str, what: str, snapshot: Snapshot, segments: Iterable[Segment], span: Span) -> None:
        with self._turn:
            try:
                path = self._write(f"{datetime.now(UTC):%Y-%m-%dT%H-%M-%S}_{reason}", snapshot, segments, span)
                self._make_room()
            except OSError as error:
                text = "%s, and the recording of this node cannot be written: %s"
                logger.warning(text, what, error, extra={"event": "RecorderFailed"})
            else:
                text = "%s: `mpreg replay %s` replays the last minutes of this node%s"
                logger.warning(
                    text, what, path, span.warning and f"; {span.warning}", extra={"event": "RecordingSaved"}
                )

    def _write(self, name: str, snapshot: Snapshot, segments: Iterable[Segment], span: Span) -> Path:
        make_folder(self._folder)
        if shutil.disk_usage(self._folder).free < BYTES_MAX:
            raise OSError("the disk is nearly full")
        while not snapshot.poll():
            time.sleep(POLL_S)
        path = self._folder / f"{name}.rec"
        lines = lines_of(head_of(self._node, span), snapshot.read, segments)
        with replacing(path, OWNER_ONLY, part=path.with_suffix(".part")) as out:
            out.writelines(f"{line}\n".encode() for line in lines)
        return path

    def _make_room(self) -> None:
        """Delete the oldest files beyond the limits. The latest one always stays."""
        taken = 0
        for number, path in enumerate(reversed(self._files())):
            taken += path.stat().st_size
            if number and (number >= FILES_MAX or taken > BYTES_MAX):
                path.unlink()

    def _files(self) -> Sequence[Path]:
        """Return the files, oldest first. Some may be partial files of a process that was killed."""
        return sorted(it for it in self._folder.glob("????-??-??T??-??-??_*") if it.suffix in (".rec", ".part"))


def _reason(path: Path) -> str:
    return path.stem.partition("_")[2]
