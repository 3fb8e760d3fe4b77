"""The kit's figures on a thin link tell a paced strategy from one that repeats, and fail neither."""

import pytest

from mpreg_consensus_raft.plugin import SPEC as RAFT
from mpreg_gossip_plumtree.plugin import SPEC as PLUMTREE
from mpreg_testkit import check_strategy
from mpreg_testkit.conformance import thin_link, transport_figures
from mpreg_testkit.conformance.stand_ins import HEARTBEATS, RUMOURS
from mpreg_transport_tcp.plugin import SPEC as TCP

pytestmark = pytest.mark.slow


def measured(spec):
    return check_strategy(spec, only=("options",), thin_link=True)


@pytest.mark.parametrize(("spec", "count"), [(PLUMTREE, 4), (RAFT, 6)], ids=["gossip", "engine"])
def test_a_paced_strategy_is_within_the_goals(spec, count):
    report = measured(spec)
    assert [figure.is_met for figure in report.figures] == [True] * count, str(report)
    assert report.figures[0].value > thin_link.LINK_S


def test_a_strategy_that_repeats_by_a_timer_is_over_a_goal_and_still_passes():
    report = measured(RUMOURS)
    assert report.passed
    assert "  over     traffic of a join " in str(report)
    assert report.as_json()["figures"][1]["value"] > 6


def test_a_transport_is_measured_through_a_relay_with_the_delay_and_the_bandwidth(monkeypatch):
    monkeypatch.setattr(transport_figures, "PAYLOAD_BYTES", 500_000)
    took_s, megabytes, *delays_s = (figure.value for figure in measured(TCP).figures)
    assert took_s >= 500_000 / thin_link.BYTES_PER_S
    assert 0.5 <= megabytes < 0.55
    assert min(delays_s) >= thin_link.ROUND_TRIP_S / 2


def test_figures_are_taken_only_on_request_and_only_of_bulk():
    assert "figures" not in check_strategy(RUMOURS, only=("options",)).as_json()
    assert str(measured(HEARTBEATS)).endswith("on a thin link: not measured: this family transfers no bulk")
