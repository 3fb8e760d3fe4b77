"""The kit can fail: for every check there is a strategy with a bug that this check finds."""

import os
import re

import pytest
from planted import GAPS, PLANTED, NeverTells, gossip
from planted_transports import Carrier, spec

from mpreg_testkit.conformance.kit import CHECKS, check_strategy

DEEP = bool(os.environ.get("MPREG_DEEP"))
NAMES = [f"{check}-{spec.name}" for check, spec in PLANTED]


def failed(check, spec, only=()):
    """The checks that say no."""
    name = "planted:UNORDERED" if check == "determinism" else ""
    report = check_strategy(spec, name=name, only=only)
    return [finding.check for finding in report.failed], str(report)


@pytest.mark.slow
def test_every_check_has_a_planted_bug():
    assert {check for check, _ in PLANTED} == {check.name for check in CHECKS}


@pytest.mark.slow
@pytest.mark.parametrize(("check", "spec"), PLANTED, ids=NAMES)
def test_a_planted_bug_is_found_by_its_check(check, spec):
    found, card = failed(check, spec, only=(check,))
    assert found == [check], card


@pytest.mark.skipif(not DEEP, reason="ten minutes: with MPREG_DEEP=1, or tox -e sim")
@pytest.mark.parametrize(("check", "spec"), PLANTED, ids=NAMES)
def test_a_planted_bug_is_found_by_at_most_one_other_check(check, spec):
    found, card = failed(check, spec)
    assert check in found, card
    assert len(found) <= 2, card


def test_an_error_in_a_task_group_is_told_by_its_cause_and_place():
    class Broken(Carrier):
        async def serve(self, listen, sink, *, task_status):
            raise KeyError("lost")

    (finding,) = check_strategy(spec(Broken), only=("datagrams arrive",)).failed
    assert re.fullmatch(r"KeyError: 'lost' \(conformance/test_planted\.py:\d+\)", finding.detail), finding.detail


@pytest.mark.slow
def test_if_no_pool_forms_the_cause_is_told_once():
    report = check_strategy(gossip(NeverTells), only=("a pool forms", "wire", "items reach all"))
    assert [(finding.verdict, finding.detail) for finding in report.findings] == [
        ("failed", "expected a pool of 5 to form within 30 s; got n02 is unknown at n01 (seed 1)"),
        ("skipped", "no pool forms: see 'a pool forms'"),
        ("skipped", "no pool forms: see 'a pool forms'"),
    ]


def test_an_engine_may_leave_gaps_between_the_indexes_of_its_decisions():
    checks = ("decisions are ordered", "compare and set", "a restart of all forgets nothing")
    report = check_strategy(GAPS, only=checks)
    assert [finding.verdict for finding in report.findings] == ["passed"] * 3, str(report)
