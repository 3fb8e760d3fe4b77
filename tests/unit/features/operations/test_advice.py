"""Whatever the doctor finds, it says what follows and what to do."""

import pytest

from mpreg_core.api.node import Check, HealthReport, NodeStatus, Status
from mpreg_node.features.operations.advice import advise
from mpreg_node.features.operations.causes import LINK_KINDS
from mpreg_node.features.operations.failed_checks import Evidence, Undecided, findings_of
from mpreg_node.features.operations.finding import shortened
from mpreg_node.features.operations.kinds import KINDS
from mpreg_node.features.probes.health import _CHECKS, Observed, assess
from mpreg_node.features.probes.strategies import Mismatch, incompatible


@pytest.mark.slow
def test_a_pool_with_too_few_voters_is_one_finding_whoever_tells_of_it():
    quorum, reason = {"needed": 2, "reachable": 1}, "regional:eu: 1 of the voters can be reached, the quorum is 2"

    def found(*reasons):
        check = Check("degraded", {"regional:eu": quorum, "reasons": list(reasons)})
        report = HealthReport("degraded", {"consensus_manager": check})
        return [
            (each.kind, each.where, each.what, each.is_critical) for each in findings_of(report, "r-eu", 0, Evidence())
        ]

    of_the_pool = ("no_quorum", "regional:eu", f"pool {reason}", True)
    assert found(reason) == [of_the_pool]
    assert found(reason, "b speaks raft") == [of_the_pool, ("consensus_manager", "r-eu", "r-eu: b speaks raft", False)]


def test_members_with_different_strategies_are_one_finding_about_their_pool():
    seen = Status(NodeStatus("r-eu", "eu", "regional", 1, 1.0, "0", "ready", "f", None), [], None, [])
    members = [Mismatch("regional:eu", f"c-{number}", "failure_detector", "swim/1-1", "phi/1-1") for number in range(6)]
    members.append(members[0]._replace(family="routing"))
    report = assess(Observed(status=seen, incompatible=incompatible(members)))
    found = {each.kind: each for each in findings_of(report, "r-eu", 0, Evidence(mismatches=members))}
    assert found.keys() == {"hub", "mixed_strategies"}
    assert (found["hub"].where, "runs" in found["hub"].what) == ("r-eu", False)
    mixed = found["mixed_strategies"]
    assert mixed.where == "regional:eu"
    assert mixed.what.startswith("pool regional:eu: c-0 runs phi/1-1, r-eu swim/1-1; c-1 runs phi/1-1, r-eu")
    assert "mpreg strategy swap" in advise(mixed).do


def test_a_strategy_that_stopped_after_errors_is_found_with_what_helps():
    seen = Status(NodeStatus("r-eu", "eu", "regional", 1, 1.0, "0", "ready", "f", None), [], "g", [])
    stopped = {"failure_detector": ["regional:eu: mine"], "routing": ["regional:eu: ours", "global: ours"]}
    (found,) = findings_of(assess(Observed(status=seen, stopped=stopped)), "r-eu", 0, Evidence(stopped=stopped))
    assert (found.kind, found.where, found.is_critical) == ("broken_strategy", "r-eu", True)
    strategies = "regional:eu: mine, regional:eu: ours, global: ours"
    assert found.what == f"r-eu: a strategy stopped after errors: {strategies}"
    assert "mpreg strategy swap" in advise(found).do


def test_a_pool_whose_engine_is_outside_and_silent_is_one_critical_finding():
    why = "etcd at http://10.0.0.9:2379: it does not answer"
    check = Check("degraded", {"reasons": [f"regional:eu: {why}"]})
    report = HealthReport("degraded", {"consensus_manager": check})
    (found,) = findings_of(report, "r-eu", 0, Evidence({"regional:eu": Undecided(why, True)}))
    assert (found.where, found.is_critical) == ("regional:eu", True)
    assert found.what == f"pool regional:eu cannot commit at r-eu: {why}"


def test_a_long_text_is_cut_after_a_word():
    assert shortened("10.0.0.1:8081 " * 30) == "10.0.0.1:8081 " * 21 + "..."
    assert shortened("x" * 301) == "x" * 297 + "..."
    assert shortened("x" * 300) == "x" * 300


@pytest.mark.parametrize("name", [*_CHECKS, "admin-http", "consul", "dns", "gateway"])
def test_a_health_check_that_fails_has_advice(name):
    report = HealthReport("degraded", {name: Check("degraded", {"reasons": ["it fails"]})})
    assert {each.kind for each in findings_of(report, "r-eu", 0, Evidence())} <= KINDS.keys()


def test_each_fault_of_a_link_has_advice():
    assert {*LINK_KINDS.values()} <= KINDS.keys()
