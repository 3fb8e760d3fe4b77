"""`mpreg run` reads its configuration again after SIGHUP, and stops if its terminal was closed."""

import json
import os
import pty
import re
import signal
import socket
import subprocess
import sys
from contextlib import suppress

import httpx2
import pytest
from free_ports import free_ports
from release_hubs import until

pytestmark = pytest.mark.slow

PORTS = ("listen", "gossip", "membership", "consensus", "routing")
CONFIG = """
node: {{id: hub, hub_tier: global, region: {region}}}
network: {{listen_host: 127.0.0.1, {ports}}}
monitoring: {{metrics_enabled: false}}
gossip: {{fanout: {fanout}}}
logging: {{format: json}}
"""
OWN_TERMINAL = (
    "import fcntl, os, sys, termios; fcntl.ioctl(0, termios.TIOCSCTTY, 0); os.execv(sys.argv[1], sys.argv[1:])"
)


def write(file, *, region="us", fanout=3):
    ports = ", ".join(f"{name}_port: 0" for name in PORTS)
    file.write_text(CONFIG.format(region=region, fanout=fanout, ports=ports))


@pytest.fixture
def file(tmp_path):
    file = tmp_path / "hub.yaml"
    write(file)
    return file


def command(file):
    return [sys.executable, "-m", "mpreg_cli", "run", "--config", str(file)]


def test_a_node_reads_its_configuration_again(file, cli):
    with subprocess.Popen(command(file), stderr=subprocess.PIPE, text=True) as process:
        try:
            said = (json.loads(line)["message"] for line in process.stderr)
            api = re.search(r"http (127\S+)", next(line for line in said if "listens" in line))[1]

            write(file, fanout=5, region="eu")
            process.send_signal(signal.SIGHUP)
            assert next(line for line in said if "configuration reloaded" in line).endswith("changed: gossip.fanout")
            assert next(said) == "node.region changes at the next restart: other nodes know this node by it"

            file.write_text("gossip: {fanout: many}\nmembership: {strategy: swin}\n")
            process.send_signal(signal.SIGHUP)
            assert "configuration reload failed, keeping the old one" in next(said)
            refused = cli("reload", "--api", api)
            assert (refused.exit_code, refused.stdout) == (1, "")
            assert "hub.yaml:1: gossip.fanout: expected an integer" in refused.stderr.replace("\n", " ")
            assert "hub.yaml:2: membership.strategy: " in refused.stderr

            write(file, fanout=6)
            done = cli("reload", "--api", api)
            assert json.loads(done.stdout) == {"changed": ["gossip.fanout"], "waiting": {}}
            told = {each["key"]: each for each in json.loads(cli("config", "--api", api).stdout)["settings"]}
            assert told["gossip.fanout"] == {"key": "gossip.fanout", "value": 6, "source": f"{file}:5"}
            assert httpx2.get(f"http://{api}/api/config", trust_env=False).json()["gossip"] == {"fanout": 6}
        finally:
            process.kill()


def test_a_signal_during_the_start_reloads_the_node_once_it_runs(file):
    os.mkfifo(pipe := file.with_name("pipe.yaml"))
    with subprocess.Popen(command(pipe), stderr=subprocess.PIPE, text=True) as process:
        try:
            with pipe.open("w") as opened:  # the node now reads its configuration
                process.send_signal(signal.SIGHUP)
                opened.write(file.read_text())
                write(file, fanout=5)
                file.replace(pipe)
            assert any("changed: gossip.fanout" in line for line in process.stderr)
        finally:
            process.kill()


