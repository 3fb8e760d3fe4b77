"""The examples in `contrib/examples`, which the page of hooks shows, work."""

import sys
from importlib import import_module
from pathlib import Path

import pytest

from mpreg_core import Address, Member, MemberChanged, Occurrence
from mpreg_testkit import check_strategy


@pytest.fixture
def example(monkeypatch):
    monkeypatch.syspath_prepend(Path(__file__).parents[3] / "contrib" / "examples")
    yield import_module
    for name in ("span", "failures"):
        sys.modules.pop(name, None)


def test_the_policy_conforms(example):
    report = check_strategy(example("span").SPEC, name="span:SPEC")
    assert report.passed, report


def test_the_observer_logs_a_failure_and_nothing_else(example, caplog):
    address = Address("127.0.0.1", 1, 2, 3, 4)
    b = Member(id="b", incarnation=1, status="failed", tier="cluster", region="eu", address=address, started_ms=0)
    for change in ("joined", "failed"):
        example("failures").mpreg_on_event(Occurrence(0, "a", "local:a", MemberChanged(change, b, "alive", "probe")))
    assert caplog.messages == ["b failed in local:a: probe"]
