"""What strangers can cost a node, and what encryption costs.

    python contrib/benchmarks/under_attack.py [--runs 3] [--network 127.0]

A global hub and two regional ones run in processes of their own. A stranger floods the hub with forged datagrams, opens
connections and says nothing on them, and sends false records on one connection for 10 seconds. `--network` begins the
loopback addresses that are used.
"""

import argparse
import asyncio
import base64
import json
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import AsyncExitStack, contextmanager
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent))

import uvloop
from attackers import ON_ONE_CONNECTION, PORTS, Process, flood, open_half, pour
from three_nodes.load import run

from mpreg_client import Client
from mpreg_client.connection.tls import tls_context
from mpreg_core import Request
from mpreg_core.frames.codec import encode_frame
from mpreg_node import Node, load_config

RATE, FLOOD_S, POUR_S, ASK_S = 10_000, 5.0, 10.0, 4.0
KEY = base64.b64encode(bytes(32)).decode()
SEALED, TLS = "with gossip keys", "with TLS"
FORGED = encode_frame((1 << 64) - 1, "member-2", b"\x93\x01\x02\x03")  # looks like a sealed one of a live member


class Bench:
    """The nodes, and the figures of all runs by name."""

    def __init__(self, network: str, folder: str) -> None:
        self.network = network
        self.found: dict[str, list[float]] = {}
        for command in (["ca", "create"], ["cert", "create", "--node", "hub"], ["cert", "create", "--client", "me"]):
            subprocess.run([Path(sys.executable).with_name("mpreg"), "tls", *command], cwd=folder, check=True,
                           capture_output=True)  # fmt: skip
        self.files = {name: f"{folder}/{name}" for name in ("ca.pem", "hub.pem", "hub.key", "me.pem", "me.key")}
        own = {"ca_file": "ca.pem", "cert_file": "hub.pem", "key_file": "hub.key"}
        tls = {"tls_enabled": True} | {key: self.files[name] for key, name in own.items()}
        self.security: dict[str, dict[str, object]] = {"": {}, SEALED: {"gossip_keys": [KEY]}, TLS: tls}

    def sources(self, count: int) -> list[str]:
        """Addresses of strangers."""
        return [f"{self.network}.9.{number + 1}" for number in range(count)]

    @contextmanager
    def hub(self, how: str = "", members: int = 0) -> Iterator[Process]:
        """A hub, with some members."""
        made = [Process("hub", f"{self.network}.8.1", **self.security[how])]
        try:
            for number in range(members):
                host = f"{self.network}.8.{number + 2}"
                made.append(Process(f"member-{number + 2}", host, made[0], **self.security[how]))
            time.sleep(2)
            yield made[0]
        finally:
            for each in made:
                each.stop()

    def note(self, name: str, value: float) -> None:
        """A figure of this run."""
        self.found.setdefault(name, []).append(value)
        print(f"  {name}: {value:.4g}", flush=True)

    # the attacks

    def forged_datagrams(self) -> None:
        """From one address and from many, with keys and without."""
        for how, datagram in (("", FORGED), (SEALED, b"\x01" + bytes(100))):
            with self.hub(how, members=2) as hub:
                for count in (1, 64):
                    begun = hub.cpu_s()
                    flood((hub.host, PORTS["membership"]), datagram, self.sources(count), RATE, FLOOD_S)
                    name = f"{RATE:,} forged datagrams a second from {count} addresses {how}".strip()
                    self.note(f"{name}, % of a core", 100 * (hub.cpu_s() - begun) / FLOOD_S)
                self.note(f"members suspected meanwhile {how}".strip(), hub.suspected())

    def half_open(self) -> None:
        """A thousand connections to a port of the node, and to the HTTP port."""
        hello = b"\x16\x03\x01\x01\x00\x01"  # of TLS
        for how, port, first in (("", "membership", b"\0"), (TLS, "membership", hello), ("", "listen", b"GET /")):
            with self.hub(how) as hub:
                self.note("/livez at rest, ms", hub.livez_ms())
                before = hub.memory_mb()
                held = open_half((hub.host, PORTS[port]), self.sources(8), 1_000, first)
                name = f"1,000 half-open connections to the {'HTTP' if port == 'listen' else port} port {how}".strip()
                self.note(f"{name}, /livez ms", hub.livez_ms())
                self.note(f"{name}, MB", hub.memory_mb() - before)
                for each in held:
                    each.close()

    def one_connection(self) -> None:
        """What one connection can make a node hold."""
        for what, (port, frame) in ON_ONE_CONNECTION.items():
            with self.hub() as hub:
                hub.livez_ms()
                before = hub.memory_mb()
                pour((hub.host, PORTS[port]), frame, POUR_S)
                self.note(f"one connection with {what}, MB", hub.memory_mb() - before)

    # the price of encryption

    async def requests(self) -> None:
        """Requests over mutual TLS beside plain ones: client, hub, client.

        Other programs change the rate, so the processor time that a request takes is compared.
        """
        rates = []
        for how in ("", TLS):
            files = self.files
            tls = tls_context(files["ca.pem"], files["me.pem"], files["me.key"]) if how else None
            with self.hub(how) as hub:
                at = f"{hub.host}:{PORTS['routing']}"
                async with Client(at, tls=tls) as server, Client(at, tls=tls) as client:
                    await server.serve("echo", echo)
                    begun = hub.cpu_s() + time.process_time()
                    load = await run(lambda _, ask=client.request: ask("echo", "x" * 126), 64, ASK_S)
                    rates.append(load.rate / (hub.cpu_s() + time.process_time() - begun))
            self.note(f"requests a second {how}".strip(), load.rate)
        self.note("requests over mutual TLS for the same processor time, share of plain ones", rates[1] / rates[0])

    async def gossip(self) -> None:
        """Processor time for a datagram between nodes with keys, beside those without."""
        costs = [await self._cost(self.security[how]) for how in ("", SEALED)]
        self.note("sealed gossip and membership, times the processor time of plain ones", costs[1] / costs[0])

    async def _cost(self, security: dict[str, object]) -> float:
        ports = {f"{plane}_port": port for plane, port in PORTS.items()}
        nodes = []

        def frames() -> int:
            counted = [each for node in nodes for each in node._driver.traffic.counters()]
            return sum(count for (name, _), count in counted if name == "mpreg_frames_in_total")

        async with AsyncExitStack() as stack:
            for number in range(8):
                node = {"id": f"n{number}", "hub_tier": "regional" if number else "global", "region": f"n{number}"}
                config = {
                    "node": node | {"storage": "memory"} | ({"parent_hub": "n0"} if number else {}),
                    "network": {"listen_host": f"{self.network}.8.{number + 1}", **ports},
                    "federation": {"peers": {"n0": {"host": f"{self.network}.8.1", **ports}}} if number else {},
                    "membership": {"probe_interval": 0.05, "probe_timeout": 0.5},
                    "gossip": {"interval": 0.05},
                    "monitoring": {"metrics_enabled": False},
                    "security": security,
                }
                with tempfile.NamedTemporaryFile("w", suffix=".json") as file:
                    json.dump(config, file)
                    file.flush()
                    nodes.append(await stack.enter_async_context(Node(load_config(file.name))))
            await asyncio.sleep(2)
            before, begun = frames(), time.process_time()
            await asyncio.sleep(FLOOD_S)
            return (time.process_time() - begun) / (frames() - before)


async def echo(request: Request) -> object:
    """The service."""
    return request.payload


def main() -> None:
    """Print each figure of each run, then the medians."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--network", default="127.0")
    given = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        bench = Bench(given.network, folder)
        for number in range(given.runs):
            print(f"run {number + 1}")
            bench.forged_datagrams()
            bench.half_open()
            bench.one_connection()
            uvloop.run(bench.requests())
            uvloop.run(bench.gossip())
    print("medians")
    for name, values in bench.found.items():
        print(f"  {name}: {statistics.median(values):.4g}")


if __name__ == "__main__":
    main()
