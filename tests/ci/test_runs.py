"""How `.ci/run` runs its stages, reports them, repeats what failed, and records durations."""

import json
import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

CASES = """
import os, pytest

@pytest.mark.parametrize("number", range(5))
def test_it(number):
    with open("ran", "a") as file:
        print(number, file=file)
    assert number != 3 or not os.path.exists("broken")
"""
FILE = "tests/a/test_a.py"


def ran(project):
    """The cases that have run since the last call."""
    file = project.root / "ran"
    numbers = sorted(map(int, file.read_text().split())) if file.exists() else []
    file.unlink(missing_ok=True)
    return numbers


def verdicts(output):
    rows = output.rpartition("=== ci: results\n\n")[2].partition("\n\n")[0].splitlines()[1:]
    return dict(re.split(r"  +", row)[:2] for row in rows)


def edit_stages(project, old, new):
    stages = project.root / ".ci/stages.toml"
    stages.write_text(stages.read_text().replace(old, new))


@pytest.mark.parametrize("workers", ["", "-n 2 --dist loadgroup"])
def test_each_stage_reports_after_a_failure_and_only_the_failures_run_again(project, workers):
    edit_stages(project, "-p xdist", f"-p xdist {workers}")
    project.commit({FILE: CASES + "pytestmark = pytest.mark.xdist_group('a')", "broken": ""})
    status, output = project.run("--all")
    assert status == 1
    failed = dict.fromkeys(("quick", "slow", "total"), "FAILED")
    assert verdicts(output) == {"install": "passed", "model": "passed", **failed}
    assert "4 passed, 1 failed" in output.rpartition("=== ci")[2]
    assert f"FAILED {FILE}::test_it[3]\n" in output.rpartition("=== ci")[2]
    assert ran(project) == [0, 1, 2, 3, 4]
    (project.root / "broken").unlink()
    status, output = project.run("--failed")
    assert (status, verdicts(output), ran(project)) == (0, dict.fromkeys(failed, "passed"), [3])
    assert verdicts(project.run("--failed")[1]) == {"total": "passed"}


def test_the_run_of_a_commit_has_all_three_parts(project):
    project.commit({FILE: CASES, "tests/b/test_b.py": ""})
    project.commit({"plugins/mpreg-quorum/machine.py": "", "broken": ""})
    status, output = project.run()
    assert status == 1
    for row in ("quick +FAILED .* always", "slow +FAILED .* rotation", "model +passed .* change"):
        assert re.search(row, output)
    assert "Left out, for 1:00 in all: slow (1)." in output


def test_a_change_runs_the_seed_that_was_committed_with_its_lines(project):
    source, table = "plugins/mpreg-raft/leader.py", "tests/a/test_fixed_seeds.py"
    before = CASES.replace("range(5)", "[\n    33,\n    4,\n]")
    project.commit({source: "is_mended = False", table: before})
    project.commit({source: "is_mended = True", table: before.replace("4,", "4,\n    3,")})
    project.record({table: [550, 550]})
    project.commit()
    project.commit({source: "is_mended = False", "broken": ""})
    assert project.plan("rotation")["rotation"] == [f"{table} (2 of 2)"]
    assert (project.run("--base", "HEAD~1")[0], ran(project)) == (1, [3, 4])


def test_a_flaky_case_passes_and_is_named(project):
    marking = "import pytest\n@pytest.hookimpl(tryfirst=True)\ndef pytest_runtest_logreport(report): report.flaky = ''"
    project.commit({FILE: "def test_it(): pass", "conftest.py": marking})
    status, output = project.run("slow")
    assert status == 0
    assert f"FLAKY {FILE}::test_it\n" in output


def test_a_failure_stays_until_it_has_passed(project):
    project.commit({FILE: CASES, "broken": ""})
    project.record({FILE: [400, 400]})
    assert [project.run("--all", "--part", part)[0] for part in "221"] == [1, 1, 1]
    assert "Not passed, in this run or an earlier one: slow, quick." in project.run("model")[1]
    ran(project)
    assert (project.run("--failed")[0], ran(project)) == (1, [3])
    (project.root / "broken").unlink()
    assert "earlier one: quick." in project.run("--all", "--part", "2")[1]
    project.run("quick")
    assert "nothing to run again" in project.run("--failed")[1]


def test_a_failure_that_is_skipped_or_deselected_on_its_repetition_stays(project, monkeypatch):
    project.commit({FILE: "import os, pytest\ndef test_it(): assert os.environ.get('SKIP') and pytest.skip()"})
    monkeypatch.setenv("PYTEST_ADDOPTS", "-k another")
    assert project.run("slow")[0] == 1
    monkeypatch.setenv("SKIP", "1")
    project.run("--failed")
    monkeypatch.delenv("SKIP")
    assert "test_it" in project.run("--failed")[1]


