"""The servers of each system, with one in each region, and the way to run a program beside one."""

import asyncio
import json
import sys
from asyncio.subprocess import Process
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from three_nodes.hubs import THREE_VOTERS, Hubs, Place, Setup
from three_nodes.regions import Site
from three_nodes.trio import Servers, program

from distance import programs

OTHER = {"us": "eu", "eu": "us"}
SERVER_PORT, PROXY_PORT, ETCD_PORT, ETCD_PEER_PORT = 9000, 9001, 2379, 2380
HAPROXY = """global
  nbthread 1
  maxconn 500
listen far
  mode http
  timeout connect 5s
  timeout client 5m
  timeout server 5m
  http-reuse always
  option http-no-delay
  bind 127.0.0.1:{port}
  server far {server}
"""


class System(Servers):
    """Servers at `sites`. The programs run with the interpreter `python`."""

    sites: Mapping[str, Site]
    python = sys.executable

    def endpoint(self, region: str, service_region: str) -> tuple[str, str, int]:
        """Return the protocol, host and port for a program in `region`."""
        raise NotImplementedError

    async def begin(self, region: str, work: Callable[..., object], *arguments: object) -> Process:
        """Start one of `programs` in a region. It calls the services of the other region."""
        service_region = region if work is programs.serve else OTHER.get(region, region)
        tls = self.credentials.files if self.is_secure else ()
        call = json.dumps([*self.endpoint(region, service_region), tls, service_region, work.__name__, *arguments])
        return await self.spawn(*self.sites[region].prefix, self.python, "-P", "-m", programs.__name__, call)

    async def run(self, region: str, work: Callable[..., object], *arguments: object) -> Any:
        """Run a program to its end, and return its result."""
        return await result_of(await self.begin(region, work, *arguments))

    async def start_far(self) -> None:
        """Start the server of the second region, unless `start` has."""

    async def serve(self) -> None:
        """Start the services of both regions, and wait until each reaches the other's."""
        await self.start_far()
        for region in OTHER:
            await self.begin(region, programs.serve)
        await asyncio.gather(*(self.run(region, programs.reach) for region in OTHER))


async def result_of(process: Process) -> Any:
    """End a program's input, and return its result."""
    output, _ = await process.communicate(b"\n")
    if process.returncode:
        raise RuntimeError(f"a program has ended with {process.returncode}: see its log")
    return json.loads(output)


class Mpreg(Hubs, System):
    """Three global hubs, or for two regions a global and a regional one. `checkout` has a `.venv` with its mpreg."""

    def __init__(self, sites: Mapping[str, Site], engine: str = "", checkout: Path | None = None) -> None:
        self.sites, self._far = sites, Place("eu", "regional", "us-global")
        super().__init__(THREE_VOTERS if len(sites) > 2 else (THREE_VOTERS[0], self._far), Setup(engine=engine), sites)
        if checkout is not None:
            self.python, self.name = str(checkout.absolute() / ".venv/bin/python"), f"{self.name} ({checkout.name})"

    def command(self, config: Path) -> tuple[str, ...]:
        """Return the command that runs a hub."""
        return self.python, "-P", "-m", "mpreg_cli", "run", "--config", str(config)

    async def start(self) -> None:
        """Start the global hubs."""
        await (super().start() if len(self.sites) > 2 else self.start_hub(THREE_VOTERS[0]))

    async def start_far(self) -> None:
        """Start the regional hub."""
        await self.start_hub(self._far)

    def endpoint(self, region: str, service_region: str) -> tuple[str, str, int]:
        """Return the hub of the program's own region."""
        hub = next(hub for hub in self.hubs.values() if hub.host == self.sites[region].host)
        return "mpreg", hub.host, hub.port


class Peer(System):
    """A system without TLS."""

    def __init__(self, sites: Mapping[str, Site]) -> None:
        super().__init__()
        self.sites = sites


class Tcp(Peer):
    """Callers connect to the service."""

    name = "TCP"

    async def start(self) -> None:
        """It has no server."""

    def endpoint(self, region: str, service_region: str) -> tuple[str, str, int]:
        """Return the service's own address."""
        return "http", self.sites[service_region].host, SERVER_PORT


class Haproxy(Tcp):
    """Callers connect to HAProxy in their own region."""

    name = "HAProxy"

    async def start(self) -> None:
        """Start a proxy in each region."""
        haproxy = program("haproxy", "apt-get install haproxy")
        for region, other in OTHER.items():
            file = self.folder / f"{region}.cfg"
            file.write_text(HAPROXY.format(port=PROXY_PORT, server=f"{self.sites[other].host}:{SERVER_PORT}"))
            await self.spawn(*self.sites[region].prefix, haproxy, "-db", "-f", str(file))

    def endpoint(self, region: str, service_region: str) -> tuple[str, str, int]:
        """Return the proxy for a caller."""
        return super().endpoint(region, region) if region == service_region else ("http", "127.0.0.1", PROXY_PORT)


class Etcd(Peer):
    """A member in each region, with etcd's defaults."""

    name = "etcd"

    async def start(self) -> None:
        """Start the members."""
        etcd, url = program("etcd", "apt-get install etcd-server"), f"http://127.0.0.1:{ETCD_PORT}"
        peers = {region: f"http://{site.host}:{ETCD_PEER_PORT}" for region, site in self.sites.items()}
        for region, peer in peers.items():
            await self.spawn(
                *self.sites[region].prefix, etcd, "--name", region, "--data-dir", str(self.folder / region),
                "--listen-client-urls", url, "--advertise-client-urls", url, "--listen-peer-urls", peer,
                "--initial-advertise-peer-urls", peer, "--initial-cluster", ",".join(map("=".join, peers.items())),
            )  # fmt: skip

    def endpoint(self, region: str, service_region: str) -> tuple[str, str, int]:
        """Return the member of the program's own region."""
        return "etcd", "127.0.0.1", ETCD_PORT
