"""mpreg's DNS and blocking queries beside `consul agent -dev`: the same work, on loopback, in one run.

    python contrib/benchmarks/consul_comparison.py            # about two minutes

It needs `consul` (conda-forge) and `dnsperf` (Debian). Both servers get 1,000 services of one instance each through
Consul's API, and may use all processors. They take turns, and the other one is stopped by a signal meanwhile.

- DNS: dnsperf sends A and SRV queries for all services by UDP, 100 at a time. Every response must be NOERROR.
- Blocking queries: 1,000 connections wait on `health/service`. The time runs from sending a registration until the
  whole response with it has been read. Responses are not compressed. With `-dev`, Consul indents its JSON.
"""

import argparse
import json
import os
import re
import resource
import selectors
import shutil
import signal
import socket
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from http.client import HTTPConnection
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

sys.path.insert(0, str(Path(__file__).parent))

from three_nodes.comparison import Table

HTTP_PORT, DNS_PORT = 18_500, 18_600
HOSTS = {"consul": "127.64.2.1", "mpreg": "127.64.2.2"}
CONSUL = f"""
disable_update_check = true
recursors = []
connect {{ enabled = false }}
limits {{ http_max_conns_per_client = 5000 }}
ports {{ http = {HTTP_PORT}, dns = {DNS_PORT}, server = 18300, serf_lan = 18301, serf_wan = -1, grpc = -1 }}
"""
MPREG = {
    "node": {"id": "bench", "region": "dc1", "hub_tier": "global", "storage": "memory"},
    "network": {
        "listen_host": HOSTS["mpreg"],
        **{f"{name}_port": 0 for name in ("listen", "gossip", "membership", "consensus", "routing")},
    },
    "monitoring": {"metrics_port": 0},
    "hubs": {"max_clusters": 100_000},
    "plugins": {"options": {"dns": {"port": DNS_PORT, "domain": "consul"}, "consul": {"port": HTTP_PORT}}},
}
SETTLE_S = 0.7


class Server(NamedTuple):
    """One side."""

    host: str
    process: subprocess.Popen[bytes]

    def call(self, method: str, path: str, body: object = None) -> tuple[str, bytes]:
        """Return the index and the body of a response."""
        connection = HTTPConnection(self.host, HTTP_PORT, timeout=30)
        try:
            connection.request(method, f"/v1/{path}", json.dumps(body) if body else None)
            response = connection.getresponse()
            data = response.read()
            if response.status != 200:
                raise ConnectionError(f"{path}: {response.status} {data!r}")
            return response.getheader("x-consul-index", ""), data
        finally:
            connection.close()

    def wait_for(self, path: str, text: bytes) -> None:
        """Poll until a response has a text."""
        deadline_s = time.monotonic() + 60
        while time.monotonic() < deadline_s:
            with suppress(OSError):
                if text in self.call("GET", path)[1]:
                    return
            time.sleep(0.1)
        raise TimeoutError(f"{path} at {self.host} has no {text!r}")


@contextmanager
def started(name: str, directory: Path, services: int) -> Iterator[Server]:
    """Run a server with its services. It is stopped until `turn`."""
    host = HOSTS[name]
    (directory / "mpreg.yaml").write_text(json.dumps(MPREG))
    commands = {
        "consul": ("consul", "agent", "-dev", "-bind", host, "-client", host, "-log-level", "err", "-hcl", CONSUL),
        "mpreg": (sys.executable, "-m", "mpreg_cli", "run", "--config", "mpreg.yaml"),
    }
    env, quiet = {**os.environ, "CHECKPOINT_DISABLE": "1"}, subprocess.DEVNULL
    with subprocess.Popen(commands[name], cwd=directory, env=env, stdout=quiet, stderr=quiet) as process:
        try:
            server = Server(host, process)
            server.wait_for("health/state/passing", b"serfHealth")
            for number in range(services):
                address = f"127.64.{3 + number // 250}.{1 + number % 250}"
                server.call("PUT", "agent/service/register", {"Name": f"s{number}", "Address": address, "Port": 80})
            server.wait_for("catalog/services", b'"s%d"' % (services - 1))
            process.send_signal(signal.SIGSTOP)
            yield server
        finally:
            process.kill()


