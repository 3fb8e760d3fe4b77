"""Health: a row for each rule."""

from dataclasses import replace

import pytest
from msgspec import structs

from mpreg_core import NodeStatus, PoolStatus
from mpreg_core.api.node import Check, Status
from mpreg_core.limits import OUTBOX_BYTES_MAX
from mpreg_node.features.probes.health import DAY_S, LOCKED_OUT_S, MIB, SILENCE_S, Certificate, Observed, Quorum, assess

POOL = PoolStatus("local:a", "local", 3, 3, 0, 0, 0, "a", {})
ALONE = structs.replace(POOL, members=1, alive=1)


def observed(state="ready", tier="local", parent="r", pool=POOL, **fields):
    node = NodeStatus("a", "eu", tier, 1, 1.0, "0", state, "f", None)
    return Observed(status=Status(node, [pool], parent, []), **fields)


FINE = observed()

ROWS = [
    # what is seen, the check it concerns, that check, the whole
    (FINE, "hub", "healthy", "healthy"),
    (observed(state="starting"), "hub", "unhealthy", "unhealthy"),
    (observed(state="joining"), "hub", "unhealthy", "unhealthy"),
    (observed(state="draining"), "hub", "healthy", "draining"),
    (observed(state="stopped"), "hub", "healthy", "draining"),
    (observed(state="draining", storage_error="full"), "storage", "unhealthy", "draining"),
    (observed(parent=None), "hub", "degraded", "degraded"),
    (observed(parent=None, tier="cluster", is_stranded=True), "hub", "unhealthy", "unhealthy"),
    (observed(parent=None, tier="global"), "hub", "healthy", "healthy"),
    (observed(storage_error="disk full"), "storage", "unhealthy", "unhealthy"),
    (observed(disk_space=(999 * MIB, 100_000 * MIB)), "storage", "degraded", "degraded"),
    (observed(disk_space=(1_100 * MIB, 100_000 * MIB)), "storage", "healthy", "healthy"),
    (observed(disk_space=(49 * MIB, 1_000 * MIB)), "storage", "degraded", "degraded"),
    (observed(disk_space=(51 * MIB, 1_000 * MIB)), "storage", "healthy", "healthy"),
    (observed(pool=structs.replace(POOL, alive=1, failed=1)), "membership_protocol", "healthy", "healthy"),
    (observed(pool=structs.replace(POOL, alive=1, failed=2)), "membership_protocol", "degraded", "degraded"),
    (observed(pool=structs.replace(POOL, alive=1, suspect=2)), "membership_protocol", "degraded", "degraded"),
    (observed(pool=structs.replace(POOL, alive=1, left=9)), "membership_protocol", "healthy", "healthy"),
    (observed(gossip_age_s={"local:a": SILENCE_S}), "gossip_protocol", "healthy", "healthy"),
    (observed(gossip_age_s={"local:a": SILENCE_S + 1}), "gossip_protocol", "degraded", "degraded"),
    (observed(gossip_age_s={"local:a": 9e9}, pool=ALONE), "gossip_protocol", "healthy", "healthy"),
    (observed(heard_age_s={"local:a": SILENCE_S + 1}), "transport", "degraded", "degraded"),
    (observed(outbox_bytes=OUTBOX_BYTES_MAX * 0.7), "transport", "healthy", "healthy"),
    (observed(outbox_bytes=OUTBOX_BYTES_MAX * 0.9), "transport", "degraded", "degraded"),
    (observed(locked_out_s=LOCKED_OUT_S), "transport", "healthy", "healthy"),
    (observed(locked_out_s=LOCKED_OUT_S + 1), "transport", "degraded", "degraded"),
    (observed(cut_off={"global": "no server"}), "transport", "degraded", "degraded"),
    (observed(quorums={"local:a": Quorum(2, 2)}), "consensus_manager", "healthy", "healthy"),
    (observed(quorums={"local:a": Quorum(2, 1)}), "consensus_manager", "degraded", "degraded"),
    (observed(quorums={"a": Quorum(0, 1)}), "consensus_manager", "healthy", "healthy"),
    (
        observed(quorums={"a": Quorum(0, 1)}, undecided={"a": "silent"}),
        "consensus_manager",
        "degraded",
        "degraded",
    ),
    (observed(stopped={"consensus": ["local:a: raft"]}), "consensus_manager", "unhealthy", "unhealthy"),
    (
        observed(stopped={"consensus": ["a: raft"]}, quorums={"b": Quorum(2, 1)}),
        "consensus_manager",
        "unhealthy",
        "unhealthy",
    ),
    (observed(parent=None, storage_error="full"), "storage", "unhealthy", "unhealthy"),
    (observed(incompatible={"failure_detector": ["b speaks phi"]}), "membership_protocol", "degraded", "degraded"),
    (observed(stopped={"gossip": ["local:a: hybrid"]}), "gossip_protocol", "unhealthy", "unhealthy"),
    (observed(stopped={"failure_detector": ["local:a: swim"]}), "membership_protocol", "unhealthy", "unhealthy"),
    (observed(stopped={"routing": ["local:a: hub"]}), "hub", "unhealthy", "unhealthy"),
    (observed(incompatible={"gossip": ["b speaks plumtree"]}), "gossip_protocol", "degraded", "degraded"),
    (observed(incompatible={"consensus": ["b speaks raft"]}), "consensus_manager", "degraded", "degraded"),
    (observed(incompatible={"routing": ["b speaks graph"]}), "hub", "degraded", "degraded"),
    (observed(clock_ahead_s=-60.0, clock_reference="g"), "clock", "degraded", "degraded"),
    (observed(certificate=Certificate(76 * DAY_S, 14.1 * DAY_S)), "certificates", "healthy", "healthy"),
    (observed(certificate=Certificate(45, 15)), "certificates", "healthy", "healthy"),
    (observed(certificate=Certificate(51, 9)), "certificates", "degraded", "degraded"),
    (observed(certificate=Certificate(76 * DAY_S, 13.9 * DAY_S)), "certificates", "degraded", "degraded"),
    (observed(certificate=Certificate(1, 90 * DAY_S, "no such file")), "certificates", "degraded", "degraded"),
    (observed(certificate=Certificate(1, 0)), "certificates", "unhealthy", "unhealthy"),
    (observed(certificate=Certificate(1, -1, "no such file")), "certificates", "unhealthy", "unhealthy"),
    (observed(certificate=Certificate(-1, 90 * DAY_S)), "certificates", "unhealthy", "unhealthy"),
]


