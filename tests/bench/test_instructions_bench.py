"""Instructions of a hub, counted by callgrind, beside those of a fixed baseline.

The count depends less on the machine than a time does, but periodic work adds to it on a busy machine. The hub
is `mpreg run` with the defaults and the recorder, and without a disk. Its clients are in another process, which is not
counted. The profiles stay in the test's directory, for `callgrind_annotate`.
"""

import re
import shutil
import signal
import subprocess
from secrets import token_hex

import pytest
import releases
from release_hubs import Hub, until

OPERATIONS = {"request": 3200, "eventual": 640, "linearizable": 640, "job": 640}
"""Operations that are counted. A fifth as many come first, so that the interpreter has specialized its bytecode."""

CALLGRIND = ("valgrind", "--tool=callgrind", "--callgrind-out-file=callgrind")

BASELINE = "f0e2b384"
"""Release 0.5.0. It does not follow the latest release, so that small regressions cannot compound."""

GOALS = {
    "quorum": dict.fromkeys(("start", "request", "eventual", "linearizable", "job"), 1.0),
    "raft": {"linearizable": 1.0},
}
"""Multiples of the baseline's counts. The guard against regressions is `tests/cost`, which no load disturbs."""

FEATURE_RATIO_MAX = 1.05

OPTION_RATIOS_MAX = {"traced": 1.15, "slow": 1.15, "keyed": 1.35}
"""Multiples of a bare request."""


def counted(process, folder, name):
    """Return the instructions since the last call."""
    before = set(folder.glob("callgrind.*"))
    subprocess.run(["callgrind_control", f"--dump={name}", str(process.pid)], check=True, capture_output=True)
    (profile,) = set(folder.glob("callgrind.*")) - before
    return int(until(lambda: re.search(r"^totals: (\d+)", profile.read_text(), re.MULTILINE), "the profile")[1])


def instructions(installation, folder, load, operations=OPERATIONS, roles=None, engine=None):
    """Return the instructions of a start, and of one operation of each workload.

    With `roles`, the hub has these, and its clients have a token for the first one, or else for `operator`.
    """
    folder.mkdir()
    env = {"PYTHONHASHSEED": "0", "PYTHONPYCACHEPREFIX": str(folder / "bytecode")}
    with Hub(folder, "hub") as hub:
        del hub.config["node"]["data_dir"]
        if engine is not None:
            hub.config["consensus"] = {"strategy": engine}
        if roles is not None:
            hub.config["security"] = {"authentication": {"secret_key": token_hex()}, "authorization": {"roles": roles}}
        for under in ((), CALLGRIND):  # the first start compiles the bytecode
            hub.stop(signal.SIGKILL)
            hub.start(installation, env, under)
            hub.wait(patience_s=600)
        found = {"start": counted(hub.process, folder, "start")}
        issue = ("token", "issue", "--role", next(iter(roles or ["operator"])), "--config", folder / "hub.yaml")
        token = "" if roles is None else installation.run(installation.mpreg, *issue).strip()
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        with installation.start(installation.python, load, hub.routing, token, **pipes) as clients:

            def work(name, count):
                print(name, count, file=clients.stdin, flush=True)
                assert clients.stdout.readline() == "done\n", hub.log()
                return counted(hub.process, folder, name) / count

            for name, count in operations.items():
                work(name, count // 5)
                found[name] = work(name, count)
    return found


@pytest.mark.bench
@pytest.mark.timeout(1800)
@pytest.mark.skipif(not shutil.which("callgrind_control"), reason="needs valgrind")
@pytest.mark.parametrize("engine", GOALS)
def test_a_hub_stays_within_5x_its_goals(figure, scripts, tmp_path, engine):
    load, release = scripts / "instruction_load.py", releases.install(BASELINE, tmp_path / "installed")
    goals = GOALS[engine]
    operations = {name: count for name, count in OPERATIONS.items() if name in goals}
    before = instructions(release, tmp_path / "release", load, operations, engine=engine)
    now = instructions(releases.HEAD, tmp_path / "head", load, operations, engine=engine)
    for name, goal in goals.items():
        what = f"instructions with {engine}, {name}: {now[name]:,.0f}, and {before[name]:,.0f} in {release.name}"
        figure(what, "times", goal, [now[name] / before[name]])


@pytest.mark.bench
@pytest.mark.timeout(1800)
@pytest.mark.skipif(not shutil.which("callgrind_control"), reason="needs valgrind")
def test_a_thousand_grants_add_at_most_5_percent_to_a_request(report, scripts, tmp_path):
    """The caller's own role has them all. Without grants, the caller is an operator."""
    forms = ("team-{}.#", "team-{}.*.echo", "team-{}.orders.echo")
    call = [forms[number % len(forms)].format(number) for number in range(999)] + ["echo"]
    roles = {"team": {"call": call, "serve": ["#"], "dequeue": ["jobs"]}}
    load, operations = scripts / "instruction_load.py", {"request": 6400, "services": 6400}
    without = instructions(releases.HEAD, tmp_path / "without", load, operations, {})
    granted = instructions(releases.HEAD, tmp_path / "granted", load, operations, roles)
    ratios = {name: granted[name] / without[name] for name in operations}
    for name, ratio in ratios.items():
        what = f"instructions with 1,000 grants, {name}: {granted[name]:,.0f}, and {without[name]:,.0f} with none"
        report(what, "times", FEATURE_RATIO_MAX, [ratio])
    assert max(ratios.values()) <= FEATURE_RATIO_MAX


@pytest.mark.bench
@pytest.mark.timeout(900)
@pytest.mark.skipif(not shutil.which("callgrind_control"), reason="needs valgrind")
def test_a_traced_a_slow_and_a_sticky_request_cost_a_hub_little_more_than_a_bare_one(report, scripts, tmp_path):
    """The traced one is sampled and has three headers. The hub exports no spans. The slow handler takes a second."""
    operations = dict.fromkeys(("request", *OPTION_RATIOS_MAX), OPERATIONS["request"])
    counts = instructions(releases.HEAD, tmp_path / "head", scripts / "instruction_load.py", operations)
    ratios = {name: counts[name] / counts["request"] for name in OPTION_RATIOS_MAX}
    for name, ratio in ratios.items():
        what = f"instructions, {name} request: {counts[name]:,.0f}, and {counts['request']:,.0f} for a bare one"
        report(what, "times", OPTION_RATIOS_MAX[name], [ratio])
    assert {name: ratio for name, ratio in ratios.items() if ratio > OPTION_RATIOS_MAX[name]} == {}
