"""Runs `mpreg restore` against a simulated node. Its HTTP calls go straight to the handlers of their routes."""

import io
import sys
from collections.abc import Callable
from contextlib import nullcontext, redirect_stderr, redirect_stdout
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import msgspec

from mpreg_admin_http.routes import backup
from mpreg_admin_http.routes import node as status
from mpreg_cli.common.http import Refused
from mpreg_cli.operate import restore as command
from mpreg_core import ConflictError
from swarm.federation import NodeHost


def back_up(hub: NodeHost, file: Path) -> None:
    async def lines(node: Any) -> list[bytes]:
        return [line + b"\n" async for line in node.feature("backup").copy(hub.federation.pool)]

    file.write_bytes(b"".join(hub.federation.call(hub, lines)))


def restore(hub: NodeHost, file: Path, before: Callable[[str], None] = lambda step: None) -> str:
    """Return what went wrong, or an empty text. `before` gets the step of each call, or else its path."""
    federation, said, output = hub.federation, io.StringIO(), sys.stdout

    def call(method: str, path: str, body: Any = None, pool: str = "", **_: Any) -> Any:
        with redirect_stdout(output):  # what a replay prints there is not the command's
            before(body["step"] if body else path)
        route = next(each for each in (*backup.ROUTES, *status.ROUTES) if (each.method, each.path) == (method, path))
        body = body and msgspec.json.decode(msgspec.json.encode(body), type=route.body)
        given = SimpleNamespace(node=hub.api, body=body, query=SimpleNamespace(pool=pool))
        try:
            return msgspec.to_builtins(federation.call(hub, lambda node: route.handler(given)))
        except ConflictError as error:
            raise Refused(str(error), error.code) from error

    node = SimpleNamespace(call=call, get=lambda path, **query: call("GET", path, **query))
    clock = SimpleNamespace(monotonic=lambda: federation.now_s, sleep=federation.world.run)
    names = {"reaching": lambda *_: nullcontext(node), "waiting": nullcontext, "time": clock}
    with patch.multiple(command, **names), redirect_stdout(said), redirect_stderr(said):
        try:
            command.command(str(file), yes=True)
        except (Exception, SystemExit) as error:
            return f"{error!r} {said.getvalue()}"
    return ""
