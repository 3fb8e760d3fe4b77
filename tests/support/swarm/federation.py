"""The nodes and clients of a plan, each on a machine of its own, and what one can do to their processes."""

import shutil
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import cache, partial
from logging import LogRecord
from math import ceil
from pathlib import Path
from random import Random
from types import MappingProxyType
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

import anyio
import trial_balancers
from grant_model import EVERYTHING
from msgspec import structs

from mpreg_client import Client
from mpreg_core import MpregError, StorageError, seconds
from mpreg_node import Node
from mpreg_node.config.load import read_config
from mpreg_node.kernel.journal import UnreadableRecordError
from mpreg_node.plugins.discovery import load_plugins
from mpreg_node.security.jwt import Tokens
from mpreg_testkit.sim.fleet import place_of, region_name
from mpreg_testkit.sim.network import Faults, Link
from mpreg_testkit.sim.world import World
from swarm import system
from swarm.processes import Machine, Process
from swarm.sockets import Internet

if TYPE_CHECKING:
    from swarm.plan import Plan

Program = Callable[["Host"], Awaitable[None]]

CLEANUP_S = 10
plugins = cache(partial(load_plugins, extra=[("trial", trial_balancers)]))

LISTENERS = {"dns": {"port": 8600, "allow": ["198.18.0.0/15"]}, "gateway": {"port": 8090}}
"""The options of the listener that the workload of the same name needs."""


SECRET = "5f1c9a7e" * 8


RIVALS = ("left", "right")
"""The teams of the workload `claims`. Each serves the service of its name."""


def token_of(subject: str, role: str) -> str:
    """A token that is valid whatever a machine's clock says."""
    return Tokens("mpreg", secret=SECRET).issue(subject, role, 0, 2**32)


class Violation(BaseException):
    """A check has failed. It is no `Exception`, so that no handler of errors takes it for one of mpreg's."""

    def __init__(self, check: str, text: str) -> None:
        super().__init__(f"{check}: {text}")
        self.check = check


class Host:
    """A program on its machine. `api` is its `Client` or its embedded node while that runs, else None."""

    def __init__(self, federation: Federation, name: str, machine: Machine, program: Program | None) -> None:
        self.federation, self.name, self.machine, self.program = federation, name, machine, program
        self.process: Process | None = None
        self.api: Any = None
        self.life = 0
        self.is_stopping = self._restarts = False
        self._stop: anyio.Event | None = None

    @property
    def is_alive(self) -> bool:
        return self.process is not None and self.process.is_alive

    @property
    def is_running(self) -> bool:
        return self.is_alive and self.api is not None and not self.is_stopping and not self.process.is_paused

    @property
    def will_run(self) -> bool:
        """True if it is alive, and either is not stopping or starts again after that."""
        return self.is_alive and (self._restarts or not self.is_stopping)

    def start(self) -> None:
        """Start it now, or as soon as it has stopped."""
        self._restarts = self.is_alive and self.is_stopping
        if not self.is_alive:
            self.life += 1
            self.machine.is_up, self.is_stopping, self._stop = True, False, None
            self.process = Process(self.federation.world, self.machine, self.name, self.federation.on_error)
            self.process.spawn(self._main)

    def stop(self) -> None:
        """As SIGTERM does."""
        self.is_stopping = True
        if self._stop is not None:
            self._stop.set()

    def kill(self) -> None:
        self.api = None
        if self.is_alive:
            self.process.kill()

    def run(self, program: Program | None) -> None:
        """Cancel its program, and run another one, also after each restart."""
        self.program = program
        if self.is_running:
            with self.process.entered():
                self._working.cancel()
            self.process.spawn(self._begin_work)

    async def _begin_work(self) -> None:
        self._tasks.start_soon(self._work)

    def look(self, at: Callable[[Any], Any]) -> Any:
        """Call a function with `api`, within the process."""
        with self.process.entered():
            return at(self.api)

    async def _main(self) -> None:
        process = self.process
        await self._live()
        self.federation.world.later(0, lambda: process.is_alive and self._exit())

    def _exit(self) -> None:
        self.kill()
        if self._restarts:
            self.start()

    async def _live(self) -> None:
        raise NotImplementedError

    async def _serve(self, api: Any) -> None:
        self.api, self._stop = api, anyio.Event()
        async with anyio.create_task_group() as tasks:
            self._tasks = tasks
            tasks.start_soon(self._work)
            if not self.is_stopping:
                await self._stop.wait()
            tasks.cancel_scope.cancel()

    async def _work(self) -> None:
        with anyio.CancelScope() as self._working:
            if self.program is not None:
                await self.program(self)


