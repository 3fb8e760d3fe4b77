"""A federation of the swarm whose nodes also run `admin-http`.

The swarm's loop has no transports of asyncio. So a request goes to the ASGI application, within the node's process.
"""

import asyncio
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import patch

import anyio

from mpreg_admin_http import listener, service
from mpreg_node import Node
from swarm import system
from swarm.federation import Federation, NodeHost, plugins, token_of
from swarm.plan import calm
from swarm.processes import Process

API_PORT, METRICS_PORT = 8080, 9090


class ServingHost(NodeHost):
    async def _live(self) -> None:
        self.config = self.federation.config_of(self)
        self.embedded = Node(self.config, plugins=plugins(), services=True)
        async with self.embedded as node:
            await self._serve(node)

    def get(self, path: str, port: int = API_PORT) -> asyncio.Task[bytes | None]:
        """Begin a request. Its result is the body of a response 200, or else None."""
        return self.process.spawn(partial(_get, self.machine.bound["app", port], path, (self.machine.name, port)))


class Served(Federation):
    def node(self, name: str, tier: str, region: str, parent: NodeHost | None = None) -> ServingHost:
        host = ServingHost(self, name, self.machine(region), None)
        host.tier, host.region, host.parent = tier, region, parent
        return host

    def get(self, host: ServingHost, path: str) -> bytes | None:
        task = host.get(path)
        assert self.wait(task.done, 60, 0.02)
        return task.result()


class Datetime(datetime):
    @classmethod
    def now(cls, zone: Any = None) -> Any:
        return cls.fromtimestamp(time.time(), zone)


async def _keep_app(app: Any, socket: Any, *_: object, task_status: Any) -> None:
    Process.current.machine.bound["app", socket.getsockname()[1]] = app
    task_status.started()


async def _get(app: Any, target: str, server: tuple[str, int]) -> bytes | None:
    path, _, query = target.partition("?")
    asked, sent = [{"type": "http.request"}], []

    async def receive() -> Any:
        return asked.pop() if asked else await anyio.sleep_forever()

    async def send(message: Any) -> None:
        sent.append(message)

    headers = [(b"host", server[0].encode()), (b"authorization", f"Bearer {token_of('reader', 'viewer')}".encode())]
    scope = {
        "type": "http", "method": "GET", "scheme": "http", "http_version": "1.1", "path": path,
        "raw_path": path.encode(), "query_string": query.encode(), "headers": headers,
        "server": server, "client": (server[0], 1),
    }  # fmt: skip
    await app(scope, receive, send)
    return b"".join(it.get("body", b"") for it in sent) if sent[0]["status"] == 200 else None


@contextmanager
def serving[FederationT: Served](federation: FederationT) -> Iterator[FederationT]:
    """Within this, the hosts of a federation can run."""
    metrics = service.NodeMetrics
    with (
        system.replaced(federation.internet, {}, lambda record: None),
        patch.multiple(service, serve=_keep_app, NodeMetrics=partial(metrics, wall=time.time)),
        patch.object(listener, "serve", _keep_app),
        patch("mpreg_node.builtin.backup.folder.datetime", Datetime),
    ):
        try:
            yield federation
        finally:
            federation.kill()


@contextmanager
def served(layout: str, folder: Path, settings: dict[str, Any], roles: bool = False) -> Iterator[Served]:
    """A federation whose hubs have started and met."""
    plan = replace(calm(0, "quorum", layout, settings), workloads=("teams",) * roles)
    with serving(Served(plan, folder)) as federation:
        for hub in federation.hubs:
            hub.start()
        federation.world.run(15)
        yield federation
