"""mpreg's HTTP gateway beside Traefik: the same requests, on loopback, in one run.

    python contrib/benchmarks/gateway_comparison.py            # about a minute

It needs Linux with two processors, `wrk` and `nginx` (Debian), and `traefik` (conda-forge). Each proxy is pinned to the
last processor. wrk and nginx, which is the application, share the others. The proxies take turns.

- Requests: wrk sends `GET /` on 50 keep-alive connections, and nginx responds with 100 bytes. Each status must be 200.
- Memory: one client downloads 1 GiB, and pauses for a second at the start. The figure is the growth of the proxy's peak
  resident memory over its resident memory before. `mpreg, through a hub` has the instance at a second node, and may not
  connect to it. Its figure is the larger one of the two nodes.
"""

import argparse
import json
import os
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from http.client import HTTPConnection
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

sys.path.insert(0, str(Path(__file__).parent))

from three_nodes.comparison import Table

HOST = "127.65.2.1"
APPLICATION, TRAEFIK, GATEWAY, RELAYING, HUB_API, HUB_MEMBERSHIP = range(18_700, 18_706)
SERVICE = "web.service.mpreg"
GIB, MB = 1 << 30, 1e6

NGINX = """
daemon off; master_process off; pid {directory}/nginx.pid; error_log stderr;
events {{}}
http {{
    access_log off; keepalive_requests 100000000;
    client_body_temp_path {directory}; proxy_temp_path {directory}; fastcgi_temp_path {directory};
    uwsgi_temp_path {directory}; scgi_temp_path {directory};
    server {{
        listen {host}:{port};
        location = / {{ return 200 "{body}"; }}
        location = /large {{ root {directory}; }}
    }}
}}
"""
ROUTES = {
    "http": {
        "routers": {"web": {"rule": f"Host(`{SERVICE}`)", "service": "web"}},
        "services": {"web": {"loadBalancer": {"servers": [{"url": f"http://{HOST}:{APPLICATION}"}]}}},
    }
}