@pytest.mark.parametrize("launch", ["in the terminal", "in a session of its own", "ignoring SIGHUP"])
def test_a_terminal_that_closes_during_the_start_stops_only_a_node_that_gets_its_signal(file, launch):
    def fanout():
        assert process.poll() is None
        with suppress(httpx2.TransportError):
            return httpx2.get(f"http://127.0.0.1:{port}/api/config", trust_env=False).json()["gossip"]["fanout"]

    os.mkfifo(pipe := file.with_name("pipe.yaml"))
    (terminal, stderr), port = pty.openpty(), free_ports(1)[0]
    shell = ["sh", "-c", 'trap "" HUP; exec "$@"', "sh"] if launch == "ignoring SIGHUP" else []
    with subprocess.Popen([*shell, *command(pipe), "--set", f"network.listen_port={port}"], stderr=stderr) as process:
        try:
            os.close(stderr)
            with pipe.open("w") as opened:
                os.close(terminal)
                if launch != "in a session of its own":
                    process.send_signal(signal.SIGHUP)
                opened.write(file.read_text())
            if launch == "in the terminal":
                assert process.wait() == 0
            else:
                until(lambda: fanout() == 3, "the node serves")
                write(file, fanout=5)
                file.replace(pipe)
                process.send_signal(signal.SIGHUP)
                until(lambda: fanout() == 5, "the node has reloaded")
        finally:
            process.kill()


def test_a_process_that_begins_during_the_start_gets_its_signals(file):
    child = "import signal; print(signal.getsignal(1) == signal.SIG_DFL, signal.pthread_sigmask(signal.SIG_BLOCK, ()))"
    spawns = f"lambda *_, **__: sys.exit(subprocess.call([sys.executable, '-c', {child!r}]))"
    code = f"import mpreg_node, runpy, subprocess, sys; mpreg_node.load_config = {spawns}"
    code += "; runpy.run_module('mpreg_cli', None, '__main__')"
    assert subprocess.check_output([sys.executable, "-c", code, *command(file)[3:]], text=True) == "True set()\n"


def test_a_signal_during_a_start_that_fails_leaves_its_exit_code(file):
    os.mkfifo(pipe := file.with_name("pipe.yaml"))
    with subprocess.Popen(command(pipe), stderr=subprocess.PIPE, text=True) as process:
        with pipe.open("w") as opened:
            process.send_signal(signal.SIGHUP)
            opened.write("nonsense: 1")
        assert ("unknown key" in process.stderr.read(), process.wait()) == (True, os.EX_CONFIG)


def test_a_node_outlives_an_internal_error_of_a_reload(file):
    broken = "import mpreg_node, runpy; mpreg_node.Node.reload = None; runpy.run_module('mpreg_cli', None, '__main__')"
    with subprocess.Popen([sys.executable, "-c", broken, *command(file)[3:]], stderr=subprocess.PIPE) as process:
        try:
            next(line for line in process.stderr if b"listens" in line)
            process.send_signal(signal.SIGHUP)
            assert any(b"configuration reload failed" in line for line in process.stderr)
            process.terminate()
            assert process.wait(30) == 0
        finally:
            process.kill()


def test_systemd_hears_that_a_node_runs_lives_reloads_and_stops(file, tmp_path):
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(tmp_path / "notify"))
        manager.settimeout(20)
        env = os.environ | {"NOTIFY_SOCKET": str(tmp_path / "notify"), "WATCHDOG_USEC": "60000"}
        with subprocess.Popen(command(file), stderr=subprocess.DEVNULL, env=env) as process:
            try:
                assert manager.recv(100) == b"READY=1"
                assert [manager.recv(100) for _ in range(3)] == [b"WATCHDOG=1"] * 3
                process.send_signal(signal.SIGHUP)
                heard = iter(lambda: manager.recv(100), b"READY=1")
                assert any(text.startswith(b"RELOADING=1\nMONOTONIC_USEC=") for text in heard)
                process.send_signal(signal.SIGTERM)
                assert set(iter(lambda: manager.recv(100), b"STOPPING=1")) <= {b"WATCHDOG=1", b"READY=1"}
                assert process.wait(10) == 0
            finally:
                process.kill()


def test_a_node_whose_terminal_was_closed_stops(file):
    ours, its = pty.openpty()
    whole = [sys.executable, "-c", OWN_TERMINAL, *command(file)]
    with subprocess.Popen(whole, stdin=its, stdout=its, stderr=its, start_new_session=True) as process:
        os.close(its)
        try:
            seen = b""
            while b"listens: " not in seen:
                seen += os.read(ours, 65536)
            os.close(ours)
            assert process.wait(10) == 0
        finally:
            process.kill()
