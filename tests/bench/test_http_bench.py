"""What clients of the HTTP API cost a hub: a thousand that only listen, and health checks while others ask much."""

import re
import socket
import subprocess
import sys
import time
from contextlib import ExitStack, contextmanager

import pytest
from lone_hub import CONFIG, resident_mb

pytestmark = [pytest.mark.bench, pytest.mark.slow, pytest.mark.timeout(600)]

STREAMS, WRITERS, CHECKS = 1_000, 16, 500


@contextmanager
def hub(tmp_path):
    """A process that runs a hub, and where it listens."""
    file = tmp_path / "node.yaml"
    file.write_text(CONFIG)
    command = [sys.executable, "-m", "mpreg_cli", "run", "--config", str(file)]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
        port = next(found[1] for line in process.stderr if (found := re.search(r"http 127.0.0.1:(\d+),", line)))
        try:
            yield process, ("127.0.0.1", int(port))
        finally:
            process.terminate()
            process.stderr.read()


def ask(client, path):
    """One request on a connection that stays open; returns the response, or the start of a stream."""
    client.sendall(f"GET {path} HTTP/1.1\r\nhost: localhost\r\n\r\n".encode())
    response = client.recv(65_536)
    return response + client.recv(65_536) if response.endswith(b"\r\n\r\n") else response


def test_idle_event_streams_take_under_5x_their_memory_goal(figure, tmp_path):
    with hub(tmp_path) as (process, place), ExitStack() as clients:
        with socket.create_connection(place) as client:
            ask(client, "/health")
        time.sleep(2)
        before = resident_mb(process.pid)
        for _ in range(STREAMS):
            client = clients.enter_context(socket.create_connection(place))
            assert b" 200 " in ask(client, "/api/events")
        time.sleep(1)
        figure("memory of 1,000 idle event streams", "MB", 30.0, [resident_mb(process.pid) - before])


def test_a_busy_hub_answers_health_checks_within_5x_their_goal(figure, tmp_path, scripts):
    took = []
    with hub(tmp_path) as (_, place), socket.create_connection(place) as client:
        command = [sys.executable, scripts / "busy_clients.py", str(place[1]), str(WRITERS)]
        with subprocess.Popen(command, stdout=subprocess.PIPE) as writers:
            writers.stdout.readline()
            for _ in range(CHECKS):
                begun = time.perf_counter()
                assert b" 200 " in ask(client, "/health")
                took.append((time.perf_counter() - begun) * 1_000)
                time.sleep(0.005)
            writers.kill()
    figure(f"p99 of health checks, while {WRITERS} clients write", "ms", 50.0, [sorted(took)[CHECKS * 99 // 100]])
