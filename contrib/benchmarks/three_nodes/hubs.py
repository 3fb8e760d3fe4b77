"""Hubs of mpreg, each a process of `mpreg run`. By default they have a disk and the security of `mpreg init`."""

import asyncio
import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

from mpreg_client import Client, MpregError
from three_nodes.regions import LOOPBACK, Site
from three_nodes.trio import START_S, Servers, free_ports, program

PLANES = ("listen", "gossip", "membership", "consensus", "routing")


class Place(NamedTuple):
    """A hub's place in the tree. `role` is one of `mpreg init`, and `parent` is the id of the hub above."""

    region: str
    role: str
    parent: str = ""

    @property
    def id(self) -> str:
        """The node's id."""
        return f"{self.region}-{self.role}"


ONE_HUB = (Place("us", "global"),)
"""Only a global hub is ready without a hub above it."""

THREE_VOTERS = (Place("us", "global"), Place("eu", "global"), Place("ap", "global"))
TWO_REGIONS = (
    Place("us", "global"),
    Place("us", "regional", "us-global"),
    Place("eu", "regional", "us-global"),
    Place("us", "local", "us-regional"),
    Place("eu", "local", "eu-regional"),
)


@dataclass(frozen=True)
class Setup:
    """The configuration of all hubs. An empty `engine` is the default one, and `network` has keys of that section."""

    is_secure: bool = True
    engine: str = ""
    has_disk: bool = True
    network: Mapping[str, object] = field(default_factory=dict)


class Hub(NamedTuple):
    """A running hub. `port` takes clients."""

    host: str
    port: int
    http_port: int
    pid: int

    @property
    def address(self) -> str:
        """The address for a `Client`."""
        return f"{self.host}:{self.port}"

    def cpu_s(self) -> float:
        """The CPU time of all its threads."""
        return (
            sum(int(file.read_text().split()[0]) for file in Path(f"/proc/{self.pid}/task").glob("*/schedstat")) / 1e9
        )


class Hubs(Servers):
    """A federation. `sites` maps a region to its site, which is loopback by default."""

    is_peer = False

    def __init__(self, places: Sequence[Place], setup: Setup, sites: Mapping[str, Site] | None = None) -> None:
        super().__init__(is_secure=setup.is_secure)
        self.name = " ".join(filter(None, ("mpreg", setup.engine, "" if setup.has_disk else "in memory")))
        self.hubs: dict[str, Hub] = {}
        self._places = places
        self._setup = setup
        self._sites = {place.id: (sites or {}).get(place.region, LOOPBACK) for place in places}
        self._ports = {
            place.id: dict(zip((f"{plane}_port" for plane in PLANES), free_ports(len(PLANES)), strict=True))
            for place in places
        }

    async def start(self) -> None:
        """Start all hubs. Several global hubs are ready when all of them vote."""
        for place in self._places:
            await self.start_hub(place)
        voters = [place.id for place in self._places if place.role == "global"]
        async with asyncio.timeout(START_S):
            for voter in voters if len(voters) > 1 else ():
                async with self.client(voter) as client:
                    while await voters_at(client) < len(voters):
                        await asyncio.sleep(0.1)

    async def start_hub(self, place: Place) -> None:
        """Start one hub, and do not wait for it."""
        site, ports = self._sites[place.id], self._ports[place.id]
        process = await self.spawn(*site.prefix, *self.command(self._write(place)))
        self.hubs[place.id] = Hub(site.host, ports["routing_port"], ports["listen_port"], process.pid)

    def command(self, config: Path) -> tuple[str, ...]:
        """The command that runs a hub."""
        return program("mpreg", "make install"), "run", "--config", str(config)

    def client(self, hub: str) -> Client:
        """A new client of a hub, not yet connected."""
        return Client(self.hubs[hub].address, tls=self.tls, connect_timeout=START_S)

    def _write(self, place: Place) -> Path:
        config = self._config(place)
        if self.is_secure:
            return self.credentials.write_node(place.id, self._sites[place.id].host, place.region, config)
        file = self.folder / f"{place.id}.json"
        file.write_text(json.dumps(config))
        return file

    def _config(self, place: Place) -> dict[str, Any]:
        setup = self._setup
        config: dict[str, Any] = {
            "node": {"id": place.id, "region": place.region, "hub_tier": place.role},
            "network": {"listen_host": self._sites[place.id].host, **self._ports[place.id], **setup.network},
            "monitoring": {"metrics_port": 0},
        }
        voters = [it.id for it in self._places if it.role == "global"]
        if place.parent:
            config["node"]["parent_hub"] = place.parent
            parent = {"host": self._sites[place.parent].host, **self._ports[place.parent]}
            config["federation"] = {"peers": {place.parent: parent}}
        elif len(voters) > 1:
            seeds = [f"{self._sites[it].host}:{self._ports[it]['membership_port']}" for it in voters]
            config["federation"] = {"seeds": seeds, "bootstrap_expect": len(seeds)}
        if setup.has_disk:
            config["node"]["data_dir"] = str(self.folder / place.id / "data")
        else:
            config["node"]["storage"] = "memory"
        if setup.engine:
            config["consensus"] = {"strategy": setup.engine}
        return config


async def voters_at(client: Client) -> int:
    """The number of voters of a decision, or 0 while the hub cannot decide."""
    try:
        return (await client.propose("ready", True, timeout=1.0)).voters
    except MpregError:
        return 0
