"""`mpreg plugins check`: a card for each strategy, and an end for those that have none."""

import json
import os
import signal
import subprocess
import sys

import pytest

from mpreg_detector_swim.plugin import SPEC as SWIM
from mpreg_node.plugins.discovery import load_plugins
from mpreg_testkit import Finding, Report
from mpreg_testkit.conformance.kit import options_of
from mpreg_testkit.conformance.spec_lookup import command_for, name_of, specs_of

CHECK = [sys.executable, "-m", "mpreg_cli", "plugins", "check"]


def check(*args, path=""):
    env = {"PYTHONPATH": str(path), "PATH": ""}
    return subprocess.run([*CHECK, *args], capture_output=True, text=True, check=False, env=env, timeout=120)


@pytest.mark.slow
def test_a_strategy_that_conforms_is_0():
    done = check("mpreg-transport-tcp", "--output", "json")  # its checks are the fastest
    assert done.returncode == 0, done.stdout + done.stderr
    (report,) = json.loads(done.stdout)
    assert (report["strategy"], report["family"], report["passed"]) == ("tcp", "transport", True)


def test_the_name_of_a_plugin_stands_for_all_that_it_provides():
    assert {spec.name for _, spec in specs_of("epidemic")} == {"hybrid", "proximity", "random", "topology_aware"}


WAITS = """
import signal
from dataclasses import replace
from mpreg_testkit.conformance.stand_ins import STRAIGHT

def create(context, options):
    with open({path!r}, "w") as file:
        file.write("begun\\n")
        file.flush()
        signal.pause()

SPEC = replace(STRAIGHT, name="waits", create=create)
"""


@pytest.mark.slow
def test_a_check_that_is_told_to_end_leaves_nothing_running(tmp_path):
    pipe = tmp_path / "pipe"
    os.mkfifo(pipe)
    (tmp_path / "waits.py").write_text(WAITS.format(path=str(pipe)))
    env = {"PYTHONPATH": str(tmp_path), "PATH": ""}
    with subprocess.Popen([*CHECK, "waits:SPEC"], env=env, stderr=subprocess.DEVNULL) as process, pipe.open() as said:
        assert said.readline() == "begun\n"
        process.terminate()
        assert said.read() == "", "it ends when the last process that holds the pipe does"
    assert process.returncode == 128 + signal.SIGTERM


BAD = """
from dataclasses import replace
from mpreg_testkit.conformance.stand_ins import STRAIGHT

def create(context, options):
    {body}

SPEC = replace(STRAIGHT, name="bad", create=create)
"""


@pytest.mark.slow
def test_one_that_eats_the_memory_is_1_and_says_which_check_and_how_to_see_it_again(tmp_path):
    (tmp_path / "bad.py").write_text(BAD.format(body="return 'x' * (1 << 40)"))
    done = check("bad:SPEC", "--output", "table", path=tmp_path)
    assert done.returncode == 1
    assert "routing bad:" in done.stdout
    assert "  failed   a pool forms                      MemoryError (" in done.stdout
    assert "again: mpreg plugins check bad:SPEC" in done.stdout


@pytest.mark.slow
def test_one_that_ends_the_process_is_named_with_the_reason_in_json_too(tmp_path):
    (tmp_path / "bad.py").write_text(BAD.format(body="__import__('os')._exit(3)"))
    done = check("bad:SPEC", "--output", "json", path=tmp_path)
    (report,) = json.loads(done.stdout)
    (finding,) = report["findings"]
    assert (done.returncode, report["passed"], finding["verdict"]) == (1, False, "failed")
    assert finding["detail"] == "the checks could not be run: the process exited with 3"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("source", "words"),
    [
        ("def f(:", "typo does not load: SyntaxError: invalid syntax (typo.py, line 1)"),
        ("import nosuch", "typo does not load: ModuleNotFoundError: No module named 'nosuch'"),
        ("x = 1\n{}['a']", "/typo.py:2)"),
    ],
)
def test_a_mistake_in_the_authors_module_is_told_in_one_line(tmp_path, source, words):
    (tmp_path / "typo.py").write_text(source)
    done = check("typo:SPEC", path=tmp_path)
    assert (done.returncode, done.stdout, done.stderr.count("\n")) == (1, "", 1)
    assert words in done.stderr


def targets():
    return [strategy.spec for strategy in load_plugins().strategies.values()]


@pytest.mark.slow
@pytest.mark.parametrize("spec", targets(), ids=lambda spec: f"{spec.family}-{spec.name}")
def test_the_command_of_a_report_finds_the_strategy_again(spec):
    for name in (name_of(spec), *(known for known, found in specs_of(spec.name) if found is spec)):
        assert any(found is spec for _, found in specs_of(command_for(name).split()[3]))


def test_the_command_of_a_report_has_the_options_that_differ_from_the_defaults():
    options = options_of(SWIM, {"probe_interval": 0.5})
    assert command_for("m:SPEC", options, deep=True) == "mpreg plugins check m:SPEC --set probe_interval=0.5 --deep"


def test_a_strategy_without_a_name_has_no_such_command():
    assert "again" not in str(Report("mine", "gossip", command_for(""), [Finding("wire", "", "failed")]))


@pytest.mark.parametrize(
    ("args", "code", "words"),
    [
        (("nosuch",), 1, "expected module:SPEC, or an installed plugin or strategy, got 'nosuch'"),
        (("msgspec",), 1, "expected module:SPEC, or an installed plugin or strategy, got 'msgspec'"),
        (("hubb",), 1, "got 'hubb', did you mean 'hub'?"),
        (("mpreg_routing_hub.plugin:SPEK",), 1, "mpreg_routing_hub.plugin has no SPEK; its specs are SPEC"),
        (("nosuch:SPEC",), 1, "expected module:SPEC, got 'nosuch:SPEC': No module named 'nosuch'"),
        (("json:loads",), 1, "expected json:loads to be the spec of a strategy or merge policy, got function"),
        (("mpreg-admin-http",), 1, "mpreg-admin-http provides no strategy"),
        (("admin-http",), 1, "admin-http provides no strategy"),
        (("mpreg-routing-hub", "--set", "x"), 2, "expected OPTION=VALUE, got 'x'"),
        (("mpreg-routing-hub", "--set", "nosuch=1"), 2, "options of hub"),
        ((), 2, "Missing argument"),
    ],
)
def test_what_cannot_be_checked_is_told(cli, args, code, words):
    done = cli("plugins", "check", *args)
    assert (done.exit_code, done.stdout) == (code, "")
    assert words in done.stderr