def test_a_run_that_was_killed_goes_on_where_it_was(project, tools):
    edit_stages(project, "test ! -e broken", "test ! -e broken || kill -KILL $PPID")
    project.commit({"broken": ""})
    code = "import sys; from ci.__main__ import *; main(Path(sys.argv[1]), parser().parse_args(['--all']))"
    folder = Path(tools("checks").__file__).parents[1]
    killed = subprocess.run([sys.executable, "-c", code, project.root], cwd=folder, check=False)
    assert killed.returncode == -signal.SIGKILL
    (project.root / "broken").unlink()
    assert list(verdicts(project.run("--failed")[1])) == ["quick", "model", "total"]


def test_a_failed_file_that_is_gone_is_named_and_the_others_run_again(project):
    project.commit({FILE: CASES, "tests/a/test_b.py": CASES, "broken": ""})
    project.run("slow")
    ran(project)
    project.git("rm", FILE)
    assert f"{FILE} was to run again, but no longer exists" in project.run("--failed")[1]
    assert ran(project) == [3]


def test_a_shared_fixture_that_fails_at_its_end_fails_again(project):
    fixture = "import pytest\n@pytest.fixture(scope='module')\ndef shared():\n    yield\n    assert False\n"
    project.commit({FILE: fixture + "def test_first(shared): pass\ndef test_last(): pass"})
    assert project.run("slow")[0] == project.run("--failed")[0] == 1


def test_a_failed_case_that_was_renamed_runs_with_its_file(project):
    project.commit({FILE: CASES, "broken": ""})
    project.run("slow")
    ran(project)
    project.write({FILE: CASES.replace("test_it", "test_renamed")})
    assert (project.run("--failed")[0], ran(project)) == (1, [0, 1, 2, 3, 4])


def test_a_file_that_cannot_be_imported_fails_its_stage_until_it_is_mended(project):
    project.commit({FILE: CASES, "tests/a/test_b.py": "import nothing_of_that_name"})
    assert project.run("slow")[0] == project.run("--failed")[0] == 1
    project.write({"tests/a/test_b.py": ""})
    assert (project.run("--failed")[0], ran(project)) == (0, [0, 1, 2, 3, 4])


@pytest.mark.parametrize(
    ("workers", "code"),
    [
        ("-n 1 --max-worker-restart 0", "os._exit(1)"),
        ("-n 1 --max-worker-restart 0", "def test_it(): os._exit(1)"),
        ("", "def test_it(): os._exit(0)"),
        ("", "def test_it(): pytest.exit('', returncode=0)"),
    ],
)
def test_a_stage_that_ends_before_its_cases_fails_and_repeats_them(project, workers, code):
    edit_stages(project, "-p xdist", f"-p xdist {workers}")
    project.commit({"tests/a/test_0.py": f"import os, pytest\n{code}", FILE: CASES})
    status, output = project.run("slow")
    assert (status, ran(project)) == (1, [])
    assert re.search("others did not run|none reported", output)
    project.write({"tests/a/test_0.py": "def test_it(): pass"})
    assert (project.run("--failed")[0], ran(project)) == (0, [0, 1, 2, 3, 4])


def test_workers_pass_a_file_without_cases(project):
    edit_stages(project, "-p xdist", "-p xdist -n 1")
    project.commit({FILE: ""})
    assert project.run("slow")[0] == 0


def test_the_parts_of_all_run_each_case_once(project):
    project.commit({FILE: CASES, "tests/a/test_without_cases.py": ""})
    project.record({FILE: [400, 400, 400], "tests/a/test_without_cases.py": [400]})
    assert project.run("--all", "--parts") == (0, "4\n")
    runs = [(project.run("--all", "--part", str(part)), ran(project)) for part in (1, 2, 3, 4)]
    assert [(status, cases) for (status, _), cases in runs] == [(0, [0, 3]), (0, [1, 4]), (0, [2]), (0, [])]
    assert "Left out, for 20:01 in all: slow (3), model." in runs[0][0][1]


def test_recording_splits_a_long_file_unless_its_tests_share_nodes(project, tools, monkeypatch):
    monkeypatch.setattr(tools("checks"), "SHARD_S", 1e-9)
    files = {FILE: CASES, "tests/a/test_grouped.py": CASES + "pytestmark = pytest.mark.xdist_group('a')"}
    project.commit(files | {"tests/a/test_fails.py": "def test_it(): assert False", "tests/a/test_kept.py": CASES})
    project.durations["slow"] = {"tests/a/test_kept.py": [7], "tests/a/test_gone.py": [8]}
    project.record({})
    assert "No duration is recorded for slow (3)" in project.run("--plan")[1]
    assert project.run("--record")[0] == 1
    recorded = json.loads((project.root / ".ci/durations.json").read_text())
    shards = {Path(file).stem: len(seconds) for file, seconds in recorded["slow"].items()}
    assert shards == {"test_a": 5, "test_grouped": 1, "test_kept": 1}
    assert (recorded["slow"]["tests/a/test_kept.py"], recorded["install"]) == ([7], {"": [1]})
    ran(project)
    assert (project.run("--record", FILE)[0], ran(project)) == (0, [0, 1, 2, 3, 4])


