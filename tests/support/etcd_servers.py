"""A real etcd on loopback, for tests. They are skipped by name if the program `etcd` is not installed."""

import json
import os
import shutil
import signal
import subprocess
import time
import urllib.error
import urllib.request
from base64 import b64encode

import pytest
from free_ports import free_ports

PROGRAM = shutil.which("etcd")
needs_etcd = pytest.mark.skipif(PROGRAM is None, reason="there is no program etcd (Debian: apt install etcd-server)")
needs_etcdctl = pytest.mark.skipif(
    shutil.which("etcdctl") is None, reason="there is no program etcdctl (Debian: apt install etcd-client)"
)
START_S = 30


class Etcd:
    """A cluster of so many members. `options` go to each, `scheme` is that of the client ports.

    `inside` is a command that runs it on another `host`.
    """

    def __init__(self, folder, members=1, options=(), scheme="http", host="127.0.0.1", inside=()):
        ports = free_ports(2 * members)
        self.endpoints = tuple(f"{scheme}://{host}:{port}" for port in ports[:members])
        peers = [f"http://{host}:{port}" for port in ports[members:]]
        names = ",".join(f"m{index}={peer}" for index, peer in enumerate(peers))
        self._commands = [
            [
                *inside, PROGRAM, "--name", f"m{index}", "--data-dir", str(folder / f"m{index}"),
                "--log-level", "error", "--bcrypt-cost", "4",
                *(("--heartbeat-interval", "10", "--election-timeout", "100") if members == 1 else ()),
                "--listen-client-urls", client, "--advertise-client-urls", client, "--listen-peer-urls", peer,
                "--initial-advertise-peer-urls", peer, "--initial-cluster", names, *options,
            ]
            for index, (client, peer) in enumerate(zip(self.endpoints, peers, strict=True))
        ]  # fmt: skip
        self._folder, self._peer = folder, peers[0]
        self.processes = [None] * members
        self._logs = [folder / f"m{index}.log" for index in range(members)]

    def __enter__(self):
        for index in range(len(self.processes)):
            self.start(index)
        return self

    def __exit__(self, *error):
        for process in self.processes:
            if process.poll() is None:
                process.send_signal(signal.SIGCONT)
                process.kill()
            process.wait()

    def start(self, index=0):
        """Start a member, with what its disk holds."""
        with self._logs[index].open("ab") as log:
            self.processes[index] = subprocess.Popen(self._commands[index], stderr=log)

    def signal(self, number, index=0):
        """Freeze a member with SIGSTOP, wake it with SIGCONT, kill it with SIGKILL."""
        self.processes[index].send_signal(number)
        if number == signal.SIGKILL:
            self.processes[index].wait()

    def save(self):
        """Take a snapshot of a cluster of one member."""
        _run("etcdctl", "--endpoints", self.endpoints[0], "snapshot", "save", self._folder / "snapshot.db")

    def restore(self):
        """Kill the member, and start it from the snapshot, as etcd's disaster recovery does."""
        self.signal(signal.SIGKILL)
        shutil.rmtree(self._folder / "m0")
        _run(
            shutil.which("etcdutl") or "etcdctl", "snapshot", "restore", self._folder / "snapshot.db",
            "--name", "m0", "--data-dir", self._folder / "m0",
            "--initial-cluster", f"m0={self._peer}", "--initial-advertise-peer-urls", self._peer,
        )  # fmt: skip
        self.start()
        self.wait()

    def wait(self, context=None):
        """Until it serves."""
        end = time.monotonic() + START_S
        while True:
            try:
                return self.call("/v3/kv/range", key="x", context=context)
            except OSError as error:
                if self.processes[0].poll() is not None or time.monotonic() > end:
                    raise TimeoutError(f"etcd does not start: {self._logs[0].read_text()}") from error
                time.sleep(0.05)

    def call(self, path, /, *, token="", context=None, **body):
        """Ask the JSON gateway of the first member. Texts of keys and values are turned into base64."""
        coded = {name: b64encode(value.encode()).decode() if name in CODED else value for name, value in body.items()}
        request = urllib.request.Request(self.endpoints[0] + path, json.dumps(coded).encode())
        if token:
            request.add_header("authorization", token)
        try:
            with urllib.request.urlopen(request, timeout=5, context=context) as response:
                return json.load(response)
        except urllib.error.HTTPError as error:
            error.close()
            raise


def _run(*command):
    subprocess.run(command, check=True, capture_output=True, env=os.environ | {"ETCDCTL_API": "3"})


CODED = ("key", "value", "range_end")


@pytest.fixture(scope="module")
def etcd(tmp_path_factory):
    """One member, for all tests of a file."""
    if PROGRAM is None:
        pytest.skip("there is no program etcd (Debian: apt install etcd-server)")
    with Etcd(tmp_path_factory.mktemp("etcd")) as cluster:
        cluster.wait()
        yield cluster
