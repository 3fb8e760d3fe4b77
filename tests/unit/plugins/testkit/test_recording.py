"""The recording of a run, and the report that shows it: the dashboard with a slider through virtual time."""

import json
import re

import pytest
from browser import browser, is_installed

from mpreg_testkit.sim.faults import Fault
from mpreg_testkit.sim.plots import shares
from mpreg_testkit.sim.report import page
from mpreg_testkit.sim.scenario import Run

CRASH = Fault("crash", 2.0, 10.0, "us-east-1")


@pytest.fixture
def outcome(plan):
    return Run(plan(faults=(CRASH,)), records=True).play()


@pytest.mark.slow
def test_a_recording_has_each_change_and_what_the_doctor_said(outcome):
    told = json.loads(json.dumps(outcome.recording))
    (fault,) = told["faults"]
    assert (fault["name"], fault["for"]) == ("crash us-east-1", 10.0)
    begun_s = fault["at"]
    states = [(at - begun_s, status) for at, name, status, *_ in told["changes"] if name == "us-east-1"]
    failed_s, back_s = (next(at for at, each in states if each == word and at >= 0) for word in ("failed", "alive"))
    assert 0 <= failed_s <= 0.6
    assert 10 <= back_s <= 10.6
    found = {each["where"]: each for _, findings in told["findings"] for each in findings}
    assert found["us-east-1"]["kind"] == "dead_hub"
    assert 0 <= found["us-east-1"]["since"] - begun_s <= 5
    assert told["findings"][-1][1] == []
    failures = [each["event"]["member"]["id"] for each in told["events"] if each["event"].get("change") == "failed"]
    assert failures == ["us-east-1"], "once, though several nodes see it"
    assert sum(told["traffic"]["ok"]) == outcome.answered


@pytest.mark.slow
def test_a_run_is_the_same_whether_it_is_recorded_or_not(plan, outcome):
    assert Run(plan(faults=(CRASH,))).play().digest == outcome.digest


def test_values_that_are_far_off_do_not_hide_the_others():
    drawn = shares([[1.0] * 50 + [2.0] * 50 + [10_000.0]], "ms")
    places = [float(point.split(",")[0]) for point in re.search(r'points="([^"]+)"', drawn)[1].split()]
    assert places[60] - places[0] > 30, "one can see that 1 ms and 2 ms are not the same"
    assert "median 2 ms of 101" in drawn


MOVE = "const it = document.querySelector('#time input'); it.value = arguments[0]; it.dispatchEvent(new Event('input'))"


@pytest.mark.slow
@pytest.mark.skipif(not is_installed(), reason="needs chromium and chromedriver")
@pytest.mark.xdist_group("browser")
@pytest.mark.timeout(180)
def test_the_report_shows_the_federation_at_each_moment(outcome, tmp_path):
    file = tmp_path / "report.html"
    file.write_text(page([("<b>", outcome), ("other", outcome)], "mpreg simulate"))
    begun_s = outcome.recording["faults"][0]["at"]
    with browser() as window:
        window.open(file.as_uri())
        window.wait("document.querySelectorAll('#tree [role=treeitem]').length === 11")
        assert window.text("#name") == "Simulated run: <b>"
        for at, words in ((-1, "Nothing is wrong"), (8, "1 warning"), (18, "Nothing is wrong")):
            window.run(MOVE, begun_s + at)
            assert window.text("#verdict").startswith(words)
        window.run("document.querySelector('.faults button').click()")
        assert "1 failed, 10 alive" in window.text("#verdict")
        assert "us-east-1 failed" in window.text("#feed-list")
        assert "all invariants held" in window.text("#figures")
        assert window.complaints() == []
