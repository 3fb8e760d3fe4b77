"""The text that `mpreg simulate` prints: every request is accounted for, and every invariant is named."""

import re
from dataclasses import replace

import pytest

from mpreg_testkit import Run
from mpreg_testkit.commands.simulate import plan
from mpreg_testkit.sim.checkers import CHECKERS
from mpreg_testkit.sim.report import figures
from mpreg_testkit.sim.summary import EXPECTED_FAILURES, comparison, summary

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def outcome():
    """The first run in which a request fails."""
    runs = (Run(plan("1x2x1", None, (), seed, 15.0, "region-loss:us-east@2+10")).play() for seed in range(1, 50))
    return next(run for run in runs if run.answered < run.requests)


def test_failed_requests_are_counted_by_cause_beside_the_invariants_that_held(outcome):
    failed = figures("run", outcome)["requests_failed"]
    assert 0 < sum(failed.values()) == outcome.requests - outcome.answered
    assert "no_outcome" not in failed
    text = summary("run", outcome)
    assert f"{outcome.requests} sent, {outcome.answered} answered, {sum(failed.values())} failed" in text
    assert all(f"{count} {cause}" in text for cause, count in failed.items())
    assert len(re.findall(r"^held  ", text, re.MULTILINE)) == len(CHECKERS)
    assert text.endswith(EXPECTED_FAILURES)
    assert not re.search(r'[{}"]|true|null|None', text)


def test_a_violated_invariant_is_marked_and_failures_are_not_excused(outcome):
    text = summary("run", replace(outcome, violations=[("answers_belong", "a wrong payload")]))
    assert f"VIOLATED: 1 of {len(CHECKERS)} invariants" in text
    assert re.findall(r"^VIOLATED +(.*)", text, re.MULTILINE) == ["Every response matches its request."]
    assert EXPECTED_FAILURES not in text


def test_no_invariant_is_said_to_hold_if_the_federation_did_not_form(outcome):
    text = summary("run", replace(outcome, formed_s=None, violations=[("forms", "the fleet did not form")]))
    assert "did not form" in text
    assert "held" not in text


def test_a_comparison_is_one_table_with_the_differences(outcome):
    assert outcome.decision_ms
    pair = [("one", replace(outcome, decision_ms=[10.0])), ("other", replace(outcome, decision_ms=[15.0]))]
    rows = [re.split(r"\s{2,}", line) for line in comparison(pair).splitlines()]
    assert rows.count(["figure", "one", "other", "difference"]) == 1
    assert ["decision latency p50", "10 ms", "15 ms", "+5 ms (+50.0 %)"] in rows
