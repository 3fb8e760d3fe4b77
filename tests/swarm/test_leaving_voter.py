"""A voter that leaves still votes for a moment, so `doctor` reports no lost quorum meanwhile."""

import pytest

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("engine", ["quorum", "raft"])]


def critical(hub):
    return hub.look(lambda node: {it.kind for it in node.findings() if it.severity == "critical"})


@pytest.mark.parametrize("layout", ["hubs:2"])
def test_no_finding_is_critical_while_one_of_two_voters_leaves(federation):
    stays, leaves = federation.hubs
    leaves.stop()
    assert not federation.wait(lambda: critical(stays), 3, 0.01)
    assert stays.voters() == {stays.name}


def test_the_quorum_is_lost_if_the_leaving_voter_cannot_hand_over(federation):
    stays, leaves, dies = federation.hubs
    dies.kill()
    leaves.stop()
    federation.world.run(0.001)
    leaves.kill()
    assert federation.wait(lambda: "no_quorum" in critical(stays), 15)