class ClientHost(Host):
    hubs: list[NodeHost]

    async def _live(self) -> None:
        token = token_of(self.name, "program") if self.federation.plan.has_roles else ""
        while not self.is_stopping:
            try:
                async with Client(
                    *(f"{hub.machine.name}:8084" for hub in self.hubs), name=self.name, token=token
                ) as client:
                    await self._serve(client)
            except MpregError:
                if self.api is not None:
                    raise
                await anyio.sleep(0.5)


class NodeHost(Host):
    """`refusal` is why it did not start. A standby has a `primary`."""

    tier: str
    region: str
    parent: NodeHost | None
    primary: NodeHost | None = None
    zone = refusal = ""
    last_stack: Any = None
    """Its `stack` when it was last stopped or killed."""

    role: Mapping[str, Any] = MappingProxyType({})
    tenant: Mapping[str, Any] = EVERYTHING
    """The grants of the role `tenant`."""

    @property
    def is_unconfigured(self) -> bool:
        return "unconfigured" in self.federation.plan.distance and self in self.federation.hubs

    @property
    def folder(self) -> Path:
        return (self.federation.folder / self.name if self.is_unconfigured else self.federation.folder) / self.name

    @property
    def host_name(self) -> str:
        """Its machine has a new name at each start, as a container has. With an empty disk, it has the first again."""
        return f"{self.name}-{self.life}" if self.folder.exists() else self.name

    def stop(self) -> None:
        self.last_stack = self.stack() or self.last_stack
        super().stop()

    def kill(self) -> None:
        """What it writes while its tasks unwind does not reach the disk."""
        self.last_stack = self.stack() or self.last_stack
        if not self.is_alive or not self.folder.exists():
            return super().kill()
        kept = shutil.copytree(self.folder, self.federation.folder / "kept")
        super().kill()
        shutil.rmtree(self.folder)
        kept.rename(self.folder)
        return None

    def reload(self, role: dict[str, Any]) -> None:
        """Give the role `team0` other grants. For the node's own program."""
        self.role = role
        self.embedded.change(structs.replace(self.config, security=self.federation.config_of(self).security))

    def wipe(self) -> None:
        shutil.rmtree(self.folder, ignore_errors=True)

    def stack(self) -> Any:
        """Its part in the pool that decides; None if it has none now."""
        return self.api._state.stacks.get(self.federation.pool) if self.api is not None else None

    def breakers(self) -> Any:
        return self.api._driver.core.itself.requests.locator.planner.breakers

    def voters(self) -> set[str]:
        return set(stack.counted()) if (stack := self.stack()) is not None else set()

    async def _live(self) -> None:
        self.refusal = ""
        try:
            self.config = self.federation.config_of(self)
            listens = bool(self.federation.listeners_at(self))
            loaded = plugins(block=("admin-http", "consul")) if listens else plugins()
            self.embedded = Node(self.config, plugins=loaded, services=listens)
            async with self.embedded as node:
                await self._serve(node)
        except UnreadableRecordError as error:  # no fault of a disk leaves such a record, because of its checksum
            self.federation.fail(Violation("records", f"{self.name} cannot read what it wrote: {error}"))
        except StorageError as error:
            self.refusal = str(error)