@contextmanager
def turn(server: Server) -> Iterator[None]:
    """Let a server run."""
    server.process.send_signal(signal.SIGCONT)
    server.wait_for("catalog/services", b'"s0"')
    time.sleep(1.5)  # for the timers that it has missed
    yield
    server.process.send_signal(signal.SIGSTOP)


def dns_rate(server: Server, queries: Path, seconds: int) -> float:
    """Return the answers a second."""
    command = ("dnsperf", "-s", server.host, "-p", str(DNS_PORT), "-d", str(queries), "-l", str(seconds), "-q", "100")
    report = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    rate = re.search(r"Queries per second:\s+([\d.]+)", report)
    if rate is None or not re.search(r"Response codes:\s+NOERROR \d+ \(100.00%\)\n", report):
        raise RuntimeError(f"expected only answers, got:\n{report}")
    return float(rate[1])


def wake_up_ms(server: Server, watchers: int, changes: int) -> list[float]:
    """Return the time that each change took to reach each blocking query."""
    times_ms: list[float] = []
    with ExitStack() as stack:
        selector = stack.enter_context(selectors.DefaultSelector())
        writer, *sockets = (
            stack.enter_context(socket.create_connection((server.host, HTTP_PORT))) for _ in range(watchers + 1)
        )
        for _ in range(changes):
            index, _ = server.call("GET", "health/service/s0")
            for sock in sockets:
                sock.sendall(_request(server, f"GET /v1/health/service/s0?index={index}&wait=60s"))
                selector.register(sock, selectors.EVENT_READ, bytearray())
            time.sleep(SETTLE_S)
            if selector.select(0):
                raise RuntimeError("a query did not block")
            tag = f"change-{time.time_ns()}"
            body = json.dumps({"Name": "s0", "Address": "127.64.3.1", "Port": 80, "Tags": [tag]})
            began_s = time.perf_counter()
            writer.sendall(_request(server, "PUT /v1/agent/service/register", body))
            while selector.get_map():
                for key, _ in selector.select(60) or sys.exit("a blocking query got no response"):
                    key.data.extend(os.read(key.fd, 65_536))
                    if key.data.rstrip().endswith((b"]", b"\r\n0")):
                        times_ms.append((time.perf_counter() - began_s) * 1000)
                        selector.unregister(key.fileobj)
                        if tag.encode() not in key.data:
                            raise RuntimeError(f"expected the change, got {key.data!r}")
            writer.recv(65_536)
    return times_ms


def _request(server: Server, line: str, body: str = "") -> bytes:
    headers = f"host: {server.host}\r\naccept-encoding: identity\r\ncontent-length: {len(body)}"
    return f"{line} HTTP/1.1\r\n{headers}\r\n\r\n{body}".encode()


def main() -> None:
    """Print the median of the runs, with the lowest and the highest."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    for name, default in (("services", 1000), ("watchers", 1000), ("changes", 5), ("seconds", 4), ("runs", 3)):
        parser.add_argument(f"--{name}", type=int, default=default)
    wanted = parser.parse_args()
    if missing := [name for name in ("consul", "dnsperf") if shutil.which(name) is None]:
        sys.exit(f"install {' and '.join(missing)}")
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(hard, 65_536), hard))
    table = Table()
    with TemporaryDirectory() as directory, ExitStack() as stack:
        queries = Path(directory) / "queries"
        queries.write_text(
            "".join(f"s{n}.service.consul {it}\n" for n in range(wanted.services) for it in ("A", "SRV"))
        )
        servers = {name: stack.enter_context(started(name, Path(directory), wanted.services)) for name in HOSTS}
        for _ in range(wanted.runs):
            for name, server in servers.items():
                with turn(server):
                    rate = dns_rate(server, queries, wanted.seconds)
                    cuts = statistics.quantiles(wake_up_ms(server, wanted.watchers, wanted.changes), n=100)
                figures = {"DNS answers a second": rate, "wake-up p50, ms": cuts[49], "wake-up p99, ms": cuts[98]}
                for row, figure in figures.items():
                    table.add(row, name, figure, is_peer=name == "consul")
    table.print()


if __name__ == "__main__":
    main()