@contextmanager
def running(command: list[str], processors: set[int]) -> Iterator[int]:
    """Run a program on some processors, and yield its process id."""
    pinned = ["taskset", "--cpu-list", ",".join(map(str, processors)), *command]
    with subprocess.Popen(pinned, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            yield process.pid
        finally:
            process.kill()


def mpreg(directory: Path, node: dict[str, str], port: int, ports: dict[str, int], **sections: Any) -> list[str]:
    """Return the command of a node with a gateway."""
    free = {f"{name}_port": 0 for name in ("listen", "gossip", "membership", "consensus", "routing")}
    file = directory / f"{node['id']}.yaml"
    config = {
        "node": {**node, "data_dir": str(directory / node["id"])},
        "network": {"listen_host": HOST, **free, **ports},
        "monitoring": {"metrics_port": 0},
        "plugins": {"options": {"gateway": {"port": port}}},
    }
    file.write_text(json.dumps({**config, **sections}))
    return [str(Path(sys.executable).with_name("mpreg")), "run", "--config", str(file)]


def wait_for(port: int, method: str = "GET", path: str = "/", body: object = None) -> None:
    """Repeat a request until it succeeds."""
    deadline_s = time.monotonic() + 60
    headers = {"Content-Type": "application/json"} if body else {"Host": SERVICE}
    while time.monotonic() < deadline_s:
        connection = HTTPConnection(HOST, port, timeout=10)
        with suppress(OSError):
            connection.request(method, path, json.dumps(body) if body else None, headers)
            if connection.getresponse().status < 300:
                return connection.close()
        connection.close()
        time.sleep(0.1)
    raise TimeoutError(f"{method} {path} at port {port} did not succeed")


def requests_per_second(port: int, seconds: int) -> float:
    """Run wrk."""
    command = ["wrk", "-t1", "-c50", f"-d{seconds}s", "-H", f"Host: {SERVICE}", f"http://{HOST}:{port}/"]
    report = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    if "Non-2xx" in report or "Socket errors" in report:
        raise RuntimeError(f"expected only successful requests, got:\n{report}")
    return float(re.findall(r"Requests/sec:\s+([\d.]+)", report)[0])


def memory(pid: int, field: str) -> int:
    """Return a field of a process's status, in bytes."""
    return 1024 * int(re.findall(rf"{field}:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())[0])


def download(port: int, pids: list[int]) -> tuple[float, float]:
    """Return the growth of the memory in MB, and the speed in MB/s."""
    before = {pid: memory(pid, "VmRSS") for pid in pids}
    peak = dict(before)
    connection = HTTPConnection(HOST, port, timeout=60)
    connection.request("GET", "/large", headers={"Host": SERVICE})
    response, size = connection.getresponse(), 0
    time.sleep(1)
    began_s = time.monotonic()
    while part := response.read(1 << 20):
        size += len(part)
        peak = {pid: max(most, memory(pid, "VmRSS")) for pid, most in peak.items()}
    took_s = time.monotonic() - began_s
    connection.close()
    if size != GIB:
        raise RuntimeError(f"expected {GIB} bytes, got {size}")
    return max(peak[pid] - before[pid] for pid in pids) / MB, size / took_s / MB


def main() -> None:
    """Measure, and print a table."""
    parser = argparse.ArgumentParser(description="mpreg's HTTP gateway beside Traefik.")
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=5, help="of each run of wrk")
    args = parser.parse_args()
    *others, last = sorted(os.sched_getaffinity(0))
    if missing := [name for name in ("wrk", "nginx", "traefik", "taskset") if not shutil.which(name)] or not others:
        parser.error(f"expected two processors, and wrk, nginx, traefik and taskset on PATH; missing: {missing}")
    os.sched_setaffinity(0, others)
    table = Table()
    with TemporaryDirectory() as name, ExitStack() as stack:
        directory = Path(name)
        with (directory / "large").open("wb") as large:
            large.truncate(GIB)
        (directory / "nginx.conf").write_text(NGINX.format(directory=name, host=HOST, port=APPLICATION, body="x" * 100))
        (directory / "routes.yaml").write_text(json.dumps(ROUTES))
        stack.enter_context(running(["nginx", "-e", "stderr", "-c", f"{name}/nginx.conf"], set(others)))
        flags = ("--global.checkNewVersion=false", "--global.sendAnonymousUsage=false")
        routes = f"--entryPoints.web.address={HOST}:{TRAEFIK}", f"--providers.file.filename={name}/routes.yaml"
        traefik = stack.enter_context(running(["traefik", *flags, *routes], {last}))
        about = {"id": "hub", "hub_tier": "global", "region": "eu"}
        ports = {"listen_port": HUB_API, "membership_port": HUB_MEMBERSHIP}
        hub = stack.enter_context(running(mpreg(directory, about, GATEWAY, ports), {last}))
        instance = {"id": "web-1", "services": ["web"], "endpoints": [f"http://{HOST}:{APPLICATION}"]}
        wait_for(HUB_API, "POST", "/api/registry/clusters", instance)

        sides = {"Traefik": TRAEFIK, "mpreg": GATEWAY}
        for port in sides.values():
            wait_for(port)
        downloads = {"Traefik": download(TRAEFIK, [traefik]), "mpreg": download(GATEWAY, [hub])}

        about = {"id": "edge", "hub_tier": "regional", "region": "us", "parent_hub": "hub"}
        federation = {"seeds": [f"{HOST}:{HUB_MEMBERSHIP}"]}
        with running(mpreg(directory, about, RELAYING, {}, federation=federation), set(others)) as edge:
            wait_for(RELAYING)
            downloads["mpreg, through a hub"] = download(RELAYING, [hub, edge])
            for _ in range(args.runs):
                for side, port in (sides | {"mpreg, through a hub": RELAYING}).items():
                    rate = requests_per_second(port, args.seconds)
                    table.add("requests a second", side, rate, is_peer=port == TRAEFIK)
    for side, (growth, speed) in downloads.items():
        table.add("1 GiB: more memory, MB", side, growth, is_peer=side == "Traefik")
        table.add("1 GiB: MB/s", side, speed, is_peer=side == "Traefik")
    table.print()


if __name__ == "__main__":
    main()
