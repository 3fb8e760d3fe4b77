"""The cost guard: a request, a write and a job take no more bytecodes than `counts.json` records."""

import json
import os
import subprocess
import sys

import cost
import pytest

from mpreg_node.features.requests.lifecycle.admission import AdmissionControl

RATIO_MAX = 1.03
HOW = "make it cheaper, or run `.venv/bin/python tests/support/cost.py` and commit counts.json alone, with the reason"

on_recorded_python = pytest.mark.skipif(
    sys.version_info[:2] != cost.PYTHON and not os.environ.get("REQUIRE_COST_GUARD"),  # .ci/run sets it
    reason="the counts are of Python 3.15",
)


def git(folder, *words):
    return subprocess.run(["git", *words], cwd=folder, capture_output=True, text=True, check=True).stdout


def unexplained(record):
    """Return the commits that raise a count, and change another file too, or have no body."""
    found, folder = [], record.parent
    for commit in git(folder, "log", "--format=%H", "--diff-filter=M", "--", record.name).split():
        before, after = (json.loads(git(folder, "show", f"{commit}{which}:./{record.name}")) for which in ("^", ""))
        if any(count > before.get(name, {}).get(how, count) for name in after for how, count in after[name].items()):
            is_alone = len(git(folder, "show", "--name-only", "--format=", commit).splitlines()) == 1
            if not (is_alone and git(folder, "show", "--no-patch", "--format=%b", commit).strip()):
                found.append(git(folder, "show", "--no-patch", "--format=%s", commit).strip())
    return found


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
def test_a_commit_that_raises_a_count_does_nothing_else_and_says_why():
    if not (cost.RECORD.parents[2] / ".git").exists():
        pytest.skip("needs git's history")
    assert unexplained(cost.RECORD) == []


def test_a_raise_beside_other_changes_or_without_a_reason_is_found(tmp_path):
    record = tmp_path / "counts.json"
    git(tmp_path, "init")
    for count, other, message in (
        (10, "", "first"),
        (11, "code", "mixed\n\nA reason."),
        (12, "code", "silent"),
        (13, "code", "explained\n\nA reason."),
        (9, "quicker code", "lower"),
    ):
        record.write_text(json.dumps({"request": {"alone": count}}))
        (tmp_path / "other").write_text(other)
        git(tmp_path, "add", ".")
        git(tmp_path, "-c", "user.name=a", "-c", "user.email=a@example.com", "commit", "--no-gpg-sign", "-m", message)
    assert unexplained(record) == ["silent", "mixed"]
