"""The checkpoint file of a rolling update, beside its plan, so that the same command resumes it."""

import fcntl
import json
import time
from contextlib import suppress
from pathlib import Path
from typing import Literal
from zlib import crc32

from mpreg_cli.program.exits import fail
from mpreg_core.durable_files import sync_file, sync_folder

Step = Literal["begun", "done"]


class Progress:
    """`steps` has the last step of each node, and when it was taken. A context: only one update may use the file."""

    def __init__(self, update: str, command: str = "") -> None:
        self.path = Path(f"{update}.progress")
        self._command = crc32(command.strip().encode())  # its text may have secrets
        self._commands: dict[str, int] = {}  # by node
        self.steps: dict[str, tuple[Step, float]] = {}

    def __enter__(self) -> Progress:
        try:
            self._file = self.path.open("a+")
        except OSError as error:
            fail(f"{self.path}: cannot save the progress of the update: {error.strerror}")
        try:
            fcntl.flock(self._file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            self._file.close()
            fail(f"{self.path}: another rolling update is using this file")
        self._file.seek(0)
        line = "\n"
        for line in self._file:
            with suppress(ValueError):  # whoever wrote it was killed
                noted = json.loads(line)
                self.steps[noted["node"]] = noted["step"], noted["at"]
                self._commands[noted["node"]] = noted.get("command", self._command)
        if not line.endswith("\n"):
            self._file.write("\n")
        return self

    def __exit__(self, *error: object) -> None:
        self._file.close()

    def note(self, node: str, step: Step) -> None:
        """Write a step down, so that a power cut does not undo it."""
        self.steps[node] = step, time.time()
        self._commands[node] = self._command
        noted = {"node": node, "step": step, "at": self.steps[node][1], "command": self._command}
        self._file.write(json.dumps(noted) + "\n")
        self._file.flush()
        sync_file(self._file.fileno())
        sync_folder(self.path.parent)

    def is_done(self, node: str) -> bool:
        """True if the node was updated."""
        return node in self.steps and self.steps[node][0] == "done"

    def had_another_command(self, node: str) -> bool:
        """True if the node was updated, and the plan's command has changed since."""
        return self.is_done(node) and self._commands[node] != self._command

    def end(self) -> None:
        """All nodes were updated: the next update begins with the first one."""
        self.path.unlink()
