"""What a node costs as a process: how soon it is ready, its memory, and what it takes while nothing happens."""

import json
import os
import re
import resource
import subprocess
import sys
import time
import urllib.request

import pytest
from lone_hub import CONFIG, resident_mb

pytestmark = [pytest.mark.bench, pytest.mark.slow, pytest.mark.timeout(600)]

RUNS = 5


def cpu_s(pid):
    with open(f"/proc/{pid}/stat") as stat:
        user, system = stat.read().rpartition(")")[2].split()[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def test_start_time_and_memory_stay_under_5x_their_goals(figure, tmp_path):
    file = tmp_path / "node.yaml"
    file.write_text(CONFIG)
    ready, cpu, memory = [], [], []
    for _ in range(RUNS):
        begun = time.perf_counter()
        command = [sys.executable, "-m", "mpreg_cli", "run", "--config", str(file)]
        with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
            address = next(found[1] for line in process.stderr if (found := re.search(r"http (\S+?),", line)))
            assert urllib.request.urlopen(f"http://{address}/readyz", timeout=5).status == 200
            ready.append(time.perf_counter() - begun)
            cpu.append(cpu_s(process.pid))
            memory.append(resident_mb(process.pid))
            process.terminate()
            process.stderr.read()
        assert process.returncode == 0
    figure("`mpreg run` until /readyz says yes", "s", 1.5, ready)
    figure("CPU time of `mpreg run` until then", "s", 0.7, cpu)
    figure("resident memory of a node in its own process", "MB", 70.0, memory)


@pytest.mark.parametrize(("nodes", "goal_kb"), [(30, 500.0), (100, 500.0)])
def test_further_nodes_in_one_process_cost_under_5x_their_goals(figure, scripts, nodes, goal_kb):
    # Nodes that share a core bootstrap so slowly that each queries all others, and both ends are in this process.
    if resource.getrlimit(resource.RLIMIT_NOFILE)[1] < (files := 3 * nodes**2):
        pytest.skip(f"needs a hard limit of {files} open files")
    found = json.loads(
        subprocess.run(
            [sys.executable, scripts / "pool_in_one_process.py", str(nodes), "20"],
            check=True,
            capture_output=True,
            text=True,
        ).stdout
    )
    figure(f"memory of each further node in one process, a pool of {nodes}", "KB", goal_kb, [found["resident_kb_each"]])
    figure(f"an idle node of {nodes} in one pool, of a core", "%", 1.0, [found["core_percent_each"]])


def test_the_demo_forms_within_5x_its_goal(figure):
    seconds = []
    for _ in range(3):
        begun = time.perf_counter()
        command = [sys.executable, "-m", "mpreg_cli", "demo", "--no-browser", "--api-port", "0"]
        with subprocess.Popen(
            command, stdout=subprocess.PIPE, text=True, env={**os.environ, "PYTHONUNBUFFERED": "1"}
        ) as process:
            next(line for line in process.stdout if "formation: " in line)
            seconds.append(time.perf_counter() - begun)
            process.terminate()
            process.stdout.read()
    figure("`mpreg demo` until all its pools are complete", "s", 5.0, seconds)
