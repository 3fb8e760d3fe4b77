"""DNS, over UDP."""

import socket
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from math import inf
from random import Random
from typing import Any

import anyio
import dns.message
import dns.rcode

from mpreg_core import Cluster, NotFoundError
from swarm.chance import log_uniform
from swarm.federation import LISTENERS, Host, NodeHost
from swarm.workloads.workload import Workload

SERVICES = ("web", "db")

SPREAD_S = 10.0
"""On a calm day, a change is in each answer after this time."""

FOLLOW_S = 60.0
"""Time for a server to agree with the catalog, once all is mended."""

INSTANCES_MAX = 40
"""Their addresses fit into one datagram."""


@dataclass
class Entry:
    """A registration. It certainly stood from `sure_s` until `doubt_s`, and was removed at `gone_s`."""

    service: str
    is_healthy: bool
    sure_s: float = inf
    doubt_s: float = inf
    gone_s: float = inf


class Names(Workload):
    """An answer has only healthy instances of its service. It follows each change, and ends equal to the catalog."""

    def prepare(self) -> None:
        self.entries: dict[str, Entry] = {}  # by address
        self.servers = [hub for hub in self.federation.hubs if self.federation.listeners_at(hub)]

    def _new(self, service: str, is_healthy: bool = True) -> tuple[str, Cluster]:
        number = next(self.numbers)
        address, status = f"198.19.1.{number}", "healthy" if is_healthy else "unhealthy"
        self.entries[address] = Entry(service, is_healthy)
        return address, Cluster(
            id=f"name-{number}", services=(service,), endpoints=(f"http://{address}:80",), status=status
        )

    async def act(self, host: Host, rng: Random) -> None:
        if len(self.entries) < INSTANCES_MAX and rng.random() < 0.3:
            await self._register(host, rng)
        await self._ask(rng.choice(self.servers), rng.choice(SERVICES))

    async def _register(self, host: Host, rng: Random) -> None:
        address, cluster = self._new(rng.choice(SERVICES), rng.random() < 0.8)
        entry = self.entries[address]
        if not (await self.attempt(rng, partial(host.api.register, cluster))).is_done:
            return
        entry.sure_s = self.now_s
        if rng.random() < 0.5:
            await anyio.sleep(log_uniform(rng, 0.01, 3))
            entry.doubt_s = self.now_s
            if (await self.attempt(rng, partial(host.api.deregister, cluster.id))).is_done:
                entry.gone_s = self.now_s

    async def _ask(self, server: NodeHost, service: str, region: str = "") -> set[str] | None:
        """Return the addresses of a service, and check them. None without an answer, or after SERVFAIL."""
        settled_s = self.now_s - SPREAD_S
        response = await _query(server, ".".join(filter(None, (service, "service", region, "mpreg"))))
        if response is None:
            return None
        code, is_calm = response.rcode(), self.trouble.is_calm_since(0) and not self.federation.is_over
        if code == dns.rcode.SERVFAIL:
            return None
        found = {record.address for records in response.answer for record in records}
        said = f"{server.name} answers {dns.rcode.to_text(code)} {sorted(found)} for {service}"
        self.require(code in (dns.rcode.NOERROR, dns.rcode.NXDOMAIN), said)
        healthy = {address: it for address, it in self.entries.items() if it.service == service and it.is_healthy}
        self.require(found <= healthy.keys(), f"{said}, whose healthy instances were {sorted(healthy)}")
        if is_calm:
            gone = {address for address, it in healthy.items() if it.gone_s < settled_s}
            sure = {address for address, it in healthy.items() if it.sure_s < settled_s and it.doubt_s > self.now_s}
            self.require(not found & gone, f"{said}, long after the deregistration of {sorted(gone)}")
            has_regions = self.federation.plan.layout.startswith("planet")  # only the nearest one is in the answer
            self.require(sure <= found or (has_regions and found), f"{said}, without some of {sorted(sure)}")
        return found

    async def check(self, client: Any) -> None:
        _, cluster = self._new(SERVICES[0])
        await self._require_catalog(client)
        await client.register(cluster)
        await self._require_catalog(client)
        await client.deregister(cluster.id)
        await self._require_catalog(client)

    async def _require_catalog(self, client: Any) -> None:
        end_s = self.now_s + FOLLOW_S
        await anyio.sleep(2)
        while (differences := await self._differences(client)) and self.now_s < end_s:
            await anyio.sleep(2)
        self.require(not differences, "; ".join(differences))

    async def _differences(self, client: Any) -> list[str]:
        differences = []
        for service in SERVICES:
            listed = []
            with suppress(NotFoundError):
                listed = [it for each in await client.services(service) for it in each.instances]
            for region in sorted({hub.region for hub in self.federation.hubs}):
                live = [it for it in listed if it.region == region and it.status in ("healthy", "degraded")]
                available = [it for it in live if it.is_available] or live
                wanted = {url.split("/")[2].partition(":")[0] for it in available for url in it.endpoints}
                for server in self.servers:
                    if (found := await self._ask(server, service, region)) != wanted:
                        differences.append(f"{server.name} has {found} for {service} in {region}, not {wanted}")
        return differences


async def _query(server: NodeHost, name: str) -> dns.message.Message | None:
    query = dns.message.make_query(name, "A", use_edns=True, id=1)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock, anyio.move_on_after(2):
        sock.bind(("0.0.0.0", 0))
        sock.sendto(query.to_wire(), (server.machine.name, LISTENERS["dns"]["port"]))
        await anyio.wait_readable(sock)
        with suppress(BlockingIOError):  # the port is closed
            return dns.message.from_wire(sock.recvfrom(65_535)[0])
    return None
