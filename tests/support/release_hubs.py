"""Hubs on loopback that an installation of any release runs with `mpreg run`, reached over HTTP."""

import json
import signal
import time
import urllib.error
import urllib.request
from contextlib import suppress

from free_ports import free_ports

HOST = "127.0.0.1"
PORTS = ("listen_port", "gossip_port", "membership_port", "consensus_port", "routing_port")
PATIENCE_S = 90

_open = urllib.request.build_opener(urllib.request.ProxyHandler({})).open


def until(condition, what, patience_s=PATIENCE_S):
    """Wait for a true result and return it. A hub that does not answer yet counts as false."""
    deadline = time.monotonic() + patience_s
    while True:
        with suppress(OSError):
            if result := condition():
                return result
        assert time.monotonic() < deadline, f"not within {patience_s} s: {what}"
        time.sleep(0.1)


class Hub:
    """A node with its configuration, log and data directory in `folder`. Leaving the context kills it."""

    def __init__(self, folder, name, tier="global"):
        self.folder, self.name, self.process = folder, name, None
        *ports, metrics_port = free_ports(len(PORTS) + 1)
        self.ports = dict(zip(PORTS, ports, strict=True))
        self.api, self.metrics = f"http://{HOST}:{ports[0]}", f"http://{HOST}:{metrics_port}/metrics"
        self.routing = f"{HOST}:{self.ports['routing_port']}"
        self.config = {
            "node": {"id": name, "region": "eu", "hub_tier": tier, "data_dir": str(folder / "data")},
            "network": {"listen_host": HOST, **self.ports},
            "monitoring": {"metrics_port": metrics_port},
            "federation": {},
        }

    def __enter__(self):
        return self

    def __exit__(self, *error):
        self.stop(signal.SIGKILL)

    def knows(self, *others):
        self.config["federation"]["seeds"] = [f"{HOST}:{other.ports['membership_port']}" for other in others]

    def start(self, installation, env=None, under=()):
        """Start the hub. `under` is a command that runs it, such as a profiler."""
        file = self.folder / f"{self.name}.yaml"
        file.write_text(json.dumps(self.config))
        with file.with_suffix(".log").open("a") as log:
            words = (*under, installation.mpreg, "run", "--config", file)
            self.process = installation.start(*words, env=env, cwd=self.folder, stdout=log, stderr=log)

    def wait(self, path="/readyz", patience_s=PATIENCE_S):
        def answers():
            assert self.process.poll() is None, f"{self.name} has ended:\n{self.log()}"
            return self.call("GET", path)[0] == 200

        until(answers, f"{self.name} answers {path}", patience_s)

    def stop(self, how=signal.SIGTERM):
        if self.process is not None:
            self.process.send_signal(how)
            self.process.wait(PATIENCE_S)

    def log(self):
        return (self.folder / f"{self.name}.log").read_text()[-3000:]

    def call(self, method, path, body=None):
        """Return the status and the JSON of a response."""
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(self.api + path, data, {"Content-Type": "application/json"}, method=method)
        try:
            response = _open(request, timeout=PATIENCE_S)
        except urllib.error.HTTPError as error:
            response = error
        with response:
            return response.status, json.loads(response.read() or "null")

    def must(self, method, path, body=None):
        status, answer = self.call(method, path, body)
        assert status < 300, f"{self.name}: {method} {path}: {status} {answer}"
        return answer

    def wait_for_quorum(self, scope="federation"):
        path = f"/api/state/probe?scope={scope}&consistency=linearizable"
        until(lambda: self.call("PUT", path, {"value": 1})[0] == 200, f"{self.name} decides")

    def scrape(self):
        with _open(self.metrics, timeout=PATIENCE_S) as response:
            return response.read().decode()
