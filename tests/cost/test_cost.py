"""The cost guard: a request, a write and a job take no more bytecodes than `counts.json` records."""

import json
import subprocess
import sys

import cost
import pytest

from mpreg_node.features.requests.admission import AdmissionControl

RATIO_MAX = 1.03
HOW = "make it cheaper, or run `.venv/bin/python tests/support/cost.py` and commit counts.json alone, with the reason"

on_recorded_python = pytest.mark.skipif(sys.version_info[:2] != cost.PYTHON, reason="the counts are of Python 3.11")


def git(*words):
    try:
        return subprocess.run(
            ["git", *words], cwd=cost.RECORD.parent, capture_output=True, text=True, check=True
        ).stdout
    except (OSError, subprocess.CalledProcessError):
        pytest.skip("git does not have an earlier version of the counts here")


@on_recorded_python
@pytest.mark.slow_except_first
@pytest.mark.parametrize("operation", cost.OPERATIONS)
def test_no_operation_costs_more_than_its_recorded_count(operation):
    # A process of its own: what other tests import, such as OpenTelemetry's SDK, adds work to a request.
    counts = json.loads(subprocess.check_output([sys.executable, cost.__file__, operation]))
    recorded = json.loads(cost.RECORD.read_text())[operation]
    assert counts.keys() == recorded.keys()
    dearer = [
        f"{operation} {name}: expected at most {RATIO_MAX} times {recorded[name]:,} bytecodes, got {count:,}"
        for name, count in counts.items()
        if count > RATIO_MAX * recorded[name]
    ]
    assert not dearer, "\n".join([*dearer, HOW])


@on_recorded_python
@pytest.mark.slow
def test_work_that_is_added_to_a_request_is_counted_at_its_side(monkeypatch):
    enter = AdmissionControl.enter

    def slower(self, pending):
        for _ in range(100):
            pass
        return enter(self, pending)

    with cost.bench("quorum") as bench:
        before = bench.count("request", 1, 8)
        monkeypatch.setattr(AdmissionControl, "enter", slower)
        after = bench.count("request", 1, 8)
    assert after["hubs"] - before["hubs"] >= 300
    assert after["hubs"] > RATIO_MAX * before["hubs"]
    assert after["programs"] == pytest.approx(before["programs"], rel=0.01)


@pytest.mark.slow
def test_the_last_commit_that_raised_a_count_does_nothing_else_and_says_why():
    commit = git("log", "-1", "--format=%H", "--", cost.RECORD.name).strip()
    before, after = (json.loads(git("show", f"{commit}{which}:./{cost.RECORD.name}")) for which in ("^", ""))
    if any(count > before.get(name, {}).get(how, count) for name in after for how, count in after[name].items()):
        assert git("show", "--name-only", "--format=", commit).split() == ["tests/cost/counts.json"]
        assert git("show", "--no-patch", "--format=%b", commit).strip(), "the commit's body says why"
