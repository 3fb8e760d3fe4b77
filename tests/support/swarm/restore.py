"""Runs `mpreg restore` against a simulated node. Its HTTP calls go straight to the handlers of their routes."""

import io
from contextlib import nullcontext, redirect_stderr, redirect_stdout
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import msgspec

from mpreg_admin_http.routes import backup
from mpreg_admin_http.routes import node as status
from mpreg_cli.operate import restore as command
from swarm.federation import NodeHost


def back_up(hub: NodeHost, file: Path) -> None:
    async def lines(node: Any) -> list[bytes]:
        return [line + b"\n" async for line in node.feature("backup").copy(hub.federation.pool)]

    file.write_bytes(b"".join(hub.federation.call(hub, lines)))


def restore(hub: NodeHost, file: Path) -> str:
    """Return what went wrong, or an empty text."""
    federation, said = hub.federation, io.StringIO()

    def call(method: str, path: str, body: Any = None, pool: str = "", **_: Any) -> Any:
        route = next(each for each in (*backup.ROUTES, *status.ROUTES) if (each.method, each.path) == (method, path))
        body = body and msgspec.json.decode(msgspec.json.encode(body), type=route.body)
        given = SimpleNamespace(node=hub.api, body=body, query=SimpleNamespace(pool=pool))
        return msgspec.to_builtins(federation.call(hub, lambda node: route.handler(given)))

    node = SimpleNamespace(call=call, get=lambda path, **query: call("GET", path, **query))
    clock = SimpleNamespace(monotonic=lambda: federation.now_s, sleep=federation.world.run)
    names = {"reaching": lambda *_: nullcontext(node), "waiting": nullcontext, "time": clock}
    with patch.multiple(command, **names), redirect_stdout(said), redirect_stderr(said):
        try:
            command.command(str(file), yes=True)
        except (Exception, SystemExit) as error:
            return f"{error!r} {said.getvalue()}"
    return ""
