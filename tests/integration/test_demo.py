"""`mpreg demo` as a process: its tour holds, it ends when told, and wrong use is told in words."""

import os
import signal
import socket
import subprocess
import sys

import etcd_servers
import nats_servers
import pytest
from free_ports import free_ports

DEMO = [sys.executable, "-m", "mpreg_cli", "demo", "--no-browser"]
STEPS = ["formation", "discovery", "request", "state", "proposal", "gossip", "hub loss", "failback"]


def demo(*args, within_s=90):
    return subprocess.run([*DEMO, *args], capture_output=True, text=True, check=False, timeout=within_s)


def test_every_step_of_the_tour_holds():
    done = demo("--duration", "1", "--api-port", "0")
    assert done.returncode == 0, done.stdout + done.stderr
    summary = done.stdout.rpartition("\n\n")[2]
    assert [line[2:11].strip() for line in summary.splitlines() if line.startswith("✓ ")] == STEPS
    assert " reports: " not in summary, "the steps are the last thing that one reads"
    print(summary)


@pytest.mark.slow
def test_other_strategies_hold_too():
    done = demo("--duration", "1", "--api-port", "0", "--shape", "1x1x1", "--plugins", "phi,regional:graph")
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.slow
def test_hubs_meet_over_nats_and_let_etcd_decide(tmp_path, monkeypatch):
    """At the addresses where both listen by default."""
    if etcd_servers.PROGRAM is None or nats_servers.PROGRAM is None:
        pytest.skip("etcd or nats-server is not installed (Debian: etcd-server, nats-server)")
    monkeypatch.setattr(etcd_servers, "free_ports", lambda count: [2379, *free_ports(1)])
    with etcd_servers.Etcd(tmp_path) as etcd, nats_servers.NatsServer(port=4222):
        etcd.wait()
        done = demo("--duration", "1", "--api-port", "0", "--plugins", "global:consensus=etcd,global:transport=nats")
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.slow
def test_an_interrupt_ends_it_cleanly():
    with subprocess.Popen(
        [*DEMO, "--api-port", "0", "--shape", "1x1x1"], stdout=subprocess.PIPE, text=True, env=dict(os.environ)
    ) as process:
        assert process.stdout is not None
        for line in process.stdout:
            if "the tour is over" in line:
                break
        process.send_signal(signal.SIGINT)
        rest, _ = process.communicate(timeout=20)
    assert process.returncode == 0
    assert "✓ formation" in rest


@pytest.mark.slow
@pytest.mark.parametrize(
    ("args", "code", "words"),
    [
        (("--shape", "1x2"), 2, "expected GLOBALxREGIONALxLOCAL hubs"),
        (("--plugins", "swmi"), 78, "unknown plugin or strategy 'swmi', did you mean 'swim'?"),
        (("--duration", "-1"), 2, "'--duration': Input should be greater than or equal to 0"),
    ],
)
def test_wrong_use_is_told(args, code, words):
    done = demo("--api-port", "0", *args)
    assert (done.returncode, done.stdout) == (code, "")
    assert words in done.stderr


@pytest.mark.slow
def test_a_port_that_was_asked_for_and_is_taken_is_refused():
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        done = demo("--api-port", str(port), "--duration", "1")
    assert done.returncode == 1
    assert f"127.0.0.1:{port}" in done.stderr
    assert "Traceback" not in done.stderr
