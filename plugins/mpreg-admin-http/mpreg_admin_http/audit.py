"""The audit log: a line of JSON for each write, and for each call that was refused."""

import json
import logging
import os
from collections import deque
from datetime import UTC, datetime

import anyio
import anyio.to_thread
from starlette.types import Scope

from mpreg_core import ConfigError, Identity
from mpreg_core.sockets import endpoint_of

_log = logging.getLogger(__name__)

READS = ("GET", "HEAD", "OPTIONS")
REFUSED = (401, 403, 407, 421)
TEXT_BYTES_MAX = 512
"""Limit of each text in a line, after JSON escaping: one character may take 12 bytes."""

LINES_MAX = 10_000
"""Lines that wait for the disk. Further ones are lost, and the node's log says so."""

NOBODY = Identity("", "viewer")


class Audit:
    """The audit log. It opens its file for each write, so the file can be rotated at any time.

    The constructor raises `ConfigError` if it cannot write. A line has no bodies, queries or headers, because secrets
    could be in them. `run` writes in a thread, because a node must not wait for a slow disk.
    """

    def __init__(self, file: str, node: str) -> None:
        self._file = file
        self._node = node
        self._works = True
        self._lines: deque[bytes] = deque()
        self._more = anyio.Event()
        try:
            self._write(b"")
        except OSError as error:
            why = f"cannot write {file}: {(error.strerror or str(error)).lower()}"
            raise ConfigError(why, where="plugins.options.admin-http.audit_file") from None

    def note(self, scope: Scope, status: int) -> None:
        """Queue a line for a write or a refused call.

        `scope` has `method`, `path` and `client` as in ASGI, and the caller's `Identity` as `user` if that is known.
        """
        if scope["method"] in READS and status not in REFUSED:
            return
        user: Identity = scope.get("user", NOBODY)
        line = {
            "time": datetime.now(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z"),
            "node": self._node,
            "who": _truncate(user.subject),
            "role": user.role if user is not NOBODY else "",
            "token": _truncate(user.token_id),
            "from": str(endpoint_of(scope["client"])) if scope["client"] else "",
            "method": _truncate(scope["method"]),
            "path": _truncate(scope["path"]),
            "status": status,
        }
        if len(self._lines) < LINES_MAX:
            self._lines.append(json.dumps(line).encode() + b"\n")
        else:
            self._report_loss("the disk is too slow")
        self._more.set()

    async def run(self) -> None:
        """Write the queued lines, until cancelled.

        :meta private:
        """
        while True:
            await self._more.wait()
            self._more = anyio.Event()
            await anyio.to_thread.run_sync(self.flush)

    def flush(self) -> None:
        """Write all queued lines.

        :meta private:
        """
        lines = [self._lines.popleft() for _ in range(len(self._lines))]
        try:
            self._write(b"".join(lines))
        except OSError as error:
            self._report_loss(str(error))
        else:
            self._works = True

    def _report_loss(self, why: str) -> None:
        if self._works:
            text = "the audit log cannot be written, and calls are missing in it: %s"
            _log.error(text, why, extra={"event": "AuditFailed"})
        self._works = False

    def _write(self, line: bytes) -> None:
        descriptor = os.open(self._file, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
        try:
            os.write(descriptor, line)
        finally:
            os.close(descriptor)


def _truncate(text: str) -> str:
    text = text[:TEXT_BYTES_MAX]
    while len(json.dumps(text)) > TEXT_BYTES_MAX + 2:  # and its quotes
        text = text[: len(text) * 3 // 4]
    return text
