"""Real nodes with a gateway, and applications behind them."""

from contextlib import AsyncExitStack, asynccontextmanager

import anyio
import pytest
from http_peers import Application, connected
from real_nodes import until

from mpreg_core import Cluster


class Site:
    """The nodes and applications of a test. `gateway` is the node with the port, and `hub` the one of `app`."""

    def __init__(self, make, stack, tasks):
        self._make, self._stack, self.tasks = make, stack, tasks
        self.nodes = {}

    async def node(self, name, tier, region, above=None, gateway=None, options=None, **sections):
        options = {**(options or {}), **({} if gateway is None else {"gateway": {"port": 0, **gateway}})}
        sections["monitoring"] = {"metrics_port": 0}
        made = self._make(name, tier, region, above=above, services=gateway is not None, options=options, **sections)
        made.api = await self._stack.enter_async_context(made)
        await until(made.api.ready)
        self.nodes[name] = made
        if gateway is not None:
            self.gateway, self.port = made, made.served["gateway"].port
        return made

    async def application(self, name, hub, service="web", path="", wrap=None, handle=None, **more):
        app = await self.tasks.start(Application(name).run, wrap)
        app.handle = handle or app.handle
        await hub.api.register(Cluster(id=name, services=[service], endpoints=[app.url + path], **more))
        while hub is not self.gateway and not await self._is_routed(service, name):
            await anyio.sleep(0.02)
        return app

    async def _is_routed(self, service, name):
        return any(it.cluster == name and it.status != "unknown" for it in await self.gateway.api.discover(service))

    async def client(self):
        return await self._stack.enter_async_context(connected(self.port))

    async def ask(self, *given, **named):
        async with connected(self.port) as client:
            return await client.ask(*given, **named)

    def ejections(self):
        return sum(count for (name, _), count in self.hub.api.counters().items() if "ejections" in name)

    def count(self, name, **labels):
        return self.gateway.api.counters().get((f"mpreg_gateway_{name}_total", tuple(labels.items())), 0)


@pytest.fixture
def site(node):
    """`async with site(path)` has one application: at the gateway's `own` hub, or at another one, which it reaches
    through the `hubs`. Without a path, it has nothing.
    """

    @asynccontextmanager
    async def make(path=None, gateway=None, proxy=None, **sections):
        with anyio.fail_after(60):
            async with anyio.create_task_group() as tasks:
                async with AsyncExitStack() as stack:
                    it = Site(node, stack, tasks)
                    if path == "own":
                        it.hub = await it.node("g", "global", "eu", gateway=gateway or {}, **sections)
                    elif path is not None:
                        it.hub = await it.node("g", "global", "eu", **sections)
                        await it.node("us", "regional", "us", above=it.hub, gateway=gateway or {})
                    if path is not None:
                        it.app = await it.application("web-1", it.hub, proxy=proxy)
                    yield it
                tasks.cancel_scope.cancel()

    return make
