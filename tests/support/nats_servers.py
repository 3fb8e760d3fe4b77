"""A NATS server for a test, on a free port of loopback. Debian's package is `nats-server`."""

import shutil
import signal
import socket
import subprocess
import time

import pytest
from free_ports import free_ports

PROGRAM = shutil.which("nats-server")
HOST = "127.0.0.1"
START_S = 10


class NatsServer:
    """`more` are arguments of the program. After `stop`, `start` brings it back on its port."""

    def __init__(self, *more, port=0):
        if PROGRAM is None:
            pytest.skip("nats-server is not installed (Debian: nats-server)")
        self.port = port or free_ports(1)[0]
        self.url = f"nats://{HOST}:{self.port}"
        self._command = [PROGRAM, "--addr", HOST, "--port", str(self.port), *more]
        self._process = None

    def start(self):
        quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
        self._process = subprocess.Popen(self._command, **quiet)
        until = time.monotonic() + START_S
        while time.monotonic() < until:
            try:
                socket.create_connection((HOST, self.port), 1).close()
                return self
            except OSError:
                time.sleep(0.01)  # it tells nobody that it is ready
        raise TimeoutError(f"no NATS server after {START_S} s")

    def stop(self):
        if self._process is not None:
            self._process.send_signal(signal.SIGKILL)
            self._process.wait()
            self._process = None

    def reload(self):
        """Have it read its configuration file again."""
        self._process.send_signal(signal.SIGHUP)

    def freeze(self):
        self._process.send_signal(signal.SIGSTOP)

    def __enter__(self):
        return self.start()

    def __exit__(self, *error):
        self.stop()


@pytest.fixture(scope="module")
def nats_server():
    with NatsServer() as server:
        yield server
