"""`mpreg demo` as a process: its tour holds, it ends when told, and wrong use is told in words."""

import os
import re
import signal
import socket
import subprocess
import sys
from itertools import takewhile
from pathlib import Path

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
    assert len(done.stdout.splitlines()) <= 2 * len(STEPS) + 4, "it prints little beside the steps"
    print(summary)


@pytest.mark.slow
@pytest.mark.timeout(240)
def test_the_load_spills_and_the_printed_commands_change_that():
    script = "from mpreg.demo import load; load.PEAK_S = 6.0; from mpreg_cli.program.main import run; run()"
    env = os.environ | {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    command = [sys.executable, "-c", script, "demo", "--shape", "1x3x2", "--api-port", "0", "--duration", "200"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=env) as process:

        def sees(pattern):
            return any(re.search(pattern, line) for line in process.stdout)

        def typed(line):
            return subprocess.run(export + line, shell=True, env=env, capture_output=True, text=True, check=False)

        try:
            assert sees("a load runs in us-east, eu-west, ap-south")
            advice = takewhile(lambda line: not line.startswith("Read next"), process.stdout)
            export, stop, start, swap, swap_back = (it for it in advice if it.startswith(("  export", "  mpreg")))
            assert "expected one of the regions us-east, eu-west" in typed("mpreg request demo.stop moon").stderr
            for line, outcome in (
                (stop, r"eu-west \(stopped\): us-east serves .* to ap-south$"),
                (swap, r"it serves [1-9].*spills nothing; \d+/s fail"),
                (swap_back, r"it serves [1-9].*spills \d+/s to [^;]*$"),
                (start, r"eu-west: it serves [1-9]"),
            ):
                assert typed(line).returncode == 0, line
                assert sees(outcome), outcome
            for line in ("demo.stop ap-south", "demo.start ap-south", "prices tea --wait-for-ready"):
                done = typed(f"mpreg request {line} --timeout 30")
                assert done.returncode == 0, f"the tour's service returns with its region: {done.stderr}"
        finally:
            process.terminate()
            process.stdout.read()
    assert process.returncode == 0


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
