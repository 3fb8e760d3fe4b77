"""The demo's nodes: each runs in a task of its own, can be killed as if its process died, and started again."""

import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import anyio
from anyio.abc import TaskGroup, TaskStatus

from mpreg.demo.shape import FIRST, Place, Shape
from mpreg_cli.operate.security.keys import new_key
from mpreg_core import (
    PLANES,
    Cluster,
    Endpoint,
    MpregError,
    NodeId,
    Plane,
    ProxyOptions,
    Request,
    StrategyFailed,
)
from mpreg_node import ConfigProblems, Node
from mpreg_node.api.running_node import RunningNode
from mpreg_node.config.load import read_config
from mpreg_node.plugins.registry import Plugins

HOST = "127.0.0.1"
LEAVE_S = 1.0
WEBSITE = "dashboard"
"""The service as which the first hub's HTTP port is registered, so that DNS and the gateway have an answer."""

OPTIONS = {"dns": {"port": 0}, "gateway": {"port": 0}}

logging.getLogger("mpreg").addHandler(logging.NullHandler())


@dataclass
class Seat:
    """A place and the node that runs there, if one does. It keeps its ports, so that others find it again."""

    place: Place
    node: RunningNode | None = None
    endpoints: Mapping[Plane, Endpoint] = field(default_factory=dict)
    services: list[Callable[[], Awaitable[None]]] = field(default_factory=list)  # each starts to serve one
    scope: anyio.CancelScope = field(default_factory=anyio.CancelScope)
    leave: anyio.Event = field(default_factory=anyio.Event)
    gone: anyio.Event = field(default_factory=anyio.Event)


