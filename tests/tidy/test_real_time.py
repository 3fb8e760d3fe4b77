"""The plugin `real_time`, in a pytest of its own: who gets a second try, and who is paused."""

import os
import re
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

SUPPORT = Path(__file__).resolve().parents[1] / "support"

HEAD = """
import asyncio, os, subprocess, threading, time
from pathlib import Path
import pytest

def run_number(name):
    with open("runs", "a") as file:
        file.write(name + "\\n")
    return Path("runs").read_text().split().count(name)

@pytest.fixture
def anyio_backend():
    return "trio"
"""

FAILING = """
class Virtual(asyncio.SelectorEventLoop):
    def time(self):
        return 0.0

@pytest.fixture(scope="module")
def server():
    subprocess.run(["true"])
    return []

@pytest.fixture(scope="module")
def late_server():
    time.sleep(0)
    assert run_number("setup") > 1

def test_passes(server):
    run_number("passes")

def test_shared(server):
    server.append(run_number("shared"))
    assert server in ([2], [3])

def test_setup(late_server):
    pass

def test_loop():
    asyncio.run(asyncio.sleep(0))
    assert run_number("loop") > 1, "the reason of the first failure"

@pytest.mark.anyio
async def test_trio():
    assert run_number("trio") > 1

@pytest.mark.timeout(5)
def test_hangs():
    time.sleep(60 if run_number("hangs") == 1 else 0)

def test_third():
    time.sleep(0)
    assert run_number("third") == 2

def test_always():
    time.sleep(0)
    assert not run_number("always")

def test_pure():
    assert run_number("pure") > 1

def test_virtual():
    loop = Virtual()
    loop.run_until_complete(asyncio.sleep(0))
    loop.close()
    assert run_number("virtual") > 1
"""

PAUSED = """
def longest_gap():
    end, last, gap = time.monotonic() + 0.2, time.monotonic(), 0
    while last < end:
        time.sleep(0.001)
        now = time.monotonic()
        last, gap = now, max(gap, now - last)
    return gap

def test_another_thread_notices():
    gaps = []
    thread = threading.Thread(target=lambda: gaps.append(longest_gap()))
    thread.start()
    thread.join()
    assert run_number("notices") == 1 or gaps[0] < 1

def test_faster_the_second_time():
    time.sleep(0.5 if run_number("faster") == 1 else 0)

def test_pure():
    run_number("pure")

@pytest.fixture(scope="module")
def server():
    subprocess.run(["true"])

def test_shared(server):
    run_number("shared")
    time.sleep(0.5)
"""


def run(folder, tests, *options, path="test_it.py", **env):
    """Return the exit code, the output, and how often each test ran."""
    (folder / path).parent.mkdir(parents=True, exist_ok=True)
    (folder / path).write_text(HEAD + tests)
    (folder / "pytest.ini").touch()
    env = {**os.environ, "PYTHONPATH": str(SUPPORT), "RETRY_FLAKY": "", **env}
    command = [sys.executable, "-m", "pytest", "-p", "real_time", "-p", "no:hypothesispytest", "-rf", *options]
    done = subprocess.run(command, cwd=folder, env=env, capture_output=True, text=True, check=False)
    return done.returncode, done.stdout, Counter((folder / "runs").read_text().split())


def named(word, output):
    return set(re.findall(rf"^{word} \S+::test_(\w+)", output, re.MULTILINE))


@pytest.mark.parametrize("workers", ["0", "2"])
def test_only_a_real_time_test_runs_again_and_it_must_pass_twice(tmp_path, workers):
    code, output, runs = run(tmp_path, FAILING, "--numprocesses", workers, RETRY_FLAKY="1")
    assert named("FLAKY", output) == {"shared", "setup", "loop", "trio", "hangs"}, output
    assert "the reason of the first failure" in output
    assert (code, named("FAILED", output)) == (1, {"third", "always", "pure", "virtual"})
    assert "4 failed, 6 passed" in output
    del runs["setup"]
    assert runs == {
        "passes": 1,
        "shared": 3,
        "loop": 3,
        "trio": 3,
        "hangs": 3,
        "third": 3,
        "always": 2,
        "pure": 1,
        "virtual": 1,
    }


def test_a_flaky_test_does_not_fail_the_run(tmp_path):
    code, output, _ = run(tmp_path, FAILING, "-k", "loop", RETRY_FLAKY="1")
    assert (code, named("FLAKY", output)) == (0, {"loop"})


@pytest.mark.parametrize("how", [{}, {"path": "tests/sim/test_it.py", "RETRY_FLAKY": "1"}], ids=["no CI", "simulation"])
def test_there_is_no_second_try_outside_ci_nor_for_a_simulation(tmp_path, how):
    code, _, runs = run(tmp_path, FAILING, "-k", "loop", **how)
    assert (code, runs) == (1, {"loop": 1})


def test_each_real_time_test_is_paused_once_with_all_its_threads(tmp_path):
    code, output, runs = run(tmp_path, PAUSED, "--pause", "1.2", "--pause-seed", "1", "--numprocesses", "1")
    assert (code, named("FAILED", output)) == (1, {"another_thread_notices"}), output
    assert "failed with a pause after" in output
    assert "paused 3 of 3 real-time tests; to repeat: --pause 1.2 --pause-seed 1" in output
    assert runs["pure"] == runs["shared"] == 1


SPOILED = """
@pytest.fixture(scope="module")
def server():
    yield
    assert False

def test_first(server):
    pass

def test_last():
    time.sleep(0)
    run_number("last")
"""


def test_a_retry_does_not_hide_the_failed_teardown_of_a_shared_fixture(tmp_path):
    code, _, runs = run(tmp_path, SPOILED, RETRY_FLAKY="1")
    assert (code, runs) == (1, {"last": 1})
