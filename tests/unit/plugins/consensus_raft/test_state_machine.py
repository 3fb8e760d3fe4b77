"""What became of proposals is remembered, so that none is applied twice."""

from mpreg_consensus_raft import state_machine
from mpreg_core import Proposal


def test_of_many_proposals_the_oldest_are_forgotten_and_the_newest_is_never_applied_twice(monkeypatch):
    monkeypatch.setattr(state_machine, "RECENT_MAX", 3)
    state = state_machine.StateMachine()
    for number in range(5):
        proposal = Proposal(f"p{number}", "k", b"", "a", 0, 1)
        assert (state.apply(proposal), state.apply(proposal)) == (number + 1, 0)
    assert list(state.recent) == ["p2", "p3", "p4"]
