"""Whatever the doctor finds, it says what follows and what to do."""

import re
from pathlib import Path

import mpreg_node.features.operations
from mpreg_core.api.node import Check, HealthReport, NodeStatus, Status
from mpreg_node.features.operations.advice import ADVICE, advise, findings_of
from mpreg_node.features.operations.causes import LINK_KINDS
from mpreg_node.features.operations.findings import shortened
from mpreg_node.features.probes.health import _CHECKS, Observed, assess
from mpreg_queues import monitoring

FOLDER = Path(mpreg_node.features.operations.__file__).parent


def test_a_pool_with_too_few_voters_is_one_finding_whoever_tells_of_it():
    quorum, reason = {"needed": 2, "reachable": 1}, "regional:eu: 1 of the voters can be reached, the quorum is 2"

    def found(*reasons):
        check = Check("degraded", {"regional:eu": quorum, "reasons": list(reasons)})
        report = HealthReport("degraded", {"consensus_manager": check})
        return [(each.kind, each.where, each.what, each.is_critical) for each in findings_of(report, "r-eu", 0)]

    of_the_pool = ("no_quorum", "regional:eu", f"pool {reason}", True)
    assert found(reason) == [of_the_pool]
    assert found(reason, "b speaks raft") == [of_the_pool, ("consensus_manager", "r-eu", "r-eu: b speaks raft", False)]


def test_members_with_different_strategies_are_one_finding_about_their_pool():
    seen = Status(NodeStatus("r-eu", "eu", "regional", 1, 1.0, "0", "ready", "f", None), [], None, [])
    words = [f"regional:eu: c-{number} speaks phi/1-1, this node swim/1-1" for number in range(6)]
    report = assess(Observed(status=seen, incompatible={"failure_detector": words, "routing": words[:1]}))
    found = {each.kind: each for each in findings_of(report, "r-eu", 0)}
    assert found.keys() == {"hub", "mixed_strategies"}
    assert (found["hub"].where, "speaks" in found["hub"].what) == ("r-eu", False)
    mixed = found["mixed_strategies"]
    assert mixed.where == "regional:eu"
    assert mixed.what.startswith("pool regional:eu: c-0 speaks phi/1-1, r-eu swim/1-1; c-1 speaks phi/1-1, r-eu")
    assert "mpreg strategy swap" in advise(mixed).do


def test_a_strategy_that_stopped_after_errors_is_found_with_what_helps():
    seen = Status(NodeStatus("r-eu", "eu", "regional", 1, 1.0, "0", "ready", "f", None), [], "g", [])
    stopped = {"failure_detector": ["regional:eu: mine"], "routing": ["regional:eu: ours", "global: ours"]}
    (found,) = findings_of(assess(Observed(status=seen, stopped=stopped)), "r-eu", 0)
    assert (found.kind, found.where, found.is_critical) == ("broken_strategy", "r-eu", True)
    strategies = "regional:eu: mine, regional:eu: ours, global: ours"
    assert found.what == f"r-eu: a strategy stopped after errors: {strategies}"
    assert "mpreg strategy swap" in advise(found).do


def test_a_pool_whose_engine_is_outside_and_silent_is_one_critical_finding():
    why = "etcd at http://10.0.0.9:2379: it does not answer"
    check = Check("degraded", {"reasons": [f"regional:eu: {why}"]})
    report = HealthReport("degraded", {"consensus_manager": check})
    (found,) = findings_of(report, "r-eu", 0, {"regional:eu": (why, True)})
    assert (found.where, found.is_critical) == ("regional:eu", True)
    assert found.what == f"pool regional:eu cannot commit at r-eu: {why}"


def test_a_long_text_is_cut_after_a_word():
    assert shortened("10.0.0.1:8081 " * 30) == "10.0.0.1:8081 " * 21 + "..."
    assert shortened("x" * 301) == "x" * 297 + "..."
    assert shortened("x" * 300) == "x" * 300


def test_each_kind_of_finding_has_advice():
    rules = "".join(
        (FOLDER / name).read_text() for name in ("findings.py", "checkups.py", "refusals.py", "scheduling_lag.py")
    )
    kinds = set(re.findall(r'"([a-z]+(?:_[a-z]+)+)"', rules))
    assert len(kinds) > 8
    kinds.update(re.findall(r'^ +\("(\w+)", "', Path(monitoring.__file__).read_text(), re.MULTILINE))
    for name in (
        "capacity.py",
        "feature.py",
        "overflows.py",
        "queue_groups.py",
        "service_findings.py",
    ):
        kinds.update(re.findall(r'Finding\("(\w+)"', (FOLDER / name).read_text()))
    assert (
        kinds
        | (_CHECKS.keys() - {"clock", "reachability"})  # these are told as wrong_clock, closed_port and udp_blocked
        | {"udp_blocked", "unresponsive_node", "partition", *LINK_KINDS.values()}
        | {"draining", "configuration", "tokens", "undecided", "mixed_strategies", "broken_strategy"}
        == ADVICE.keys()
    )