def test_what_failed_or_was_skipped_keeps_its_record(project):
    project.durations |= {"quick": {"": [500]}, "model": {"": [500]}}
    edit_stages(project, "touch model-ran", "sleep 0.5")
    project.commit({FILE: CASES + "pytestmark = pytest.mark.skip", "broken": ""})
    project.run("--record", "--all")
    recorded = json.loads((project.root / ".ci/durations.json").read_text())
    assert (recorded["slow"], recorded["quick"]) == ({FILE: [60]}, {"": [500]})
    assert 1 <= recorded["model"][""][0] < 500


def test_a_file_that_has_outgrown_its_record_is_named(project, tools, monkeypatch):
    monkeypatch.setattr(tools("report"), "STALE_EXTRA_S", 0)
    project.durations["install"] = {"": [60]}
    project.commit({FILE: CASES, "tests/a/test_b.py": CASES})
    project.record({FILE: [0]})
    assert f".ci/run --record {FILE}\n" in project.run("slow")[1]


@pytest.fixture
def interruptible():
    """A shell starts a command in the background with SIGINT ignored."""
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield
    signal.signal(signal.SIGINT, before)


@pytest.mark.usefixtures("interruptible")
@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("trap '' INT; exec sleep 100", {"quick": "TIMED OUT", "model": "passed"}),
        ("kill -INT $PPID; exec sleep 60", {"quick": "INTERRUPTED", "model": "NOT RUN"}),
    ],
)
def test_a_stage_that_hangs_or_is_interrupted_is_ended_and_runs_again(project, tools, monkeypatch, command, expected):
    monkeypatch.setattr(tools("execution"), "HUNG_EXTRA_S", 0)
    monkeypatch.setattr(tools("execution"), "STOP_S", 0.1)
    edit_stages(project, "test ! -e broken", f"test ! -e broken || {{ echo $$ > pid-ran; {command}; }}")
    project.commit({"broken": ""})
    status, output = project.run("--all")
    assert (status, verdicts(output)) == (1, {"install": "passed", **expected, "total": "FAILED"})
    with pytest.raises(ProcessLookupError):
        os.kill(int((project.root / "pid-ran").read_text()), 0)
    (project.root / "broken").unlink()
    assert project.run("--failed")[0] == 0
    assert (project.root / "model-ran").exists()


@pytest.mark.usefixtures("interruptible")
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
@pytest.mark.parametrize(
    ("moment", "command", "verdict"), [("__init__", "exec sleep 60", "INTERRUPTED"), ("__exit__", "true", "passed")]
)
def test_a_signal_at_the_start_or_end_of_a_stage_loses_no_report(
    project, monkeypatch, number, moment, command, verdict
):
    edit_stages(project, "test ! -e broken", f": quick; {command}")
    project.commit()
    method, signalled, handler = getattr(subprocess.Popen, moment), [], signal.getsignal(number)

    def with_signal(process, *args, **kwargs):
        method(process, *args, **kwargs)
        if ": quick" in process.args:
            signalled.append(process)
            signal.raise_signal(number)

    monkeypatch.setattr(subprocess.Popen, moment, with_signal)
    status, output = project.run("--all")
    assert (status, verdicts(output)) == (
        1,
        {"install": "passed", "quick": verdict, "model": "NOT RUN", "total": "FAILED"},
    )
    assert [process.returncode is not None for process in signalled] == [True]
    assert signal.getsignal(number) == handler


@pytest.mark.parametrize(
    ("word", "expected"), [("rotation", (0, "skipped")), ("model", (1, "FAILED")), ("--all", (1, "FAILED"))]
)
def test_only_the_run_of_a_commit_may_skip_a_stage_without_its_program(project, word, expected):
    edit_stages(project, "[stages.model]", '[stages.model]\nneeds = ["no-such-program"]')
    project.commit()
    status, output = project.run(word)
    assert (status, verdicts(output)["model"]) == expected
    assert "needs no-such-program" in output


def test_a_clone_has_one_run_at_a_time(project, tools):
    project.commit()
    with tools("__main__").exclusive(project.root):
        assert project.run("--plan")[0] == 0
        with pytest.raises(tools("__main__").UsageError, match="no other run in this clone"):
            project.run()


def test_only_the_failed_environments_of_tox_run_again(project, monkeypatch):
    monkeypatch.setenv("TOX_SKIP_ENV", "2")
    tox = Path(__file__).resolve().parents[2] / ".venv/bin/tox"
    if not tox.exists():
        pytest.skip("needs the tox of `make install`")
    edit_stages(project, "test ! -e broken", f"'{tox}' run-parallel")
    lines = ["[tox]", "env_list = 1, 2", "[testenv]", "package = skip", f"base_python = {sys.executable}"]
    lines += ["allowlist_externals = sh", "commands = sh -c 'echo {env_name} >> ran; test {env_name} = 1'"]
    project.commit({"tox.ini": "\n".join(lines)})
    assert "FAILED tox -e 2, in the stage quick" in project.run("quick")[1]
    assert ran(project) == [1, 2]
    assert (project.run("--failed")[0], ran(project)) == (1, [2])
