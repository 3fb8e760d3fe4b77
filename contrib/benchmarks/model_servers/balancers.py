"""The processes that balance: mpreg's hubs with their gateways, and HAProxy."""

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from three_nodes import http
from three_nodes.hubs import Hubs, Place, Setup
from three_nodes.trio import START_S, Servers, free_ports, program

from model_servers.cases import HOME, SLOTS, TIMEOUT_S, Case
from mpreg_testkit.traces.replay import hubs_of

WAIT_SHARE = 0.4
"""HAProxy refuses a request that has waited this share of its timeout, or all would time out under overload."""

HAPROXY = """\
global
  nbthread 1
  maxconn 1000
defaults
  mode http
  option abortonclose
  timeout connect 5s
  timeout client 60s
  timeout server 60s
  timeout queue {queue_s:g}s
frontend callers
  bind 127.0.0.1:{port}
  http-request set-priority-class int(-1) if {{ req.hdr(x-mpreg-priority) -m found }}
  default_backend {home}
"""


class Entry(NamedTuple):
    """The address of a hub for clients, and the port of its gateway."""

    address: str
    gateway_port: int


class Federation(Hubs):
    """The same tree of hubs as in the simulation of a case, without TLS or disks. `entries` has them by region."""

    def __init__(self, case: Case) -> None:
        places: dict[str, Place] = {}
        for hub in hubs_of(case.setup):
            places[hub.id] = Place(hub.region, hub.tier, places[hub.parent].id if hub.parent else "")
        super().__init__(list(places.values()), Setup(is_secure=False, has_disk=False))
        self._gateway_ports = dict(zip(self._places, free_ports(len(places)), strict=True))
        self.entries: dict[str, list[Entry]] = {}

    async def start(self) -> None:
        """Start the hubs, and wait until each is ready."""
        await super().start()
        async with asyncio.timeout(START_S):
            for place, port in self._gateway_ports.items():
                await _until_ready(self.hubs[place.id].http_port)
                self.entries.setdefault(place.region, []).append(Entry(self.hubs[place.id].address, port))

    def _config(self, place: Place) -> dict[str, Any]:
        return super()._config(place) | {"plugins": {"options": {"gateway": {"port": self._gateway_ports[place]}}}}


async def _until_ready(port: int) -> None:
    client = http.Client(port)
    while True:
        with suppress(OSError):
            if (await client.ask("GET", "/readyz"))[0] == 200:
                return client.close()
        await asyncio.sleep(0.2)


class Haproxy(Servers):
    """`leastconn` with `maxconn`. A request goes to another region if its own is full, and the other one is not."""

    name = "haproxy"

    def __init__(self, port: int, ports_by_region: Mapping[str, Sequence[int]]) -> None:
        super().__init__()
        self._port = port
        self._servers = ports_by_region

    async def start(self) -> None:
        """Write the configuration, and start the process."""
        text = HAPROXY.format(queue_s=WAIT_SHARE * TIMEOUT_S, port=self._port, home=HOME)
        for far in self._servers.keys() - {HOME}:
            text += f"  use_backend {far} if {{ be_conn_free({HOME}) eq 0 }} {{ be_conn_free({far}) gt 0 }}\n"
        for region, ports in self._servers.items():
            text += f"backend {region}\n  balance leastconn\n"
            text += "".join(f"  server s{port} 127.0.0.1:{port} maxconn {SLOTS}\n" for port in ports)
        (file := self.folder / "haproxy.cfg").write_text(text)
        await self.spawn(haproxy_program(), "-db", "-f", str(file))


def haproxy_program() -> str:
    """Return HAProxy's path. Raises `Unavailable`."""
    return program("haproxy", "apt-get install haproxy, or leave it out of --ways")