class Federation:
    """`deciders` are the hubs of `pool`, which decides for `scope`. `entries` are the hubs that clients know.

    Programs begin operations only while it `is_busy`, and end their loops once it `is_over`. `newcomers` are
    hubs outside the layout, which get no faults and no programs.
    """

    def __init__(self, plan: Plan, folder: Path) -> None:
        self.plan, self.folder = plan, folder
        self.world = World(plan.seed, Faults(loss=plan.loss))
        self.internet = Internet(self.world)
        self.hubs: list[NodeHost] = []
        self.leaves: list[NodeHost] = []
        self.pods: list[NodeHost] = []
        self.newcomers: list[NodeHost] = []
        self.clients: list[ClientHost] = []
        self.is_busy = self.is_over = False
        self.outdated_bytes = 0  # of the engine's decisions that a restore has replaced
        self.pod_program: Program | None = None
        self.scope, self.pool = "federation", "global"
        self._rng = Random(f"{plan.seed}/machines")
        kind, count = plan.layout.split(":")
        count, home = int(count) + (kind == "planet" and plan.has_domains), region_name(0)
        for number in range(count if kind == "hubs" else 1):
            self.hubs.append(self.node(f"global-{number + 1}", "global", home))
        for number in range(1, count if kind == "redundant" else 0):
            self.hubs.append(self.node(f"global-{number + 1}", "global", region_name(number)))
        for region in map(region_name, range({"hubs": 0, "region": 1}.get(kind, count))):
            above = next((hub for hub in self.hubs if hub.region == region), self.hubs[0])
            self.hubs.append(regional := self.node(region, "regional", region, above))
            if kind == "redundant":
                self.hubs.append(standby := self.node(f"{region}-standby", "regional", region, above))
                standby.primary = regional
            for number in range(count if kind == "region" else 1):
                self.hubs.append(self.node(f"{region}-{number + 1}", "local", region, regional))
        if kind == "region":
            self.scope, self.pool = "region", f"regional:{home}"
            for hub, zone in zip(self.deciders, "xyzx" * plan.has_domains, strict=False):
                hub.zone = zone
        if plan.has_pods or plan.has_owners:  # else the first pods would vote, and take the local quorum along
            self.leaves = [self.node(f"leaf-{n}", "cluster", self.hubs[-1].region, self.hubs[-1]) for n in (1, 2)]

    @property
    def deciders(self) -> list[NodeHost]:
        outside = "global" if self.scope == "region" else "local"
        return [hub for hub in self.hubs if hub.tier != outside and hub.primary is None]

    @property
    def entries(self) -> list[NodeHost]:
        return self.deciders if self.scope == "region" else self.hubs

    @property
    def hosts(self) -> list[Host]:
        return [*self.hubs, *self.leaves, *self.pods, *self.clients]

    @property
    def now_s(self) -> float:
        return seconds(self.world.now_ns)

    def fail(self, violation: Violation) -> None:
        """End the run. The violation is raised by the world, and not within the process that found it."""

        def raise_it() -> None:
            raise violation

        self.world.later(0, raise_it)

    def on_error(self, text: str) -> None:
        self.fail(Violation("bug", text))

    def machine(self, region: str) -> Machine:
        """A new machine. Its address is of the range for benchmarks (RFC 2544), which no network routes."""
        number = len(self.internet.machines)
        name = f"198.18.{number // 250}.{number % 250 + 1}"
        self.internet.machines[name] = Machine(name, -self._rng.randrange(10**13), sync_s=self.plan.sync_s)
        self.world.network.place(name, place_of(region))
        return self.internet.machines[name]

    def node(self, name: str, tier: str, region: str, parent: NodeHost | None = None) -> NodeHost:
        host = NodeHost(self, name, self.machine(region), None)
        host.tier, host.region, host.parent = tier, region, parent
        return host

    def client(self, name: str, hubs: list[NodeHost], program: Program | None = None, far_s: float = 0) -> ClientHost:
        host = ClientHost(self, name, self.machine(hubs[0].region), program)
        host.hubs = hubs
        self.world.network.slow[host.machine.name] = Link(delay_s=far_s)
        self.clients.append(host)
        host.start()
        return host

    def limit(self, host: Host, bytes_s: float) -> None:
        """Put a host at a site of its own, behind a link with this bandwidth. The machines of no site share it."""
        bandwidth, site = self.world.bandwidth, host.machine.name
        bandwidth.regions[site] = site
        for other in dict.fromkeys(("", *bandwidth.regions.values())):
            if other != site:
                bandwidth.limit(site, other, bytes_s)

    def kill(self) -> None:
        for host in (*self.hosts, *self.newcomers):
            host.kill()

    def listeners_at(self, host: NodeHost) -> list[str]:
        """The first of the `entries` and the last hub have the listeners that the workloads need."""
        return [name for name in LISTENERS if name in self.plan.workloads and host in (self.entries[0], self.hubs[-1])]

    @property
    def gateway_route(self) -> str:
        """The route by which the clients of the gateways name their service."""
        return Random(f"{self.plan.seed}/route").choice(("host", "host", "path", "openai"))

    def quorum_of(self, voters: int) -> int:
        """As `docs/consensus.md` says. After a swap, the pool may run either engine."""
        return max(voters // 2 + 1, ceil(voters * self.plan.settings.get("quorum.threshold", 0.6)))

    def survives_each_domain(self, voters: set[str]) -> bool:
        """True if these voters keep a quorum without any one zone or region."""
        votes = Counter(hub.zone or hub.region for hub in self.deciders if hub.name in voters)
        return len(voters) - max(votes.values(), default=0) >= self.quorum_of(len(voters))

    def config_of(self, host: NodeHost) -> Any:
        plan, place = self.plan, place_of(host.region)
        peers = [hub for hub in self.hubs if hub.tier == "global" and hub is not host] if host.tier == "global" else []
        node = {"id": host.name, "hub_tier": host.tier, "region": host.region}
        node["coordinates"] = {"latitude": place.latitude, "longitude": place.longitude}
        federation = {"default_scope": self.scope} if host.tier != "global" else {}
        if peers:
            federation |= {"seeds": [f"{hub.machine.name}:8082" for hub in peers], "bootstrap_expect": len(peers) + 1}
        if host.parent is not None:
            node["parent_hub"], federation["peers"] = host.parent.name, {host.parent.name: host.parent.machine.name}
        if host.zone:
            node["tags"] = {"zone": host.zone}
        if host.primary is not None:
            node["stands_by_for"], federation["peers"][host.primary.name] = host.primary.name, host.primary.machine.name
        if host not in self.pods:
            node["data_dir"] = str(self.folder)
        pool = {family: {"strategy": name} for family, name in (plan.strategies | {"consensus": plan.engine}).items()}
        options, overrides = {each["strategy"]: each for each in pool.values()}, {}
        for key, value in plan.settings.items():
            first, _, rest = key.partition(".")
            if first in options:
                options[first][rest] = value
            else:
                overrides[key] = value
        for name in self.listeners_at(host):
            overrides[f"plugins.options.{name}"] = LISTENERS[name] | {"host": host.machine.name}
            if name == "gateway" and self.gateway_route != "host":
                overrides["plugins.options.gateway"]["routes"] = ["host", self.gateway_route]
            if name == "gateway" and self.plan.seed % 4:
                overrides["plugins.options.gateway"]["keep_alive"] = 10 ** (self.plan.seed % 4 - 1)
        data = {
            "node": node,
            "federation": federation,
            "network": {"listen_host": host.machine.name},
            "security": {
                "strangers_are_nodes": True,
                "network_is_encrypted": True,
                "authentication": {"method": "none"},
            },
            "memory": {"cleanup_interval": CLEANUP_S},
            "recorder": {"minutes": 0},  # it forks
            "tiers": dict.fromkeys(("global", "regional", "local"), pool),
        }
        if plan.has_roles:
            data["security"]["authentication"] = {"method": "jwt", "secret_key": SECRET}
            data["security"]["authorization"] = {"roles": {"program": EVERYTHING, "team0": dict(host.role)}}
        if "claims" in plan.workloads:
            data["security"]["authorization"]["roles"] |= {team: {"serve": [team]} for team in RIVALS}
        if "lost_grants" in plan.workloads:
            data["security"]["authorization"]["roles"]["tenant"] = dict(host.tenant)
        if host.is_unconfigured:
            del node["id"], node["data_dir"]
            federation.pop("bootstrap_expect", None)
        with patch("socket.gethostname", lambda: host.host_name):
            config, problems = read_config(
                data=data, overrides=overrides, env={"STATE_DIRECTORY": str(host.folder.parent)}
            )
        assert not problems, problems
        return config

    def wait(self, done: Callable[[], object], within_s: float, every_s: float = 0.1) -> bool:
        """Let time pass until a condition holds. False if it does not in time."""
        end_s = self.now_s + within_s
        while not done():
            if self.now_s >= end_s:
                return False
            self.world.run(every_s)
        return True

    def call(self, host: Host, work: Callable[[Any], Awaitable[Any]], within_s: float = 600) -> Any:
        """Run a function of a host's `api` in its process until it ends. Return or raise as it did."""

        async def run() -> tuple[Any, MpregError | None]:
            try:
                return await work(host.api), None
            except MpregError as error:
                return None, error

        task = host.process.spawn(run)
        if not self.wait(task.done, within_s, 0.02):
            raise Violation("liveness", f"a call at {host.name} has not ended after {within_s:g} s")
        result, error = task.result()
        if error is not None:
            raise error
        return result


@contextmanager
def formed(plan: Plan, folder: Path, on_log: Callable[[LogRecord], None] = lambda record: None) -> Iterator[Federation]:
    """A federation whose hubs have started and met, for a test with a scenario of its own."""
    federation = Federation(plan, folder)
    with system.replaced(federation.internet, {}, on_log):
        try:
            for hub in federation.hubs:
                hub.start()
            federation.world.run(15)
            yield federation
        finally:
            federation.kill()