@pytest.mark.parametrize(("seen", "check", "status", "whole"), ROWS)
def test_what_is_seen_decides_the_check_and_the_worst_check_the_whole(seen, check, status, whole):
    report = assess(seen)
    assert report.checks[check].status == status
    assert report.status == whole
    assert (status == "healthy") == ("reasons" not in report.checks[check].details)


@pytest.mark.parametrize(
    ("pool", "says"),
    [
        (structs.replace(POOL, tier="global"), "2 other members of the pool above are alive"),
        (structs.replace(ALONE, tier="global"), "no other member of the pool above is alive"),
        (structs.replace(POOL, tier="regional"), "no other member of the pool above is alive"),
    ],
)
def test_a_regional_hub_without_a_global_one_does_not_say_that_others_are_out_of_reach(pool, says):
    reasons = assess(observed(parent=None, tier="regional", pool=pool)).checks["hub"].details["reasons"]
    assert reasons == [f"no hub; as far as this node knows, {says}"]


def test_the_checks_are_those_of_the_contract():
    assert list(assess(FINE).checks) == [
        "gossip_protocol",
        "membership_protocol",
        "consensus_manager",
        "transport",
        "storage",
        "journals",
        "certificates",
        "hub",
        "clock",
        "reachability",
    ]


def test_members_that_speak_another_protocol_are_named_the_first_few_of_them():
    words = [f"local:a: c-{number} speaks phi/1-1, this node swim/1-1" for number in range(8)]
    effect = "this node cannot detect its failure; select one strategy for the whole pool"
    told = [f"{text}: {effect}" for text in words[:5]]
    for incompatible, reasons in ((words[:5], told), (words, [*told, "and 3 more"])):
        check = assess(observed(incompatible={"failure_detector": incompatible})).checks["membership_protocol"]
        assert check.details["reasons"] == reasons


def test_a_node_without_a_hub_says_what_it_tries_to_get_one():
    seen = observed(parent=None)
    seen = replace(seen, status=structs.replace(seen.status, hub_trouble=["r does not answer", "asked 3 seeds"]))
    check = assess(seen).checks["hub"]
    assert (check.status, check.details["reasons"][1:]) == ("degraded", ["r does not answer", "asked 3 seeds"])


def test_a_programs_own_checks_count_and_one_that_raises_is_the_worst():
    def queue(checks):
        return Check(checks["hub"].status, {"depth": 7})

    def broken(checks):
        raise KeyError("x")

    report = assess(observed(parent=None), {"queue": queue})
    assert (report.status, report.checks["queue"]) == ("degraded", Check("degraded", {"depth": 7}))
    report = assess(FINE, {"queue": queue, "broken": broken})
    assert (report.status, report.checks["queue"].status) == ("unhealthy", "healthy")
    (reason,) = report.checks["broken"].details["reasons"]
    assert reason.startswith("the check failed: KeyError: 'x' (")


@pytest.mark.parametrize(
    ("left", "days", "says"),
    [
        (9.26, "9.3", "expires in 9.3 days: renew it"),
        (0.25, "0.2", "expires in 6.0 hours: renew it"),
        (-0.01, "0.0", "expired 0.2 hours ago, and other nodes refuse it: renew it"),
        (-7, "-7.0", "expired 7.0 days ago, and other nodes refuse it: renew it"),
    ],
)
def test_a_check_says_how_long_a_certificate_is_good(left, days, says):
    details = assess(observed(certificate=Certificate(80 * DAY_S, left * DAY_S))).checks["certificates"].details
    assert (str(details["days_left"]), details["reasons"]) == (days, [f"this node's certificate {says}"])


def test_a_reason_names_the_pool_and_the_figures():
    (reason,) = assess(observed(quorums={"local:a": Quorum(3, 1)})).checks["consensus_manager"].details["reasons"]
    assert reason == "local:a: 1 of the voters can be reached, the quorum is 3"


@pytest.mark.parametrize("has_majority", [True, False])
def test_of_two_clocks_that_differ_either_may_be_wrong(has_majority):
    seen = observed(clock_ahead_s=-60.0, clock_reference="g", has_majority_time=has_majority)
    (reason,) = assess(seen).checks["clock"].details["reasons"]
    assert reason.endswith("check both") != has_majority