class Fleet:
    """All nodes of a federation in this process; `served` is where the first one's HTTP API listens."""

    def __init__(
        self, shape: Shape, plugins: Plugins, specs: tuple[str, ...], data: Path, api_port: int, tasks: TaskGroup
    ) -> None:
        self.shape = shape
        self.seats = {place.id: Seat(place) for place in shape.places}
        self.stopped: set[str] = set()  # regions
        self.on_problem: Callable[[str], None] = lambda line: None
        self.served: Mapping[str, Endpoint] = {}
        self._broken: set[str] = set()  # strategy errors that were already reported
        self._key = new_key()  # as every federation should have one
        self._plugins, self._specs, self._data, self._api_port, self._tasks = plugins, specs, data, api_port, tasks

    def __getitem__(self, node: NodeId) -> RunningNode:
        running = self.seats[node].node
        if running is None:
            raise LookupError(f"{node} is not running")
        return running

    @property
    def running(self) -> list[tuple[Place, RunningNode]]:
        """The nodes that run, hubs first."""
        return [(seat.place, seat.node) for seat in self.seats.values() if seat.node is not None]

    @property
    def dig(self) -> str:
        """A command that finds the demo's website by DNS. Empty without the plugin `dns`."""
        dns = self.served.get("dns")
        return f"dig @{dns.host} -p {dns.port} {WEBSITE}.service.mpreg SRV" if dns is not None else ""

    @property
    def curl(self) -> str:
        """A command that calls the demo's website through the gateway. Empty without the plugin `gateway`."""
        gateway = self.served.get("gateway")
        return f"curl -x {gateway} http://{WEBSITE}.service.mpreg/api/status" if gateway is not None else ""

    async def start_all(self) -> None:
        """Start tier after tier, the first global hub before the others. Raises what `Node` does."""
        await self.start(FIRST)
        await self._start_missing(self.shape.places)
        if "http" in self.served and (self.dig or self.curl):
            with suppress(MpregError):  # without the plugin `applications`, a hub takes no endpoints
                website = Cluster(
                    id=f"{WEBSITE}-1",
                    services=[WEBSITE],
                    endpoints=[f"http://{self.served['http']}/"],
                    proxy=ProxyOptions(rewrite_host=True),
                )
                await self[FIRST].register(website)

    async def start_region(self, region: str) -> None:
        """Start the nodes of a region that do not run."""
        await self._start_missing(self.shape.inside(region))
        self.stopped.discard(region)

    async def kill_region(self, region: str) -> None:
        """Kill the nodes of a region at once, except a global hub."""
        self.stopped.add(region)
        async with anyio.create_task_group() as killing:
            for place in self.shape.inside(region):
                killing.start_soon(self.kill, place.id)

    async def _start_missing(self, places: Sequence[Place]) -> None:
        for tier in ("global", "regional", "local", "cluster"):
            async with anyio.create_task_group() as starting:
                for place in places:
                    if place.tier == tier and self.seats[place.id].node is None:
                        starting.start_soon(self.start, place.id)

    async def start(self, node: NodeId) -> None:
        """Start the node of a place; it answers on its ports when this returns."""
        await self._tasks.start(self._run, self.seats[node])
        for serve in self.seats[node].services:
            await serve()

    async def serve(
        self, node: NodeId, service: str, handler: Callable[[Request], Awaitable[Any]], **options: Any
    ) -> None:
        """Serve at a node, now and after each of its restarts."""
        services = self.seats[node].services
        services.append(lambda: self[node].serve(service, handler, **options))
        await services[-1]()

    async def kill(self, node: NodeId) -> None:
        """Stop a node without notifying its peers, as in a crash."""
        seat = self.seats[node]
        seat.scope.cancel()
        await seat.gone.wait()

    async def stop_all(self) -> None:
        """Have every node announce its departure and stop, the lowest tiers first; for a moment at most."""
        with anyio.move_on_after(4 * LEAVE_S):
            for tier in ("cluster", "local", "regional", "global"):
                seats = [seat for seat in self.seats.values() if seat.place.tier == tier and seat.node is not None]
                for seat in seats:
                    seat.leave.set()
                for seat in seats:
                    await seat.gone.wait()
        for seat in self.seats.values():
            seat.scope.cancel()

    def unsettled(self) -> list[str]:
        """Return the nodes that are not ready, or else the pools whose members disagree on who is alive."""
        if late := [name for name, seat in self.seats.items() if seat.node is None or not seat.node.ready()]:
            return late
        pools: dict[str, dict[NodeId, set[NodeId]]] = {}
        for place, node in self.running:
            for view in node.members():
                alive = pools.setdefault(view.pool, {}).setdefault(place.id, set())
                if view.member.status == "alive":
                    alive.add(view.member.id)
        return [f"pool {pool}" for pool, views in pools.items() if any(it != views.keys() for it in views.values())]

    def region_of(self, path: Sequence[NodeId]) -> str:
        """Return the region of the last of our nodes on a request's path."""
        return next(self.seats[node].place.region for node in reversed(path) if node in self.seats)

    async def _run(self, seat: Seat, *, task_status: TaskStatus[None]) -> None:
        place = seat.place
        first = place.id == FIRST
        seat.scope, seat.leave, seat.gone = anyio.CancelScope(), anyio.Event(), anyio.Event()
        try:
            with seat.scope:
                runner = Node(self._config(seat), plugins=self._plugins, specs=self._specs, services=first)
                runner.grace_s = LEAVE_S
                async with runner as seat.node:
                    seat.endpoints = runner.endpoints
                    if first:
                        self.served = runner.served
                    async with anyio.create_task_group() as tasks:
                        tasks.start_soon(self._listen, place, seat.node)
                        task_status.started()
                        await seat.leave.wait()
                        tasks.cancel_scope.cancel()
        finally:
            seat.node = None
            seat.gone.set()

    async def _listen(self, place: Place, node: RunningNode) -> None:
        async with node.events() as events:
            async for occurrence in events:
                event = occurrence.event
                if isinstance(event, StrategyFailed) and event.error not in self._broken:
                    self._broken.add(event.error)
                    self.on_problem(f"{event.family} strategy {event.strategy} failed at {place.id}: {event.error}")

    def _config(self, seat: Seat) -> Any:
        place = seat.place
        ports = {f"{plane}_port": seat.endpoints[plane].port if seat.endpoints else 0 for plane in PLANES}
        federation: dict[str, Any] = {"name": "demo"}
        about: dict[str, Any] = {"id": place.id, "hub_tier": place.tier, "region": place.region}
        if place.parent is not None:
            about["parent_hub"] = place.parent
            above = self.seats[place.parent].endpoints
            federation["peers"] = {
                place.parent: {"host": HOST, **{f"{plane}_port": endpoint.port for plane, endpoint in above.items()}}
            }
        if place.seed is not None:
            federation["seeds"] = [str(self.seats[place.seed].endpoints["membership"])]
        latitude, longitude = place.coordinates.latitude, place.coordinates.longitude
        config, problems = read_config(
            data={
                "node": {
                    **about,
                    "coordinates": {"latitude": latitude, "longitude": longitude},
                    "data_dir": str(self._data / place.id),
                },
                "network": {"listen_host": HOST, "listen_port": self._api_port, **ports},
                "federation": federation,
                "monitoring": {"metrics_port": 0},
                "security": {"gossip_keys": [self._key]},
                "plugins": {"options": {name: it for name, it in OPTIONS.items() if name in self._plugins.services}},
            },
            env={},
        )
        if problems:
            raise ConfigProblems(problems)
        return config
