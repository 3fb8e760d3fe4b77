"""The audit log: a line of JSON for each write, and for each call that was refused."""

import json
import logging
import os
from collections import deque
from datetime import UTC, datetime

import anyio
import anyio.to_thread
from anyio.abc import TaskStatus
from starlette.types import Scope

from mpreg_core import AccessRefused, Actor, ConfigError, Identity, NodeApi, ServingChanged
from mpreg_core.sockets import endpoint_of
from mpreg_node import Authentication

_log = logging.getLogger("mpreg_admin_http.audit")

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

    def __init__(self, file: str, node: str, authentication: Authentication | None = None) -> None:
        self._authentication = authentication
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
        roles = () if user is NOBODY else self._roles_of(user)
        source = str(endpoint_of(scope["client"])) if scope["client"] else ""
        actor = Actor(user.subject, roles, user.token_id, "", source)
        self._add(actor, method=_truncate(scope["method"]), path=_truncate(scope["path"]), status=status)

    async def follow(self, node: NodeApi, *, task_status: TaskStatus[None]) -> None:
        """Queue lines for the client port, and for the refusals that no door enforced, until cancelled.

        :meta private:
        """
        async with node.events(AccessRefused, ServingChanged) as events:
            task_status.started()
            async for occurrence in events:
                match occurrence.event:
                    case ServingChanged(actor, action, name, services):
                        named = [_truncate(each) for each in services]
                        self._add(
                            actor, door=actor.door, method=action, path=_truncate(name), status=200, services=named
                        )
                    case AccessRefused(actor, what, needed, is_enforced) if actor.door == "client" or not is_enforced:
                        why = {"needed": _truncate(needed), "enforced": is_enforced}
                        self._add(actor, door=actor.door, method="refuse", path=_truncate(what), status=403, **why)

    def _add(self, actor: Actor, **fields: object) -> None:
        line = {
            "time": datetime.now(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z"),
            "node": self._node,
            "who": _truncate(actor.subject),
            "role": _truncate(",".join(actor.roles)),
            "token": _truncate(actor.token_id),
            "from": actor.source,
            **fields,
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

    def _roles_of(self, user: Identity) -> tuple[str, ...]:
        return self._authentication.access(user, "").roles if self._authentication is not None else (user.role,)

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
