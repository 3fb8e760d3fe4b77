"""The end of a log: nothing behind it counts, and what waits is for the next engine."""

from typing import Any

from raft_lone import LOG, Lone

from mpreg_consensus_raft.messages import AppendEntries, Entry, ForwardProposal
from mpreg_consensus_raft.state_machine import CLOSED_KEY
from mpreg_core import Closed, Decided, Event, Proposal
from mpreg_core.toolbox import ending

MS = 1_000_000
END = Entry(1, Proposal("end", CLOSED_KEY, ending(9, ("n0", "n1", "n2"), {"n0": 0, "n1": 0, "n2": 0}), "n1", 0, MS))


def proposal(name: str, **more: Any) -> Proposal:
    return Proposal(name, "key", b"v", "n0", 0, 1_000 * MS, **more)


def told(lone: Lone) -> list[Event]:
    return [event for event in lone.events if isinstance(event, Closed | Decided)]


def closing(*entries: Entry) -> Lone:
    """`n0` follows, has two open proposals and a read, and is to close. Then these entries are committed."""
    lone = Lone(election_timeout=60)
    lone.follow(1)
    lone.do(lone.machine.on_proposal(lone.now_ns, proposal("late", after=0)))
    lone.do(lone.machine.on_proposal(lone.now_ns, proposal("open")))
    lone.do(lone.machine.on_read(lone.now_ns, "read", 1_000 * MS))
    lone.do(lone.machine.on_close(lone.now_ns))
    lone.hear("n1", AppendEntries(LOG, 1, 1, 1, 1 + len(entries), 0, entries))
    return lone


def test_a_member_that_closes_asks_the_leader_for_the_end_and_for_nothing_else() -> None:
    lone = closing()
    (asked,) = [message.proposal.key for message in lone.wait(310) if isinstance(message, ForwardProposal)]
    assert asked == CLOSED_KEY
    assert told(lone) == []


def test_all_before_the_end_is_told_and_nothing_behind_it() -> None:
    lone = closing(Entry(1, proposal("won")), END, Entry(1, proposal("open")))
    won, late, end = told(lone)
    assert isinstance(won, Decided)
    assert isinstance(late, Decided)
    assert [(each.proposal, each.status) for each in (won, late)] == [("won", "committed"), ("late", "rejected")]
    assert end == Closed(9, ("n0", "n1", "n2"), forgot=True, reads=("read",))  # it began after the end, with no journal
    lone.wait(5_000)
    assert told(lone) == []
    pending = [view.proposal.id for view in lone.machine.proposals() if view.status == "pending"]
    assert (pending, [each.proposal for each in lone.machine.decided()]) == (["open"], ["won"])


def test_a_member_that_restarts_knows_the_end_without_the_others() -> None:
    lone = closing(END)
    again = Lone(tuple(lone.records[-1:]), election_timeout=60)
    again.do(again.machine.on_close(again.now_ns))
    assert told(again) == [Closed(9, ("n0", "n1", "n2"))]
